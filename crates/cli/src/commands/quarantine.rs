//! `quarantine`: lists, blocks and allows releases.

use api::{
    Operation,
    v1::{AddQuarantineRequest, ReleaseQuarantineRequest},
};
use model::{Revision, ServiceName, fleet::Operator};

use super::{
    Context, exit_of, operator,
    shared::{confirm::Override, fleet_level, lookup, source::as_pushed},
};
use crate::{
    args::{OneOrAll, Quarantine, QuarantineAdd, QuarantineRelease},
    failure::Failure,
    render::{Done, some_of},
};

/// Maximum number of hosts to list in a message.
const HOSTS_SHOWN: usize = 6;

pub(super) async fn run(context: &mut Context, args: Quarantine) -> Result<u8, Failure> {
    match args {
        Quarantine::List(args) => list(context, args).await,
        Quarantine::Add(args) => add(context, args).await,
        Quarantine::Release(args) => release(context, args).await,
    }
}

async fn list(context: &mut Context, args: OneOrAll) -> Result<u8, Failure> {
    let status = context.client.status(args.only().as_ref()).await?;
    context.printer.quarantine(&status);
    Ok(exit_of(&status))
}

async fn add(context: &mut Context, args: QuarantineAdd) -> Result<u8, Failure> {
    let service = context.service(args.which.name()).await?;
    let status = context.client.status(Some(&service)).await?;
    fleet_level::check(&status, "adding a quarantine")?;
    let (now, history) = (status.service(service.as_str()), context.client.history(&service, 0).await?);
    let what = format!("quarantine a release of {service}");
    let look = format!("list past releases: `deployinator history {service}`");
    let found = lookup::known_releases(now, &history, &as_pushed(args.release.clone()), &what, &look)?;
    let release = lookup::only(&found, &args.release, &what)?.id.clone();
    let revision = request(context, &service, &release, operator(args.by)).await?;
    let mut done = Done::of("quarantine add", service.clone(), revision)
        .says(format!("{release} of {service} is quarantined: no push, rollback or new host uses it"))
        .next(format!(
            "to undo this: `deployinator quarantine lift {release} --service {service} --reason WHY`"
        ));
    let hosts = now.into_iter().flat_map(|now| &now.hosts);
    let running: Vec<_> = hosts
        .filter(|it| it.current.as_ref().is_some_and(|it| it.id == release))
        .map(|it| &it.host)
        .collect();
    if !running.is_empty() {
        done = done.says(format!(
            "it stays on {} until another release replaces it",
            some_of(&running, HOSTS_SHOWN)
        ));
    }
    context.printer.done(&Done { release: Some(release), ..done });
    Ok(0)
}

pub(super) async fn request(
    context: &Context,
    service: &ServiceName,
    release: &str,
    by: Operator,
) -> Result<Revision, Failure> {
    let request = AddQuarantineRequest {
        service: service.to_string(),
        by: Some(by.into()),
        release: release.to_owned(),
    };
    Ok(context.client.operate(Operation::AddQuarantine(request)).await?)
}

async fn release(context: &mut Context, args: QuarantineRelease) -> Result<u8, Failure> {
    let QuarantineRelease { release, service, word } = args;
    let service = context.service(service).await?;
    let now = super::only(context.client.status(Some(&service)).await?, &service);
    let kept = || now.iter().flat_map(|now| &now.quarantine);
    let look = format!("list the quarantined releases: `deployinator quarantine list --service {service}`");
    let what = format!("lift a quarantine of {service}");
    let release = lookup::release(kept().map(|kept| &kept.release), &release, &what, &look)?;
    let kept = kept().filter(|kept| kept.release == release);
    Override {
        what: format!("lift the quarantine of {release} of {service}"),
        now: kept.map(|kept| format!("quarantined: {}", kept.reason)).collect(),
        assumes: "the cause of the failure is fixed".into(),
        risk: "this release failed before; it can be pushed, rolled back to and started on new hosts again"
            .into(),
    }
    .confirm(word.yes)?;
    let released = ReleaseQuarantineRequest {
        service: service.to_string(),
        by: Some(word.operator().into()),
        release: release.clone(),
    };
    let revision = context.client.operate(Operation::ReleaseQuarantine(released)).await?;
    let text = format!("{release} of {service} can be deployed again; this does not deploy it");
    let next =
        format!("push it again, or resume a halted rollout: `deployinator resume --service {service}`");
    let done = Done::of("quarantine release", service, revision).says(text).next(next);
    context.printer.done(&Done { release: Some(release), ..done });
    Ok(0)
}
