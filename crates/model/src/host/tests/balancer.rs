//! The fake load balancer.

use super::world::World;
use crate::{
    Timestamp,
    host::{FaultKind, FaultSeen, Process, TargetHealth},
};

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Place {
    Absent,
    Joined(Timestamp),
    Left(Timestamp),
}

impl World {
    pub(super) fn standing(&self) -> TargetHealth {
        let patience = match &self.process {
            Process::Running { release, .. } => self.behaviour(release).in_service,
            _ => None,
        };
        match self.place {
            Place::Absent => TargetHealth::Absent,
            Place::Left(at) if at + self.drain <= self.now => TargetHealth::Absent,
            Place::Left(_) => TargetHealth::Draining,
            Place::Joined(_) if self.now < self.unused_until => {
                TargetHealth::Unused { reason: "no listener".into() }
            }
            Place::Joined(_) if !self.is_healthy() || self.now < self.unhealthy_until => {
                TargetHealth::Unhealthy { reason: "timeout".into() }
            }
            Place::Joined(at) => match patience {
                Some(patience) if at.max(self.unused_until) + patience <= self.now => TargetHealth::InService,
                Some(_) => TargetHealth::Initial,
                None => TargetHealth::Unhealthy { reason: "status 500".into() },
            },
        }
    }

    pub(super) fn balancer_says(&self) -> Result<(), FaultSeen> {
        if self.now < self.api_down_until {
            return Err(FaultSeen { kind: FaultKind::Throttled, text: "ask the balancer: slow down".into() });
        }
        Ok(())
    }
}
