//! `quarantine`: releases that failed, and how one may be used again.

use api::{Operation, v1::ReleaseQuarantineRequest};

use super::{Context, confirm::Override, exit_of, naming};
use crate::{
    args::{OneOrAll, Quarantine, QuarantineRelease},
    failure::Failure,
    render::Done,
};

pub(super) async fn run(context: &mut Context, args: Quarantine) -> Result<u8, Failure> {
    match args {
        Quarantine::List(args) => list(context, args).await,
        Quarantine::Release(args) => release(context, args).await,
    }
}

async fn list(context: &mut Context, args: OneOrAll) -> Result<u8, Failure> {
    let status = context.client.status(args.only().as_ref()).await?;
    context.printer.quarantine(&status);
    Ok(exit_of(&status))
}

async fn release(context: &mut Context, args: QuarantineRelease) -> Result<u8, Failure> {
    let QuarantineRelease { release, service, word } = args;
    let service = context.service(service).await?;
    let now = super::only(context.client.status(Some(&service)).await?, &service);
    let kept = || now.iter().flat_map(|now| &now.quarantine);
    let look = format!("list the quarantined releases: `deployinator quarantine list --service {service}`");
    let what = format!("lift a quarantine of {service}");
    let release = naming::release(kept().map(|kept| &kept.release), &release, &what, &look)?;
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
