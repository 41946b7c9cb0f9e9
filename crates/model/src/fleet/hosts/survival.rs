//! Adopts a host's service into a new cluster. Every field is listed, so a new one needs a decision.

use crate::fleet::{Holdings, HostService, Operator};

impl HostService {
    pub(in crate::fleet) fn adopt(&mut self, holdings: &Holdings, drained_by: Operator) {
        let Self {
            current,
            counted,
            parked,
            // The host finishes a lost change from its ledger, without a slot.
            change,
            // The host reports these again.
            declaration: _,
            availability: _,
            out_reason: _,
            staged: _,
            staging_errors: _,
            overlap: _,
            system: _,
            secrets: _,
            // A host must not exclude itself from the comparison of disks. `status` names the loss.
            excluded: _,
            // The holdings name the older generation of a change as running.
            leftover: _,
            // These only limit retries, so the host gets a few more.
            failed: _,
            abandoned: _,
            abandoned_reason: _,
            setbacks: _,
            // `Fleet::adopt` sets these from the holdings, also in a recovered log.
            was_stuck: _,
            disk: _,
            // This follows from the service's data host.
            stands_by: _,
        } = self;
        if current.is_some() || change.is_some() {
            return;
        }

        current.clone_from(&holdings.running);
        *counted |= holdings.running.is_some();
        let saved = &holdings.checkpoint;
        if holdings.is_parked && (saved.is_drained || !saved.summary.is_stopped) {
            *parked = Some(drained_by);
        }
    }
}
