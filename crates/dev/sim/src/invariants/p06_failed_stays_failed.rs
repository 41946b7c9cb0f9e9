//! P6: a failed release stays quarantined, and an infrastructure failure never quarantines a good
//! release.

use std::{collections::BTreeMap, sync::Arc};

use model::{
    Fence, Release, ReleaseId, Revision, RolloutId,
    fleet::{
        HaltedPhase, Mutation, PhaseKind, Report, Request, Rollout, RolloutPhase,
        Verdict as Resolution,
    },
};

use super::{AppliedEntry, Verdict};
use crate::{
    HostIndex, ServiceIndex, SimTime, coverage::Exception, gates::is_manual, scenario::Item,
    world::World,
};

/// How long a host may still act on earlier decisions after it is notified.
const REACTION_MS: u64 = 3_000;

#[derive(Default)]
pub(crate) struct FailedStaysFailed {
    /// The revision at which each release was quarantined.
    quarantine_revision: BTreeMap<(ServiceIndex, ReleaseId), Revision>,
    /// The time at which each release was quarantined.
    quarantined_at: BTreeMap<(ServiceIndex, ReleaseId), SimTime>,
    /// The revision and time at which each rollback began. That may be long after the quarantine.
    rolling_back: BTreeMap<(ServiceIndex, RolloutId), (Revision, SimTime)>,
}

impl FailedStaysFailed {
    pub(crate) fn on_entry(&mut self, world: &World, applied: &AppliedEntry<'_>) -> Verdict {
        for (name, service) in &applied.after.services {
            let Some(number) = world.service_number(name) else { continue };
            let before = applied.before.services.get(name);
            for (release, quarantine) in service.quarantine() {
                if before.is_some_and(|before| before.quarantine().contains_key(release)) {
                    continue;
                }
                self.quarantine_revision.insert((number, release.clone()), applied.after.revision);
                self.quarantined_at.insert((number, release.clone()), world.at);
                if !is_manual(&quarantine.reason)
                    && !is_quarantine_justified(world, number, release, applied.mutation)
                {
                    return Err((
                        "P6",
                        format!("{release} is good, but quarantined: {}", quarantine.reason),
                    ));
                }
            }
            if let Some(before) = before {
                for release in before
                    .quarantine()
                    .keys()
                    .filter(|release| !service.quarantine().contains_key(*release))
                {
                    self.quarantine_revision.remove(&(number, release.clone()));
                    let rollout = before.quarantine()[release]
                        .rollout
                        .and_then(|id| before.rollouts().get(&id));
                    let is_target = rollout.is_some_and(|it| it.is_rollback());
                    if applied.unquarantined() != Some(release)
                        && !world.exempts(
                            Exception::BothFailed,
                            is_target && old_release_failed(world, number, applied),
                        )
                    {
                        return Err((
                            "P6",
                            format!(
                                "{release} is no longer quarantined after {:?}",
                                applied.mutation
                            ),
                        ));
                    }
                }
            }
            let rolling_back =
                |rollout: &&Arc<Rollout>| matches!(rollout.phase, RolloutPhase::RollingBack { .. });
            for rollout in service.rollouts().values().filter(rolling_back) {
                self.rolling_back
                    .entry((number, rollout.id))
                    .or_insert((applied.after.revision, world.at));
            }
            if let Some(active) = service.active() {
                let quarantined = active
                    .target
                    .as_ref()
                    .is_some_and(|it| service.quarantine().contains_key(&it.id));
                let stopped = matches!(
                    active.phase,
                    RolloutPhase::Halted { during: HaltedPhase::Rolling, .. }
                );
                if quarantined && !stopped {
                    return Err((
                        "P6",
                        format!("{} is {}, to a quarantined release", active.id, active.phase),
                    ));
                }
            }
            let last = service.last_completed().map(|release| &release.id);
            if let Some(last) = last.filter(|last| service.quarantine().contains_key(*last)) {
                return Err((
                    "P6",
                    format!("{last} is the release for new hosts, but quarantined"),
                ));
            }
        }
        Ok(())
    }

