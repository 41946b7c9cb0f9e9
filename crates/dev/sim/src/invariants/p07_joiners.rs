//! P7 joiners: a new host gets the last completed release, or the release being rolled out once its
//! canary wave has soaked. It never gets a failed or unproven release.

use model::fleet::{Fleet, Outcome, PartState, Purpose, Request, Rollout, RolloutPhase};

use super::{AppliedEntry, Verdict, downtime::is_stop};
use crate::{coverage::Exception, world::World};

/// Whether a canary wave has soaked, or none of the rollout's original hosts is left.
fn accepts_joiners(rollout: &Rollout) -> bool {
    let changed = rollout.parts.values().any(|part| part.state == PartState::Changed);
    let soaked = rollout.waves > 1 || rollout.waves == 1 && rollout.wave_soaked;
    // All its hosts had soaked the release before it began.
    let soaked = soaked
        || rollout.waves == 0 && rollout.parts.values().all(|it| it.state != PartState::Pending);
    changed && soaked || rollout.parts.values().all(|part| part.state == PartState::Dropped)
}

pub(crate) fn on_entry(world: &World, applied: &AppliedEntry<'_>) -> Verdict {
    let AppliedEntry { before, after, .. } = applied;
    for (name, service) in &after.services {
        let previous = before.services.get(name);
        let last = service.last_completed();
        let is_removed = last.is_none() && matches!(applied.request(), Some(Request::Remove(_)));
        if last != previous.and_then(|previous| previous.last_completed()) && !is_removed {
            let proven = service.rollouts().values().rev().find(|rollout| {
                rollout.outcome() == Some(&Outcome::Completed) && rollout.target.as_ref() == last
            });
            // A service that cannot restart only stores new secrets, for its next start.
            let same_code =
                previous.filter(|it| it.last_completed().map(|it| &it.id) == last.map(|it| &it.id));
            let is_stopped = same_code.is_some_and(|it| it.stopped().is_some());
            let is_stranded = world.recoveries.lost_clusters > 0
                && matches!(applied.request(), Some(Request::ChangeSecrets(_)))
                && same_code.is_some_and(|it| it.is_irreversible() || it.secrets.is_outdated());
            // An adoption has no rollout, and completes a release once a host serves it.
            let is_served = world.service_number(name).is_some_and(|number| {
                world.hosts.iter().any(|host| host.disks[number].ledger.serving.as_ref() == last)
            });
            let is_adopted = service.adoption.is_some() && last.is_some() && is_served;
            if !proven.is_some_and(|rollout| rollout.is_proven())
                && !is_adopted
                && !world.exempts(Exception::SecretsWhileStopped, is_stopped)
                && !world.exempts(Exception::SecretsAfterLoss, is_stranded)
            {
                return Err(("P7", format!("{last:?} has completed, and no host has it")));
            }
        }
        for (host, host_service) in after.hosts_declaring(name) {
            let Some(change) =
                host_service.change.as_ref().filter(|change| change.purpose == Purpose::Converge)
            else {
                continue;
            };
            let recorded = before.hosts.get(host).and_then(|record| record.services.get(name));
            let is_new = recorded
                .and_then(|recorded| recorded.change.as_ref())
                .is_none_or(|recorded| recorded.fence != change.fence);
            let expected = if host_service.stands_by { None } else { last };
            if is_new && change.to.as_ref() != expected && !is_stop(service, change) {
                return Err((
                    "P7",
                    format!("{host} is to converge on {:?}, and {last:?} has completed", change.to),
                ));
            }
        }
        if let Some(updated) = service.active()
            && let Some(old) = previous.and_then(|previous| previous.rollouts().get(&updated.id))
        {
            check_no_early_joiner(world, before, old, updated)?;
        }
    }
    Ok(())
}

fn check_no_early_joiner(
    world: &World,
    before: &Fleet,
    old: &Rollout,
    updated: &Rollout,
) -> Verdict {
    let name = &updated.service;
    // A host that was stopped for the downtime does not count as new.
    let is_stopped = |host| {
        old.downtime.stopped
            && before.hosts_declaring(name).any(|(it, host_service)| {
                it == host
                    && host_service.counts_toward_capacity()
                    && host_service.current.is_none()
                    && host_service.parked.is_none()
            })
    };
    let runs_nothing = |host| {
        let mut processes =
            world.service_number(name).into_iter().flat_map(|number| world.processes(number));
        processes.all(|(instance, _)| Some(instance.host) != world.host_number(host))
    };
    // A stuck host serves nothing, and may hold the only slot.
    let is_stuck = |host| {
        let change = before
            .hosts_declaring(name)
            .find(|(it, _)| *it == host)
            .and_then(|(_, host_service)| host_service.change.as_ref());
        let indices = world.host_number(host).zip(world.service_number(name));
        indices.zip(change).is_some_and(|((host, service), change)| {
            world.stuck_grants.contains(&(host, service, change.fence))
        })
    };
    // Hosts that are present when staging begins take part, and later hosts wait for the canary. A
    // rollback has no canary, because its target has already run.
    let is_rolling = old.phase == RolloutPhase::Rolling && old.has_canary();
    let mut early_joiners = updated
        .parts
        .keys()
        .filter(|host| is_rolling && !old.parts.contains_key(*host) && !accepts_joiners(old));
    if let Some(joiner) = early_joiners.find(|host| {
        !world.exempts(Exception::StoppedCanary, is_stopped(*host) && runs_nothing(*host))
            && !world.exempts(Exception::StuckCanary, is_stuck(*host))
    }) {
        return Err((
            "P7",
            format!("{joiner} takes part in {}, whose canary wave has not soaked", updated.id),
        ));
    }
    Ok(())
}
