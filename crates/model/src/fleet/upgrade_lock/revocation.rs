//! Revokes grants whose changes have not started.

use std::collections::BTreeSet;

use crate::{
    HostId, Release, RolloutId, ServiceName,
    fleet::{
        ChangeOutcome, EventKind, PhaseKind, Purpose, UpgradeLock, context::ServiceContext, since,
    },
};

impl ServiceContext<'_> {
    /// Revokes the rollout's grants whose changes have not started.
    pub(in crate::fleet) fn revoke_unstarted(&mut self, rollout: RolloutId) {
        let stops = self.rollout(rollout).is_ok_and(|it| it.downtime.stopped);
        let unstarted: Vec<HostId> = self
            .members()
            .filter(|(_, host_service)| {
                host_service.change.as_ref().is_some_and(|change| {
                    let is_stop = stops && change.is_stop();
                    change.phase == PhaseKind::Granted
                        && (is_stop || change.purpose.rollout() == Some(rollout))
                })
            })
            .map(|(host, _)| host.clone())
            .collect();
        for host in unstarted {
            self.revoke(&host);
        }
    }

    /// Revokes unstarted grants for an earlier release, once `completed` has taken its place.
    pub(in crate::fleet) fn revoke_outdated(&mut self, completed: &Release) {
        let is_outdated = |change: &UpgradeLock| {
            change.purpose == Purpose::Converge
                && change
                    .to
                    .as_ref()
                    .is_some_and(|to| (&to.id, to.secrets) != (&completed.id, completed.secrets))
        };
        let hosts = self.members().filter(|(_, host_service)| {
            self.level >= since::OUTDATED_GRANTS
                && host_service.change.as_ref().is_some_and(is_outdated)
        });
        for host in hosts.map(|(host, _)| host.clone()).collect::<Vec<_>>() {
            self.revoke(&host);
            // A host that was re-admitted after a drain keeps its slot. Clear its outdated target;
            // a later grant gives it the new release.
            let change = self
                .host_mut(&host)
                .ok()
                .filter(|host_service| host_service.excluded.is_none())
                .and_then(|host_service| host_service.change.as_mut());
            if let Some(change) = change.filter(|change| change.phase == PhaseKind::Parked) {
                change.to = None;
            }
        }
    }

    /// Revokes the host's grant, unless its change has started.
    pub(in crate::fleet) fn revoke(&mut self, host: &HostId) {
        let Ok(host_service) = self.host_mut(host) else { return };
        let Some(change) = host_service.change.take_if(|change| change.phase == PhaseKind::Granted)
        else {
            return;
        };
        if change.purpose == Purpose::System {
            let _ = self.switch_to(&ServiceName::system(), |system| system.revoke(host));
        }
        self.free_services(host, &BTreeSet::new());
        let rollout = change.purpose.rollout();
        if let Some(rollout) = rollout {
            self.requeue_host(rollout, host);
        }
        let release = change.from.map(|release| release.id);
        let reason = "the grant was taken back before the change began".to_owned();
        self.emit(
            rollout,
            Some(host),
            EventKind::HostSettled { release, end: ChangeOutcome::Abandoned { reason } },
        );
    }
}
