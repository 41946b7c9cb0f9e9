//! The commands that roll a service's application back.

use std::collections::BTreeSet;

use api::{
    format::short,
    v1::{Release, RolloutKind, ServiceStatus},
};
use model::{advice::Rollback, secrets::list};

use super::Page;

/// Hosts keep an upload for a second rollback until more releases than this have followed it.
const LATER_RELEASES: usize = 2;

pub(super) fn advice(page: &Page<'_>, service: &ServiceStatus, from: &Release) -> Vec<String> {
    let application = page.snapshot.status.application_of(&service.service);
    let mut services = application.map_or_else(|| vec![service], |it| it.services);
    services.retain(|it| it.completed.as_ref().is_some_and(|it| it.id == from.id));

    let (moving, staying): (Vec<&ServiceStatus>, Vec<_>) =
        services.iter().partition(|it| it.rollback_target.is_some());
    // Older agents name no target, so the preview is always offered.
    let named = if moving.is_empty() { &services } else { &moving };
    let command = Rollback::of(named.iter().map(|it| &it.service));
    let targets: BTreeSet<_> =
        moving.iter().flat_map(|it| &it.rollback_target).map(|it| &it.id).collect();
    if targets.len() > 1 {
        return vec![format!(
            "The services' previous releases differ. Choose one from the history `{command} --to RELEASE --dry-run`"
        )];
    }
    let mut advice = vec![format!("Preview a rollback `{command} --dry-run`")];

    if let Some(to) = moving.first().and_then(|it| it.rollback_target.as_ref())
        && moving.iter().all(|it| can_return(page, it, to))
    {
        advice.push(format!(
            "Roll {} back to {} `{command} --from {}`",
            list(moving.iter().map(|it| &it.service)),
            page.snapshot.with_commits(&service.service, &short(&to.id)),
            short(&from.id)
        ));
        advice.extend(
            staying.iter().map(|it| {
                format!("{} has no release to return to, and keeps this one.", it.service)
            }),
        );
    }
    advice
}

fn can_return(page: &Page<'_>, service: &ServiceStatus, to: &Release) -> bool {
    let floor = service.database.as_ref().map_or(0, |database| database.floor);
    floor <= to.generation()
        && (model::ReleaseId::from_upload_source(&to.source).is_none()
            || is_kept(page, service, to))
}

/// Whether the hosts have had to keep a release ever since it last ran. A status does not list the
/// releases on their disks.
fn is_kept(page: &Page<'_>, service: &ServiceStatus, release: &Release) -> bool {
    let mut later = BTreeSet::new();
    let mut has_rolled_back = false;
    for rollout in page.snapshot.rollouts(service) {
        let Some(target) = &rollout.target else { continue };
        if target.id == release.id && rollout.exit_code() == Some(0) {
            break;
        }
        later.insert(&target.id);
        has_rolled_back |=
            rollout.kind() == RolloutKind::Rollback && rollout.exit_code() == Some(0);
    }
    !has_rolled_back || later.len() <= LATER_RELEASES
}
