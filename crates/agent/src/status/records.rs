//! The quarantines and migrations in a status. They outlast the history, so their time and commit
//! come from whichever record still has them.

use std::collections::BTreeMap;

use api::v1;
use model::{
    ReleaseId, RolloutId, ServiceName,
    fleet::{
        EventKind, Fleet, MigrationState, Outcome, PushRecord, ROLLOUTS_KEPT, RolloutKind, Service,
    },
};

const NEWEST: RolloutId = RolloutId(u64::MAX);

/// The newest push in the history that has completed.
pub(super) fn last_good_push(service: &Service) -> Option<RolloutId> {
    let mut pushes = service.rollouts().values().filter(|it| it.kind == RolloutKind::Push);
    pushes.rfind(|push| push.outcome() == Some(&Outcome::Completed)).map(|push| push.id)
}

/// Oldest first.
pub(super) fn quarantines(
    fleet: &Fleet,
    name: &ServiceName,
    service: &Service,
) -> Vec<v1::Quarantine> {
    if service.quarantine().is_empty() {
        return Vec::new();
    }

    let mut events = BTreeMap::new();
    for event in &fleet.events {
        if let EventKind::Quarantined { release, .. } = &event.kind
            && event.service.as_ref() == Some(name)
        {
            events.insert(release, event);
        }
    }

    let mut entries = Vec::new();
    for (release, quarantine) in service.quarantine() {
        // A migration that fails in one service quarantines its release in the partners too, which
        // have no rollout of it. The failure is over as soon as that service has a good push.
        let origin = sharing(fleet, service)
            .find_map(|other| Some((other, other.quarantine().get(release)?.rollout?)));
        let event = events.get(release);
        // A rollout's id is a revision. An entry with neither is older than all that is known.
        let revision = origin.map(|(_, id)| id.0).or(event.map(|event| event.revision.0));
        let revision = revision.unwrap_or_default();
        let has_failed_elsewhere = quarantine.rollout.is_none();
        let outdated = has_moved_on(service, revision)
            || (has_failed_elsewhere
                && origin.is_some_and(|(other, _)| has_moved_on(other, revision)));

        let push = push_record(fleet, service, release, NEWEST);
        let rollout_began = origin.and_then(|(other, id)| match other.rollouts().get(&id) {
            Some(rollout) => Some(rollout.began),
            None => other.push_record(release, id).filter(|it| it.rollout == id).map(|it| it.at),
        });
        let entry = v1::Quarantine {
            release: release.to_string(),
            reason: quarantine.reason.clone(),
            rollout: quarantine.rollout.map(|rollout| rollout.0),
            git_rev: git_rev(service, release, push),
            at_ms: event.map(|event| event.at).or(rollout_began).map(|at| at.0),
            outdated,
        };
        entries.push((revision, entry));
    }
    entries.sort_by_key(|(revision, _)| *revision);
    entries.into_iter().map(|(_, entry)| entry).collect()
}

/// Whether a push has completed since `revision`. If the history has no completed push, everything
/// that is older than the history counts as settled.
fn has_moved_on(service: &Service, revision: u64) -> bool {
    match last_good_push(service) {
        Some(push) => revision < push.0,
        None => {
            service.rollouts().len() >= ROLLOUTS_KEPT
                && service.rollouts().keys().all(|id| revision < id.0)
        }
    }
}

/// Oldest first.
pub(super) fn migrations(fleet: &Fleet, service: &Service) -> Vec<v1::Migration> {
    let mut entries = Vec::new();
    for (release, record) in service.migrations() {
        let is_running =
            record.states().any(|(_, state)| matches!(state, MigrationState::Running { .. }));
        let ended = Some(RolloutId(record.ended.0)).filter(|ended| ended.0 > 0 && !is_running);
        let push = push_record(fleet, service, release, ended.unwrap_or(NEWEST));
        let order = (is_running, ended.or(push.as_ref().map(|push| push.rollout)));
        let pushed_ms = push.as_ref().map(|push| push.at.0);
        let git_rev = git_rev(service, release, push);

        for (host, state) in record.states().filter(|(_, state)| **state != MigrationState::Never) {
            let entry = v1::Migration {
                release: release.to_string(),
                host: host.map(ToString::to_string),
                state: Some(state.clone().into()),
                pushed_ms,
                git_rev: git_rev.clone(),
            };
            entries.push((order, entry));
        }
    }
    entries.sort_by_key(|(order, _)| *order);
    entries.into_iter().map(|(_, entry)| entry).collect()
}

/// The service, and then the others on its database.
fn sharing<'a>(fleet: &'a Fleet, service: &'a Service) -> impl Iterator<Item = &'a Service> {
    let partners = service.database().partners.iter().filter_map(|name| fleet.services.get(name));
    std::iter::once(service).chain(partners)
}

/// The last push of the release up to `until`, to any service on the database.
fn push_record(
    fleet: &Fleet,
    service: &Service,
    release: &ReleaseId,
    until: RolloutId,
) -> Option<PushRecord> {
    let pushes = sharing(fleet, service).filter_map(|other| other.push_record(release, until));
    pushes.max_by_key(|push| push.rollout)
}

fn git_rev(service: &Service, release: &ReleaseId, push: Option<PushRecord>) -> Option<String> {
    push.and_then(|push| push.git_rev).or_else(|| service.git_rev(release).map(Into::into))
}
