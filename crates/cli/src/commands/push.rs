//! `push`: deploys a release to one or more services.

mod admission;
mod checkout;
mod dropped_commits;
mod promotion;
mod provenance;
mod risks;
mod schedulers;
mod services;
mod upload;

use std::{
    path::Path,
    time::{Duration, Instant},
};

use api::{
    Exit, provenance_to_wire,
    v1::{Policy, PushRequest, ServiceStatus},
};
use model::{RolloutId, ServiceName, StageProgress};

use self::{
    dropped_commits::DroppedCommits,
    promotion::Promotion,
    upload::{Local, Upload},
};
use super::{
    Context, operator,
    policy::PolicyFile,
    shared::{
        application, confirm, fleet_level,
        folder::macos,
        follow::{IfDown, report_and_follow},
        input, scratch,
        source::{self, Source, SourceKind},
        witness,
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
    let origin = match (&args.from_fleet, &args.source) {
        (Some(fleet), _) => {
            Origin::Fleet(Promotion::find(context, fleet, &args.services.names()).await?.into())
        }
        (None, path) => Origin::Argument {
            source: checked_source(&args, &path.clone().unwrap_or_default())?,
            opened: None,
        },
    };
    // With a signal handler, Ctrl-C is delayed while a write to the output blocks. So install the
    // handler only if there will be scratch files to clean up.
    let needs_scratch = origin
        .source()
        .is_some_and(|source| !matches!(source.kind, SourceKind::Directory | SourceKind::Url));
    let pushing = check_and_push(context, args, origin);
    let result = if needs_scratch { scratch::with_cleanup(pushing).await } else { pushing.await };
    result.map_err(admission::explain_unknown_key)
}

/// Gives a service's hosts a downloaded release again, without a rollout.
pub(super) async fn upload_again(
    context: &Context,
    service: &ServiceName,
    id: &model::ReleaseId,
    parcel: std::fs::File,
) -> Result<(), Failure> {
    let local = Local::packed(id.clone(), parcel).into();
    upload::deliver_required(
        &context.client,
        std::slice::from_ref(service),
        local,
        "a recovery",
        false,
    )
    .await
    .map(drop)
}

/// Where the release comes from.
enum Origin {
    /// The command's argument. `opened` is its release, if that had to be read to choose the
    /// services.
    Argument {
        source: Source,
        opened: Option<Local>,
    },
    Fleet(Box<Promotion>),
}

impl Origin {
    fn source(&self) -> Option<&Source> {
        if let Self::Argument { source, .. } = self { Some(source) } else { None }
    }
}

async fn check_and_push(
    context: &mut Context,
    args: Push,
    mut origin: Origin,
) -> Result<u8, Failure> {
    let file = args.policy.as_deref().map(PolicyFile::read).transpose()?;
    let services = services::choose(context, &args, &mut origin).await?;
    let is_local =
        |source: &Source| matches!(source.kind, SourceKind::Image(_)) || source.path().exists();
    if (args.no_upload || !origin.source().is_some_and(is_local)) && args.rename_from.is_none() {
        // This machine does not read the release, and the fleet accepts any release without an
        // application name. So check the services against the project in the current
        // directory.
        application::check_named(&context.client, &services).await?;
    }
    let mut current = Vec::new();
    if file.is_some() || confirm::must_confirm() {
        current = context.service_statuses(&services).await?;
    }
    if let Some(file) = &file {
        file.check(context, &current, !args.dry_run).await?;
    }
    let policy = file.map(|file| file.policy);
    let feature = fleet_level::push_feature(&args, &services, origin.source());
    fleet_level::require(context, feature).await?;
    if !args.dry_run {
        witness::check(context, &services[0], args.wait.witness).await?;
    }
    if let Some(Source { name, kind: SourceKind::Url }) = origin.source() {
        wait_for_fetch(context, &services[0], name).await?;
    }
    deliver_and_push(context, args, &services, &current, origin, policy.map(Into::into)).await
}

async fn deliver_and_push(
    context: &mut Context,
    args: Push,
    services: &[ServiceName],
    current: &[ServiceStatus],
    origin: Origin,
    policy: Option<Policy>,
) -> Result<u8, Failure> {
    let environment = |name: &str| std::env::var(name).ok();
    let (source, mut delivery, provenance) = match origin {
        Origin::Argument { source, opened } => {
            let mut provenance = provenance::resolve(args.from.clone(), environment);
            let detect_revision = args.from.git_rev.is_none() && provenance.git_rev.is_empty();
            // Read the commit before the upload, because the user may change the checkout while a
            // long upload runs.
            let checked_out = if detect_revision {
                checkout::revision(&source, &args.exclude).await
            } else {
                None
            };
            let delivery =
                upload::deliver(&context.client, services, &source, opened, &args).await?;
            if detect_revision && !args.no_upload {
                provenance.git_rev =
                    provenance::detect_revision(&delivery, checked_out).await.unwrap_or_default();
            } else if args.from.git_rev.is_none() {
                provenance::warn_if_label_differs(&delivery, &provenance.git_rev);
            }
            provenance.subject =
                provenance::subject(source.path(), &provenance.git_rev).await.unwrap_or_default();
            (source.name, delivery, provenance)
        }
        Origin::Fleet(promotion) => {
            let local = promotion.download(context).await?;
            let delivery = upload::deliver_required(
                &context.client,
                services,
                local.into(),
                "a promotion",
                args.dry_run,
            )
            .await?;
            let mut provenance =
                provenance::resolve(promotion.inherit_provenance(args.from), environment);
            if provenance.git_rev == promotion.provenance.git_rev {
                provenance.subject =
                    provenance::one_line(&promotion.provenance.subject).unwrap_or_default();
            }
            (String::new(), delivery, provenance)
        }
    };
    for upload in delivery.uploads().iter().filter(|upload| !upload.summary.is_empty()) {
        context.printer.progress(&upload.summary);
    }
    let git_rev = provenance.git_rev.clone();
    let push = PushRequest {
        service: services[0].to_string(),
        also: services[1..].iter().map(ToString::to_string).collect(),
        source: delivery.uploads().first().map_or_else(|| source.clone(), Upload::pushed_source),
        policy,
        downtime: args.downtime,
        rename_from: args.rename_from.as_ref().map(ToString::to_string),
        by: Some(operator(args.by).into()),
        provenance: provenance_to_wire(provenance),
        basis: None,
    };
    let dropped = DroppedCommits::find(context, services, &git_rev, Path::new(&source)).await?;
    if args.dry_run {
        let mut preview = context
            .client
            .preview_push(push)
            .await
            .map_err(|error| delivery.explain(&source, error))?;
        let release = preview.release.as_ref();
        preview.warnings.extend(schedulers::warnings(&context.client, services, release).await);
        preview.warnings.extend(dropped.map(|dropped| dropped.warning));
        context.printer.preview(&preview);
        return Ok(preview.exit());
    }
    let changes = policy_changes(current, push.policy.as_ref());
    let mut confirmed = admission::confirm_naming(&context.client, services, &push).await?;
    confirmed.extend(risks::confirm_data(context, current, &push, Path::new(&source)).await?);
    risks::confirm_first_system(context, &services[0]).await?;
    if let Some(dropped) = dropped {
        dropped.confirm().await?;
    }
    let mut pushed =
        context.client.push(push).await.map_err(|error| delivery.explain(&source, error))?;
    pushed.warnings.retain(|warning| !confirmed.contains(warning));
    let release = pushed.release.as_ref();
    pushed.warnings.extend(schedulers::warnings(&context.client, services, release).await);
    delivery.warn_if_different(pushed.release.as_ref());
    if let Some(release) = &pushed.release {
        context.printer.names.add(&release.id, &git_rev);
        context.printer.schema(release);
    }
    changes.iter().chain(&pushed.job_changes).for_each(|change| context.printer.progress(change));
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
fn checked_source(args: &Push, path: &Path) -> Result<Source, Failure> {
    if input::is_stdin(path) && args.policy.as_deref().is_some_and(input::is_stdin) {
        let text = "push: release and policy cannot both be on standard input";
        return Err(Failure::usage(text, "pass one of them as a file"));
    }
    let source = source::resolve(path, args.sha256.as_deref())?;
    if model::output::has_token(&source.name) {
        crate::render::warn(
            "the address has a token in its query. The token is hidden in output, but every voter stores \
             it: use store.headers on the hosts instead",
        );
    }
    // A directory is checked later, with its exclusions, and an archive when it is unpacked.
    if !args.no_upload {
        let action = format!("push {source}");
        macos::check_executable(&action, source.path())?;
        if source.kind == SourceKind::StorePath {
            macos::check_store_path(&action, source.path())?;
        }
    }
    Ok(source)
}

/// One line for each policy key that the push will change.
fn policy_changes(current: &[ServiceStatus], policy: Option<&Policy>) -> Vec<String> {
    let Some(policy) = policy else { return Vec::new() };
    let mut lines = Vec::new();
    for status in current {
        let changes = render::changes(&status.effective_policy(), policy);
        lines
            .extend(changes.iter().map(|change| format!("policy of {}: {change}", status.service)));
    }
    lines
}

/// Waits until an agent has downloaded the archive, which it needs to determine the release id.
async fn wait_for_fetch(
    context: &Context,
    service: &ServiceName,
    source: &str,
) -> Result<(), Failure> {
    let mut meter = ProgressMeter::begin();
    let mut max_bytes = 0;
    let mut since = Instant::now();
    while let Some(progress) = context.client.fetch(service, source).await? {
        let bytes_done = progress.bytes_done;
        let bytes = progress.bytes;
        meter.show(
            "an agent has fetched",
            StageProgress { bytes_done, bytes, ..Default::default() },
        );
        if max_bytes < progress.bytes_done {
            (max_bytes, since) = (progress.bytes_done, Instant::now());
        }
        // Without this limit, agents could take turns starting the download and failing,
        // indefinitely.
        if since.elapsed() > FETCH_STALL_TIMEOUT {
            let next = "push again with a single --agent to see the cause";
            return Err(Failure::unavailable(
                "push: the archive download has stalled on every agent",
                next,
            ));
        }
    }
    Ok(())
}
