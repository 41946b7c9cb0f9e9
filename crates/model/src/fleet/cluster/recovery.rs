//! Rebuilds a cluster from one replica's state after the loss of its quorum.
//!
//! The replica may have missed committed entries, so recovery assumes the worst. Hosts count as
//! unavailable until they report (P1), granted changes count as started (P5), and migrations that
//! may have started become unknown (P2). New fences are higher than any that the old cluster can
//! have issued.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    ClusterId, HostId, Incarnation, Revision, ServiceName,
    fleet::{
        Availability, EventKind, Evidence, Fleet, Operator, PartState, PhaseKind, RolloutPhase,
        context::{EventWriter, ServiceContext},
        since,
    },
    time::WallTime,
};

/// A rebuilt cluster's first revision is a multiple of this.
const REVISION_ALIGNMENT: u64 = 1_000_000;
/// The minimum number of revisions to skip, because the lost majority may have used them.
const MIN_REVISION_GAP: u64 = 100_000;
const PREDECESSORS_KEPT: usize = 16;
/// Means that the host has sent no report since the recovery. The text is stored in the replicated
/// state.
const AWAITING_REPORT_REASON: &str = "the cluster was rebuilt, and the host has not told since";

/// A cluster that this one was rebuilt from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    pub cluster: ClusterId,
    /// The last recovered log entry.
    pub last: Revision,
    /// The host that performed the recovery.
    pub host: HostId,
    pub by: Operator,
}

/// The parameters of a recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RebuildParams {
    /// The cluster that lost its quorum.
    pub from: Predecessor,
    /// The highest incarnation seen on any host. The new one will be higher.
    pub newest: Incarnation,
    /// A random number that makes this recovery's fences unique.
    pub nonce: u32,
    /// Hosts whose disks the operator has declared lost. They are removed, so their names can be
    /// reused.
    pub lost_hosts: BTreeSet<HostId>,
    /// The time of the recovery, for display.
    pub at: WallTime,
}

impl Fleet {
    /// Turns this state into the initial state of a new cluster.
    pub fn rebuild(&mut self, params: RebuildParams) {
        let RebuildParams { from, newest, nonce, lost_hosts, at } = params;
        let from = Predecessor { by: self.stored_operator(&from.by), ..from };
        self.incarnation = self.incarnation.max(newest).next(nonce);
        self.revision = first_revision_after(self.revision.max(from.last));
        // This cluster continues, so cancel any pending replacement.
        self.replaced_by = None;
        self.prefers_log = false;
        self.lost_hosts.remove(&from.host);
        // A recovered log compares disks, even if it began with an adoption.
        self.has_adopted &= self.level < since::DISK_COMPARISON;
        let mut writer = EventWriter::new(self.revision, self.incarnation, at);
        writer.emit(
            None,
            None,
            Some(&from.host),
            EventKind::Rebuilt { from: from.cluster.clone(), last: from.last, by: from.by.clone() },
        );
        let names: Vec<ServiceName> = self.services.keys().cloned().collect();
        for name in names {
            if let Ok(mut context) = self.context(&name, &mut writer) {
                context.rebuild(&from);
            }
        }
        for host in &lost_hosts {
            // An unknown host needs no removal.
            let _ = self.depart(host, &Evidence::Removed(from.by.clone()), &mut writer);
        }
        self.review_data_hosts(&mut writer);
        self.append_events(writer);
        self.predecessors.push(from);
        let surplus = self.predecessors.len().saturating_sub(PREDECESSORS_KEPT);
        self.predecessors.drain(..surplus);
    }
}

/// The first revision of a cluster recovered at `last`. Revisions identify rollouts and order
/// events, so any that the old cluster may have used are skipped.
fn first_revision_after(last: Revision) -> Revision {
    let min = last.0.saturating_add(MIN_REVISION_GAP);
    Revision(min.div_ceil(REVISION_ALIGNMENT).saturating_mul(REVISION_ALIGNMENT))
}

impl ServiceContext<'_> {
    fn rebuild(&mut self, from: &Predecessor) {
        self.touch();
        self.service.presence.cancel_pending_removals();
        self.interrupt_probation();
        self.mark_hosts_unknown();
        let granted = self
            .service
            .active()
            .filter(|active| active.parts.values().any(|part| part.state == PartState::Changing));
        self.on_host_begun(granted.map(|active| active.id));
        self.reset_jobs_after_recovery();
        self.recover_database(from);
        self.pause_after_recovery(from);
    }

    /// Marks all hosts as unknown. Their grants may have started, so they can no longer be revoked
    /// automatically.
    fn mark_hosts_unknown(&mut self) {
        let hosts: Vec<HostId> = self.members().map(|(host, _)| host.clone()).collect();
        for host in &hosts {
            let Ok(host_service) = self.host_mut(host) else { continue };
            if let Some(change) = &mut host_service.change
                && change.phase == PhaseKind::Granted
            {
                change.phase = PhaseKind::Draining;
            }
            host_service.availability = Availability::Unknown;
            host_service.out_reason = Some(AWAITING_REPORT_REASON.into());
            let kind = EventKind::Availability {
                availability: Availability::Unknown,
                reason: AWAITING_REPORT_REASON.into(),
                tail: "".into(),
            };
            self.emit(None, Some(host), kind);
        }
    }

    /// Pauses the active rollout, so that an operator can inspect the fleet before resuming or
    /// aborting.
    fn pause_after_recovery(&mut self, from: &Predecessor) {
        let Some(active) = self.service.active() else { return };
        if active.paused.is_some() || matches!(active.phase, RolloutPhase::Halted { .. }) {
            return;
        }
        let id = active.id;
        let reason = format!("the cluster was rebuilt: {}", from.by.reason);
        let by = Operator { reason, ..from.by.clone() };
        if let Ok(rollout) = self.rollout_mut(id) {
            rollout.paused = Some(by.clone());
        }
        self.emit(Some(id), None, EventKind::Paused { by });
    }
}
