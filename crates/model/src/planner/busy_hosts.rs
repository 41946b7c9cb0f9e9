//! P12: delays a push's completion while an updated host may be either busy or hung.

use std::time::Duration;

use super::{HoldReason, ServicePlanner};
use crate::fleet::{HostService, PartState, Rollout, Timer};

/// By then, the host has recovered or has blamed the release.
const VERDICT_WAIT: Duration = Duration::from_secs(20);

impl ServicePlanner<'_> {
    /// Returns whether the last wave must soak longer, and records that hold.
    pub(super) fn awaits_busy_host(&mut self, rollout: &Rollout) -> bool {
        let members = || self.view.joint_members(rollout).chain([rollout]);
        if !rollout.has_canary() || !members().any(|member| self.has_busy_host(member)) {
            return false;
        }

        let soaked = members().filter(|member| !member.wave_soaked).map(|member| {
            let timer = Timer::WaveSoak(member.waves.saturating_sub(1));
            self.sightings.elapsed(&member.service, member.id, timer, self.now)
        });
        let left = VERDICT_WAIT.saturating_sub(soaked.min().unwrap_or(VERDICT_WAIT));
        if left.is_zero() {
            return false;
        }

        let wave = rollout.waves.saturating_sub(1);
        self.hold_until(Some(rollout), HoldReason::WaveSoak { wave }, Some(left));
        true
    }

    fn has_busy_host(&self, rollout: &Rollout) -> bool {
        self.index.members(&rollout.service).iter().any(|(host, host_service)| {
            let reason = host_service.out_reason.as_deref().unwrap_or_default();
            reason.ends_with(HostService::BUSY_SUFFIX)
                && rollout.parts.get(*host).is_some_and(|part| part.state == PartState::Changed)
        })
    }
}
