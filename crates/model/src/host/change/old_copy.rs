//! P27: stops the service without a grant, because its data has moved to another host.
//!
//! The host then serves no release, also after a reboot. A leader that disagrees gives it one again.

use crate::{
    Timestamp,
    fleet::ChangeGrant,
    host::{ChangeStep, Effect, HostMachine, Phase},
};

impl HostMachine {
    pub(crate) fn stop_old_copy(&mut self, now: Timestamp) {
        let change = self.ledger.change.as_ref();
        let is_stopped = change.map_or(self.ledger.serving.is_none(), |change| {
            change.phase == Phase::Parked || (change.for_system && change.goal.is_none())
        });
        // A start that is still in flight could overtake the stop.
        if is_stopped || self.calls.action.is_in_flight() {
            return;
        }

        self.log("stopping the service: its data has moved to another host".into());
        self.begin(ChangeGrant::stop(self.newest_fence(self.ledger.front())), true, now);

        // Each further write would be lost, so the stop does not wait for the balancer.
        if let Some(change) = &mut self.ledger_mut().change {
            change.enter(Phase::Updating { step: ChangeStep::Stopping });
        }
        self.enter_step(now);
        if self.setup.has_balancer {
            let ticket = self.ticket();
            self.emit_front(Effect::Leave { ticket, next: None });
        }
    }
}