    /// A process is about to be started.
    pub(crate) fn check_start(
        &mut self,
        world: &World,
        host: HostIndex,
        service: ServiceIndex,
        release: &Release,
        fence: Fence,
    ) -> Verdict {
        let key = (service, release.id.clone());
        let Some(since) = self.quarantine_revision.get(&key) else { return Ok(()) };
        let node = &world.hosts[host];
        let Some(change) = &node.disks[service].ledger.change else { return Ok(()) };
        // A rebooted host restarts what it served, and may begin a change while that call is under
        // way.
        if world.exempts(
            Exception::EarlierStart,
            fence < change.fence && change.phase.kind() == PhaseKind::Draining,
        ) {
            return Ok(());
        }
        if *since < fence.revision {
            return Err((
                "P6",
                format!(
                    "h{host} starts {} under a grant that is newer than its quarantine",
                    release.id
                ),
            ));
        }
        let rolling_back = rolling_back(world, host, service, fence)
            .and_then(|rollout| self.rolling_back.get(&(service, rollout)));
        let had_time_to_react = self
            .quarantined_at
            .get(&key)
            .into_iter()
            .chain(rolling_back.map(|(_, at)| at))
            .all(|at| at + REACTION_MS < world.at);
        let agent_view = node.agent.as_ref().and_then(|agent| agent.view);
        let is_notified = agent_view.is_some_and(|view| {
            *since <= view && rolling_back.is_some_and(|(since, _)| *since <= view)
        });
        // If the host may not return to its old release, it continues with the quarantined release.
        let can_revert = change.fallback || change.from.is_none();
        if had_time_to_react && is_notified && can_revert && change.phase.is_updating() {
            return Err((
                "P6",
                format!("h{host} starts {}, and its rollout is being rolled back", release.id),
            ));
        }
        Ok(())
    }
}

/// Whether the entry reports a stuck host whose old release really fails.
fn old_release_failed(world: &World, service: ServiceIndex, applied: &AppliedEntry<'_>) -> bool {
    let Mutation::Report { host, service: name, report: Report::Stuck { .. } } = applied.mutation
    else {
        return false;
    };
    let old = applied.after.hosts[host].services[name].current.as_ref();
    old.is_some_and(|old| is_quarantine_justified(world, service, &old.id, applied.mutation))
}

/// The rollout that a host changes for, if it is being rolled back.
fn rolling_back(
    world: &World,
    host: HostIndex,
    service: ServiceIndex,
    fence: Fence,
) -> Option<RolloutId> {
    let name = &world.services[service];
    let record =
        world.fleet.hosts.get(&world.hosts[host].name).and_then(|record| record.services.get(name));
    let change = record
        .and_then(|host_service| host_service.change.as_ref())
        .filter(|change| change.fence == fence);
    let rollouts = world.fleet.services.get(name).map(|service| service.rollouts());
    let rollout = rollouts?.get(&change?.purpose.rollout()?)?;
    matches!(rollout.phase, RolloutPhase::RollingBack { .. }).then_some(rollout.id)
}

/// Whether the release is faulty, an operator has marked it as failed, or its process was killed
/// externally.
fn is_quarantine_justified(
    world: &World,
    service: ServiceIndex,
    release: &ReleaseId,
    mutation: &Mutation,
) -> bool {
    let spec = world.scenario.service(service);
    let release_spec = world.release_spec(service, release);
    // Only policies that have been in effect count.
    let was_in_effect = |number: usize| {
        number == 0
            || world.scenario.items.iter().any(|(at, item)| {
                let set = matches!(item, Item::SetPolicy { service: target, policy } if (*target, *policy) == (service, number));
                *at <= world.at && set
            })
    };
    // A report concerns its own host. Any other command can rest on earlier reports of any host.
    let hosts: Vec<HostIndex> = match mutation {
        Mutation::Report { host, .. } => world.host_number(host).into_iter().collect(),
        _ => (0..world.hosts.len()).collect(),
    };
    let policies = spec.policies.iter().enumerate().filter(|(number, _)| was_in_effect(*number));
    let is_good = policies
        .into_iter()
        .all(|(_, policy)| hosts.iter().all(|host| release_spec.is_good_on(*host, policy)));
    let marked_failed = matches!(
        mutation,
        Mutation::Request {
            request: Request::ResolveMigration { verdict: Resolution::Failed, .. },
            ..
        }
    );
    let killed = world.killed.contains(&(service, release.clone()));
    let had_wrong_secret = world.secrets.failed_untested.contains(&(service, release.clone()));
    let had_outage = world.outage.affected.contains(&(service, release.clone()));
    !is_good
        || marked_failed
        || killed
        || world.exempts(Exception::UntestedSecret, had_wrong_secret)
        || world.exempts(Exception::Outage, had_outage)
}
