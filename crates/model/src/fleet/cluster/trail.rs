//! Tells whether a host's checkpoint comes from this log (fleet level 6).
//!
//! Positions cannot tell: a recovery makes an old log look newer, and a voter that is restored from
//! a disk snapshot reuses revisions. So each service lists its last important entries.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use crate::{
    Fence, ServiceName,
    fleet::{
        Disk, Event, EventKind, Fleet, Host, RolloutPhase, Summary, context::EventWriter, since,
    },
    time::WallTime,
};

/// Enough for about five pushes. Each assignment carries them.
const MILESTONES_KEPT: usize = 16;

/// A log entry that a recovery must not lose silently. The time of its proposal tells it from
/// another entry of the same revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Milestone {
    pub fence: Fence,
    pub at: WallTime,
}

/// The last milestones of a service.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Trail {
    /// Milestones up to here count as known.
    accepted_until: Option<Fence>,
    milestones: VecDeque<Milestone>,
}

impl Trail {
    /// Whether the summary comes from this log. One without a milestone cannot be compared, and
    /// counts as known.
    pub(in crate::fleet) fn knows(&self, summary: &Summary) -> bool {
        summary.safeguards.milestone.is_none_or(|milestone| {
            Some(milestone.fence) <= self.accepted_until || self.milestones.contains(&milestone)
        })
    }

    /// Whether `other` has an entry of this trail, or may have dropped one. A long trail of another
    /// fleet may therefore count too.
    pub(in crate::fleet) fn may_overlap(&self, other: &Self) -> bool {
        self.milestones.iter().any(|milestone| {
            Some(milestone.fence) <= other.accepted_until || other.milestones.contains(milestone)
        })
    }

    pub(in crate::fleet) fn accept_until(&mut self, fence: Fence) {
        self.accepted_until = self.accepted_until.max(Some(fence));
    }

    pub(in crate::fleet) fn record_entry(&mut self, writer: &EventWriter) {
        self.record(Milestone { fence: writer.fence(), at: writer.at });
    }

    fn record(&mut self, milestone: Milestone) {
        if self.milestones.back().is_some_and(|last| last.fence >= milestone.fence) {
            return;
        }
        self.milestones.push_back(milestone);
        if self.milestones.len() > MILESTONES_KEPT
            && let Some(oldest) = self.milestones.pop_front()
        {
            self.accept_until(oldest.fence);
        }
    }

    pub(in crate::fleet) fn checkpoint(&self, summary: &mut Summary) {
        // An adoption accepts everything up to the last milestone.
        let Self { accepted_until: _, milestones } = self;
        summary.safeguards.milestone = milestones.back().copied();
    }

    /// Accepts this summary, and all older ones.
    pub(in crate::fleet) fn adopt(&mut self, summary: &Summary) {
        if let Some(milestone) = summary.safeguards.milestone {
            self.accept_until(milestone.fence);
            // Later checkpoints need a milestone, or the next recovery could not compare them.
            self.record(milestone);
        }
    }
}

impl Event {
    fn is_milestone_of(&self, service: &ServiceName) -> bool {
        let is_important = matches!(
            self.kind,
            EventKind::RolloutBegan { .. }
                | EventKind::RolloutPhaseChanged { phase: RolloutPhase::Migrating }
                | EventKind::RolloutEnded { .. }
                | EventKind::Quarantined { .. }
                | EventKind::QuarantineReleased { .. }
                | EventKind::Floor { .. }
                | EventKind::OperatorAction { .. }
        );
        is_important
            && self.host.is_none()
            && self.service.as_ref().is_none_or(|own| own == service)
    }
}

impl Fleet {
    pub(in crate::fleet) fn record_milestones(&mut self, writer: &EventWriter) {
        if self.level < since::DISK_COMPARISON {
            return;
        }
        for (name, service) in &mut self.services {
            if writer.events.iter().any(|event| event.is_milestone_of(name)) {
                service.trail.record_entry(writer);
            }
        }
    }

    pub(in crate::fleet) fn assigned_trails(&self, host: &Host) -> BTreeMap<ServiceName, Trail> {
        let mut trails = BTreeMap::new();
        for (name, host_service) in &host.services {
            if self.level >= since::DISK_COMPARISON
                && let Some(service) = self.services.get(name)
            {
                let mut trail = service.trail.clone();
                if let Some(Disk::Accepted(milestone)) = host_service.disk {
                    trail.milestones.push_back(milestone);
                }
                trails.insert(name.clone(), trail);
            }
        }
        trails
    }
}
