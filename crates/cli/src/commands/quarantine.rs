//! `quarantine`: lists, blocks and allows releases.

use api::{
    Exit, Operation,
    v1::{AddQuarantineRequest, Release, ReleaseQuarantineRequest, ServiceStatus},
};
use model::{Revision, ServiceName, fleet::Operator};

use super::{
    Context, operator,
    shared::{
        application::for_each, confirm::Override, fleet_level, lookup, source::resolve_if_path,
    },
    status_exit_code,
};
use crate::{
    args::{Quarantine, QuarantineAdd, QuarantineLift, ServiceFilter},
    failure::Failure,
    render::{Done, audience, join_truncated},
};

/// Maximum number of hosts to list in a message.
const HOSTS_SHOWN: usize = 6;

pub(super) async fn run(context: &mut Context, args: Quarantine) -> Result<u8, Failure> {
    match args {
        Quarantine::List(args) => list(context, args).await,
        Quarantine::Add(args) => {
            let services = context.services(args.service_arg.name()).await?;
            for_each(&services, async |service| add(context, service, &args).await).await
        }
        Quarantine::Lift(mut args) => {
            args.release = context.release_id(args.service.as_ref(), &args.release).await?;
            let has_release = |service: &ServiceStatus| {
                lookup::release(
                    service.quarantine.iter().map(|entry| &entry.release),
                    &args.release,
                    "",
                    "",
                )
                .is_ok()
            };
            let services = context.services_where(args.service.clone(), has_release).await?;
            for_each(&services, async |service| lift(context, service, &services, &args).await)
                .await
        }
    }
}

async fn list(context: &mut Context, args: ServiceFilter) -> Result<u8, Failure> {
    let status = context.client.status(args.name().as_ref()).await?;
    context.printer.quarantine(&status);
    Ok(status_exit_code(&status))
}

async fn add(
    context: &mut Context,
    service: ServiceName,
    args: &QuarantineAdd,
) -> Result<u8, Failure> {
    let status = context.client.status(Some(&service)).await?;
    fleet_level::check(&status, "adding a quarantine")?;
    let service_status = status.service(service.as_str());
    let history = context.client.history(&service, 0).await?;
    let action = format!("quarantine a release of {service}");
    let hint = format!("list past releases: `deployinator history {service}`");
    let found = lookup::known_releases(
        service_status,
        &history,
        &resolve_if_path(args.release.clone()),
        &action,
        &hint,
    )?;
    let found = lookup::only(&found, &args.release, &action)?;
    let release = found.id.clone();
    let result = request(context, &service, &release, operator(args.by.clone())).await;
    // An agent before 0.8.0 suggests a rollback of only this service, and has no next step.
    if result.as_ref().is_err_and(|it| it.exit == Exit::Rejected && it.next.is_none())
        && let (Some(own), Ok(all)) = (service_status, context.client.status(None).await)
    {
        let group = all.rollback_group(own);
        audience::set_services(&group, &group);
    }
    let revision = result?;
    let mut done = Done::for_service("quarantine add", service.clone(), revision)
        .line(format!("{release} of {service} is quarantined: no push, rollback or new host uses it"))
        .next(format!(
            "to undo this: `deployinator quarantine lift {release} --service {service} --reason WHY`"
        ));
    let hosts = service_status.into_iter().flat_map(|service_status| &service_status.hosts);
    let running: Vec<_> = hosts
        .filter(|host| host.current.as_ref().is_some_and(|current| current.id == release))
        .map(|it| &it.host)
        .collect();
    if !running.is_empty() {
        done = done.line(format!(
            "it stays on {} until another release replaces it",
            join_truncated(&running, HOSTS_SHOWN)
        ));
    }
    if has_assets(found, &service) {
        done = done.line(
            "running servers may still offer its assets: `deployinator status` names their hosts",
        );
    }
    context.printer.done(&Done { release: Some(release), ..done });
    Ok(0)
}

fn has_assets(release: &Release, service: &ServiceName) -> bool {
    let Some(definition) = &release.definition else { return false };
    let mut own = definition.services.iter().filter(|it| it.service == service.as_str());
    own.any(|it| it.settings.iter().any(|setting| setting.key == "assets"))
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

async fn lift(
    context: &mut Context,
    service: ServiceName,
    chosen: &[ServiceName],
    args: &QuarantineLift,
) -> Result<u8, Failure> {
    let QuarantineLift { release, confirmation, .. } = args;
    let service_status =
        super::into_service(context.client.status(Some(&service)).await?, &service);
    let quarantined =
        || service_status.iter().flat_map(|service_status| &service_status.quarantine);
    let hint = "list the quarantined releases of all services: `deployinator quarantine list`";
    let action = format!("lift a quarantine of {service}");
    let release = lookup::release(
        quarantined().map(|quarantined| &quarantined.release),
        release,
        &action,
        hint,
    )?;
    let quarantined = quarantined().filter(|quarantined| quarantined.release == release);
    Override {
        action: format!("lift the quarantine of {release} of {service}"),
        current_state: quarantined
            .map(|quarantined| format!("quarantined: {}", quarantined.reason))
            .collect(),
        assumption: "the cause of the failure is fixed".into(),
        risk: "this release failed before; it can be pushed, rolled back to and started on new hosts again"
            .into(),
    }
    .confirm(confirmation.yes)?;
    let released = ReleaseQuarantineRequest {
        service: service.to_string(),
        by: Some(confirmation.operator().into()),
        release: release.clone(),
    };
    let revision = context.client.operate(Operation::ReleaseQuarantine(released)).await?;
    let text = format!("{release} of {service} can be deployed again; this does not deploy it");
    // A failed joint migration quarantines the release for each service, and a push is refused for
    // any of them.
    let all = context.client.status(None).await.unwrap_or_default().services;
    let remaining = all.iter().find(|other| {
        chosen.iter().all(|name| name.as_str() != other.service)
            && other.quarantine.iter().any(|it| it.release == release)
    });
    let next = match remaining.map(|other| &other.service) {
        Some(other) => format!(
            "it is still quarantined for {other}: `deployinator quarantine lift {release} --service {other} --reason WHY`"
        ),
        None => {
            format!(
                "push it again, or resume a halted rollout: `deployinator resume --service {service}`"
            )
        }
    };
    let done = Done::for_service("quarantine release", service, revision).line(text).next(next);
    context.printer.done(&Done { release: Some(release), ..done });
    Ok(0)
}
