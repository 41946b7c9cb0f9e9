//! Carries the checks that follow the log's history across a recovery.
//!
//! Their records go back with the log. Their violations are excused until the recovery is complete:
//! every surviving disk has joined, and the log has its state.

use model::{
    fleet::{Mutation, PhaseKind},
    host::Phase,
};

use crate::{
    HostIndex, ServiceIndex,
    coverage::Exception,
    invariants::{AppliedEntry, Verdict, recoveries::Origin},
    world::World,
};

impl World {
    pub(crate) fn unless_recovering(&self, verdict: Verdict) -> Verdict {
        let is_excused = verdict.is_err() && self.recoveries.is_incomplete;
        if self.exempts(Exception::IncompleteRecovery, is_excused) { Ok(()) } else { verdict }
    }

    pub(super) fn copy_checks(&mut self) {
        self.invariants.iter_mut().for_each(|invariants| invariants.on_copy());
        self.gates.iter_mut().for_each(|gates| gates.on_copy(&self.fleet));
        self.pushes.iter_mut().for_each(|push| push.in_copy = push.acknowledged);
    }

    pub(super) fn rewind_checks(&mut self, origin: Origin) {
        let has_copy = origin != Origin::Empty;
        self.recoveries.is_incomplete = true;
        self.check_invariants(|invariants, world| {
            invariants.on_new_cluster(world, has_copy);
            Ok(())
        });
        if let Some(gates) = &mut self.gates {
            gates.on_new_cluster(&self.fleet, has_copy);
        }

        // Hosts save no rollouts, so only a copy of the log knows an acknowledged push.
        for push in &mut self.pushes {
            push.acknowledged = if has_copy { push.in_copy } else { None };
        }
    }

    /// Call it before the checks of an entry. A late disk reopens the recovery.
    pub(in crate::world) fn review_disks(&mut self, applied: &AppliedEntry<'_>) {
        let takes_disk = match applied.mutation {
            Mutation::Enrol(enrolment) => {
                !enrolment.holdings.is_empty() || !enrolment.kept_data.is_empty()
            }
            mutation => matches!(mutation, Mutation::Choose { .. }),
        };
        self.recoveries.is_incomplete |= takes_disk && self.recoveries.lost_clusters > 0;
    }

    /// Call it after the checks of an entry.
    pub(in crate::world) fn review_completion(&mut self) {
        if !self.recoveries.is_incomplete {
            return;
        }
        self.check_invariants(|invariants, world| {
            invariants.adopt(world);
            Ok(())
        });
        if let Some(gates) = &mut self.gates {
            gates.adopt(&self.fleet);
        }

        if self.is_recovery_complete() {
            self.trace(|| "the recovery is complete".to_owned());
            self.hit_recovery("complete recovery");
            self.recoveries.is_incomplete = false;
        }
    }

    /// A run does not settle without this, so the excuse always ends.
    pub(crate) fn is_recovery_complete(&self) -> bool {
        let mut hosts = (0..self.hosts.len()).filter(|host| self.has_disk(*host));
        let services = || (0..self.services.len()).filter(|service| self.is_declared(*service));
        !self.recoveries.is_incomplete
            || hosts.all(|host| services().all(|service| self.is_recorded(host, service)))
    }

    /// Whether the host has joined, and the log knows its release and its change.
    fn is_recorded(&self, host: HostIndex, service: ServiceIndex) -> bool {
        let node = &self.hosts[host];
        let record = self.fleet.hosts.get(&node.name);
        let Some(record) = record.and_then(|it| it.services.get(&self.services[service])) else {
            return false;
        };
        let ledger = &node.disks[service].ledger;
        let granted = record.change.as_ref().filter(|it| it.phase != PhaseKind::Granted);
        let knows_state = match &ledger.change {
            // A standby that was drained stays so without a grant.
            Some(change) if record.stands_by && granted.is_none() => change.phase == Phase::Parked,
            // The log knows that the release has failed there, so it grants no retry.
            Some(change) if change.is_stuck() && granted.is_none() => record.failed.is_some(),
            Some(change) => granted.is_some_and(|it| it.fence == change.fence),
            None => granted.is_none() && record.current == ledger.serving,
        };
        node.checkpoints.cluster == Some(self.cluster()) && record.claim().is_none() && knows_state
    }
}
