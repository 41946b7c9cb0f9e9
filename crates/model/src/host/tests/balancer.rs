//! The fake load balancer.

use super::world::World;
use crate::{
    Timestamp,
    host::{ObservedFault, Process, TargetHealth},
};

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Registration {
    Absent,
    Joined(Timestamp),
    Left(Timestamp),
}

impl World {
    pub(super) fn target_health(&self) -> TargetHealth {
        let delay = match &self.process {
            Process::Running { release, .. } => self.behaviour(release).in_service_after,
            _ => None,
        };
        match self.registration {
            Registration::Absent => TargetHealth::Absent,
            Registration::Left(at) if at + self.drain <= self.now => TargetHealth::Absent,
            Registration::Left(_) => TargetHealth::Draining,
            Registration::Joined(_) if self.now < self.unused_until => {
                TargetHealth::Unused { reason: "no listener".into() }
            }
            Registration::Joined(_) if !self.is_healthy() || self.now < self.unhealthy_until => {
                TargetHealth::Unhealthy { reason: "timeout".into() }
            }
            Registration::Joined(at) => match delay {
                Some(delay) if at.max(self.unused_until) + delay <= self.now => {
                    TargetHealth::InService
                }
                Some(_) => TargetHealth::Initial,
                None => TargetHealth::Unhealthy { reason: "status 500".into() },
            },
        }
    }

    pub(super) fn check_balancer_api(&self) -> Result<(), ObservedFault> {
        if self.now < self.api_down_until {
            return Err(ObservedFault {
                kind: self.api_fault,
                text: "ask the balancer: slow down".into(),
            });
        }
        Ok(())
    }
}
