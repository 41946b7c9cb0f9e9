//! Revokes grants whose changes have not started.

use std::collections::BTreeSet;

use crate::{
    HostId, RolloutId, ServiceName,
    fleet::{EventKind, PhaseKind, Purpose, Settled, context::ServiceContext},
};

impl ServiceContext<'_> {
    /// Takes back the grants of a rollout that its hosts have not begun; nothing was touched under them.
    pub(in crate::fleet) fn revoke_unbegun(&mut self, rollout: RolloutId) {
        let stops = self.rollout(rollout).is_ok_and(|it| it.downtime.stopped);
        let unbegun: Vec<HostId> = self
            .members()
            .filter(|(_, here)| {
                here.change.as_ref().is_some_and(|change| {
                    let is_stop = stops && change.is_stop();
                    change.phase == PhaseKind::Granted
                        && (is_stop || change.purpose.rollout() == Some(rollout))
                })
            })
            .map(|(host, _)| host.clone())
            .collect();
        for host in unbegun {
            self.revoke(&host);
        }
    }

    /// Takes back a grant that its host has not begun.
    pub(in crate::fleet) fn revoke(&mut self, host: &HostId) {
        let Ok(here) = self.host_mut(host) else { return };
        let Some(change) = here.change.take_if(|change| change.phase == PhaseKind::Granted) else { return };
        if change.purpose == Purpose::System {
            let _ = self.switch_to(&ServiceName::system(), |system| system.revoke(host));
        }
        self.free_services(host, &BTreeSet::new());
        let rollout = change.purpose.rollout();
        if let Some(rollout) = rollout {
            self.turn_again(rollout, host);
        }
        let release = change.from.map(|release| release.id);
        let reason = "the grant was taken back before the change began".to_owned();
        self.note(
            rollout,
            Some(host),
            EventKind::HostSettled { release, end: Settled::Abandoned { reason } },
        );
    }
}
