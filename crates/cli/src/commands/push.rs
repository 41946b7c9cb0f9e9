//! `push`: deploys a release to one or more services.

mod provenance;
mod upload;

use std::{
    path::Path,
    time::{Duration, Instant},
};

use api::{
    Exit, provenance_to_wire,
    v1::{Policy, PushRequest},
};
use dirstore::Archive;
use model::{RolloutId, ServiceName, StageProgress};

use self::upload::Upload;
use super::{
    Context, operator,
    policy::PolicyFile,
    shared::{
        fleet_level,
        follow::{IfDown, report_and_follow},
        input, scratch, source, witness,
    },
};
use crate::{
    args::{Push, Until},
    failure::Failure,
    render::{self, ProgressMeter},
};

/// How long an archive download may make no progress.
const FETCH_STALL_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) async fn run(context: &mut Context, args: Push) -> Result<u8, Failure> {
    let source = checked_source(&args)?;
    let file = args.policy.as_deref().map(PolicyFile::read).transpose()?;
    let services = context.services(args.services.names()).await?;
    if let Some(file) = &file {
        file.confirm_removals(context, &services, !args.dry_run).await?;
    }
    let policy = file.map(|file| file.policy);
    fleet_level::require(context, fleet_level::push_feature(&args, &source, policy.as_ref())).await?;
    if !args.dry_run {
        witness::check(context, &services[0], args.wait.witness).await?;
    }
    if Archive::is_named(&source) {
        wait_for_fetch(context, &services[0], &source).await?;
    }
    let policy = policy.map(Into::into);
    // Handling signals delays them while the output is blocked, so do it only if there will be scratch files.
    let needs_scratch = !(Archive::is_named(&source) || Path::new(&source).is_dir())
        || source::is_store_path(Path::new(&source));
    let pushing = deliver_and_push(context, args, &services, source, policy);
    if needs_scratch { scratch::with_cleanup(pushing).await } else { pushing.await }
}

async fn deliver_and_push(
    context: &mut Context,
    args: Push,
    services: &[ServiceName],
    source: String,
    policy: Option<Policy>,
) -> Result<u8, Failure> {
    let mut delivery = upload::deliver(&context.client, services, &source, &args).await?;
    delivery.uploads().iter().for_each(|upload| context.printer.progress(&upload.summary));
    let push = PushRequest {
        service: services[0].to_string(),
        also: services[1..].iter().map(ToString::to_string).collect(),
        source: delivery.uploads().first().map_or(source, Upload::pushed_source),
        policy,
        downtime: args.downtime,
        by: Some(operator(args.by).into()),
        provenance: provenance_to_wire(provenance::resolve(args.from, |name| std::env::var(name).ok())),
        basis: None,
    };
    if args.dry_run {
        let preview = context.client.preview_push(push).await.map_err(|error| delivery.explain(error))?;
        context.printer.preview(&preview);
        return Ok(preview.exit());
    }
    let changes = policy_changes(context, services, push.policy.as_ref()).await;
    let pushed = context.client.push(push).await.map_err(|error| delivery.explain(error))?;
    delivery.warn_if_different(pushed.release.as_ref());
    if let Some(schema) = pushed.release.as_ref().and_then(render::schema_line) {
        context.printer.progress(&format!("schema: {schema}"));
    }
    changes.iter().for_each(|change| context.printer.progress(change));
    let rollout = RolloutId(pushed.rollout);
    if args.wait.until().is_none() {
        for upload in delivery.uploads() {
            upload.wait_for_copies(rollout, Some(ProgressMeter::begin())).await?;
        }
        return report_and_follow(context, services, pushed, &args.wait, IfDown::Fail).await;
    }
    let replace_lost_uploads = async {
        for upload in delivery.uploads() {
            // Ignore the error: the rollout itself reports hosts that cannot stage the release.
            let _ = upload.wait_for_copies(rollout, None).await;
        }
        std::future::pending().await
    };
    let code = tokio::select! {
        ended = report_and_follow(context, services, pushed, &args.wait, IfDown::Fail) => ended?,
        never = replace_lost_uploads => never,
    };
    if args.wait.until == Some(Until::Held) && code == Exit::Halted.code() {
        // A queued rollout is held before any host has staged the release.
        for upload in delivery.uploads() {
            upload.wait_for_copies(rollout, None).await?;
        }
    }
    Ok(code)
}

/// Resolves the source argument, and warns about likely mistakes.
fn checked_source(args: &Push) -> Result<String, Failure> {
    if input::is_stdin(&args.source) && args.policy.as_deref().is_some_and(input::is_stdin) {
        let text = "push: release and policy cannot both be on standard input";
        return Err(Failure::new(Exit::Usage, text, Some("pass one of them as a file")));
    }
    let source = source::resolve(&args.source, args.sha256.as_deref())?;
    if model::output::has_token(&source) {
        crate::render::warn(
            "the address has a token in its query. The token is hidden in output, but every voter stores \
             it: use store.headers on the hosts instead",
        );
    }
    Ok(source)
}

/// One line for each key that the push will change.
async fn policy_changes(context: &Context, services: &[ServiceName], policy: Option<&Policy>) -> Vec<String> {
    let mut lines = Vec::new();
    for service in services {
        if let Some(policy) = policy
            && let Some(now) = context.try_status(service).await
        {
            let changes = render::changes(&now.effective_policy(), policy);
            lines.extend(changes.iter().map(|change| format!("policy of {service}: {change}")));
        }
    }
    lines
}

/// Waits until an agent has downloaded the archive, which it needs to determine the release id.
async fn wait_for_fetch(context: &Context, service: &ServiceName, source: &str) -> Result<(), Failure> {
    let mut meter = ProgressMeter::begin();
    let (mut max_bytes, mut since) = (0, Instant::now());
    while let Some(so_far) = context.client.fetch(service, source).await? {
        let (bytes_done, bytes) = (so_far.bytes_done, so_far.bytes);
        meter.show("an agent has fetched", StageProgress { bytes_done, bytes, ..Default::default() });
        if max_bytes < so_far.bytes_done {
            (max_bytes, since) = (so_far.bytes_done, Instant::now());
        }
        // Without this limit, agents could take turns starting the download and failing, indefinitely.
        if FETCH_STALL_TIMEOUT < since.elapsed() {
            let next = "push again with a single --agent to see the cause";
            return Err(Failure::new(
                Exit::Unavailable,
                "push: the archive download has stalled on every agent",
                Some(next),
            ));
        }
    }
    Ok(())
}
