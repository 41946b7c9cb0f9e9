//! Starts and ends the waves of a rollout.

use crate::{
    HostId, RolloutId,
    fleet::{
        Advance, Availability, EventKind, Part, PartState, Refusal, RolloutPhase,
        context::ServiceContext, since,
    },
};

impl ServiceContext<'_> {
    pub(in crate::fleet) fn start_wave(
        &mut self,
        id: RolloutId,
        hosts: &[HostId],
    ) -> Result<(), Refusal> {
        self.check_phase(id, &RolloutPhase::Rolling)?;
        self.check_wave_gates(id, hosts)?;
        let view = self.view();
        let rollout = self.rollout(id)?;
        let rechecks = self.level >= since::STRICT_GATES && !rollout.is_rollback();
        let awaits_start = rechecks && view.progress(rollout).next == Advance::Start;
        let awaits_wave = rechecks && view.wave_advance(rollout, hosts) == Advance::Wave;
        let is_proven = rollout.is_proven();
        let rollout = self.rollout_mut(id)?;
        let free =
            |part: Option<&Part>| part == Some(&Part { wave: None, state: PartState::Pending });
        if !rollout.wave_soaked
            || hosts.is_empty()
            || !hosts.iter().all(|host| free(rollout.parts.get(host)))
        {
            let assumed = "the last wave has soaked, and these hosts wait".into();
            let actual = "not so".into();
            return Err(Refusal::Outdated { assumed, actual });
        }
        let wave = rollout.waves;
        rollout.waves += 1;
        rollout.wave_soaked = false;
        (rollout.gating.awaits_start, rollout.gating.awaits_wave) = (awaits_start, awaits_wave);
        for host in hosts {
            if let Some(part) = rollout.parts.get_mut(host) {
                part.wave = Some(wave);
            }
        }
        self.emit(Some(id), None, EventKind::WaveStarted { wave, hosts: hosts.to_vec() });
        if !awaits_start {
            self.mark_started(id);
        }
        if !awaits_start || is_proven {
            self.arm_alarms(id);
        }
        Ok(())
    }

    /// Records that a host has begun its change. Only now has the wave passed its gates.
    pub(in crate::fleet) fn on_host_begun(&mut self, rollout: Option<RolloutId>) {
        let Some(id) = rollout else { return };
        if self.rollout(id).is_ok_and(|rollout| rollout.gating.awaits_start) {
            self.mark_started(id);
        }
        if self.rollout(id).is_ok_and(|rollout| rollout.gating.awaits_wave)
            && let Ok(rollout) = self.rollout_mut(id)
        {
            rollout.gating.awaits_wave = false;
        }
    }

    pub(in crate::fleet) fn end_wave(&mut self, id: RolloutId) -> Result<(), Refusal> {
        self.check_phase(id, &RolloutPhase::Rolling)?;
        let rollout = self.rollout_mut(id)?;
        let wave = rollout.waves.checked_sub(1);
        let mut parts = rollout.parts.values().filter(|part| part.wave == wave);
        if wave.is_none()
            || rollout.wave_soaked
            || parts.any(|part| matches!(part.state, PartState::Pending | PartState::Changing))
        {
            let assumed = "the wave is done".into();
            let actual = "not so".into();
            return Err(Refusal::Outdated { assumed, actual });
        }
        (rollout.wave_soaked, rollout.gating.awaits_wave) = (true, false);
        self.emit(Some(id), None, EventKind::WaveSoaked { wave: wave.unwrap_or_default() });
        Ok(())
    }

    /// Starts the next wave when a finished host hands off its slot. If conditions have changed
    /// since the handoff was planned, does nothing, and leaves the decision to the planner.
    pub(in crate::fleet) fn advance_wave(&mut self, id: RolloutId, wave: &[HostId]) {
        let policy = &self.service.policy;
        let may_advance = !wave.is_empty()
            && wave.iter().all(|host| {
                self.host(host)
                    .is_ok_and(|host_service| host_service.availability != Availability::Unknown)
            })
            && policy.wave_soak.is_zero()
            && self.rollout(id).is_ok_and(|rollout| {
                rollout.paused.is_none()
                    && rollout.is_proven()
                    && rollout.wave_size(policy).is_none_or(|size| wave.len() <= size as usize)
                    && !self.view().is_gated(rollout)
            });
        if may_advance {
            let _ = self.end_wave(id).and_then(|()| self.start_wave(id, wave));
        }
    }
}
