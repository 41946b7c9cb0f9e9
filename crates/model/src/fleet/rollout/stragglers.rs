//! P28: a rollout does not complete without its *stragglers*: the included hosts outside it that
//! lack its target, for example after a drain or a removal.
//!
//! Limits: a rollout does not wait for an unreachable host, or for one whose failure was tolerated.

use crate::{
    HostId, Release,
    fleet::{Availability, HostService, Refusal, Rollout, RolloutKind, RolloutPhase, View, since},
};

impl View<'_> {
    /// Whether P28 applies to the rollout.
    pub(crate) fn covers_stragglers(&self, rollout: &Rollout) -> bool {
        self.level >= since::STRAGGLERS
            && rollout.phase == RolloutPhase::Rolling
            && !rollout.service.is_system()
    }

    /// A new host that runs nothing is no straggler: it starts on the target in any case.
    pub(crate) fn is_straggler(
        &self,
        rollout: &Rollout,
        host: &HostId,
        record: &HostService,
    ) -> bool {
        if !self.covers_stragglers(rollout) || rollout.has_host(host) || !record.is_included() {
            return false;
        }
        // A stuck host serves nothing, and a tolerated failure must not count twice.
        if record.is_stuck() || rollout.failures.iter().any(|(failed, _)| failed == host) {
            return false;
        }

        // The log does not say whether a process is older than a restart.
        let is_outdated = |release: &Release| {
            rollout.kind == RolloutKind::Restart || Some(release) != rollout.target.as_ref()
        };
        let next = record.change.iter().flat_map(|change| &change.to);
        // An admitted host drops a release that is being replaced, and then runs nothing.
        let awaits_release = record.counted && record.current.is_none() && !rollout.is_undo();
        awaits_release || record.current.iter().chain(next).any(is_outdated)
    }

    /// Whether the host is a straggler that P7 does not hold back: it was one of the rollout's
    /// hosts, or there is no canary to wait for.
    pub(crate) fn rejoins(&self, rollout: &Rollout, host: &HostId, record: &HostService) -> bool {
        self.is_straggler(rollout, host, record)
            && (rollout.parts.contains_key(host) || !rollout.has_canary())
    }

    /// P7: whether any host may join the rollout.
    pub(crate) fn accepts_joiners(&self, rollout: &Rollout) -> bool {
        // A rollout has no canary wave if all its hosts had the target already.
        let needs_no_wave = rollout.waves == 0 && rollout.is_rolled_out();
        let is_tested = rollout.has_canary() && (rollout.is_past_canary() || needs_no_wave);
        rollout.accepts_joiners() || (self.covers_stragglers(rollout) && is_tested)
    }

    /// Checks that no service of the push has a reachable straggler.
    pub(super) fn check_no_straggler(&self, rollout: &Rollout) -> Result<(), Refusal> {
        for member in self.push_members(rollout) {
            for (host, record) in self.members(&member.service) {
                let is_reachable = record.availability != Availability::Unknown;
                if is_reachable && self.is_straggler(member, host, record) {
                    let state = "not updated".into();
                    return Err(Refusal::HostNotFree { host: host.clone(), state });
                }
            }
        }
        Ok(())
    }
}
