//! Tracks whether each host is in service, and which release it runs between changes.

use std::sync::Arc;

use crate::{
    HostId, Release, ReleaseId, ServiceName,
    fleet::{
        Availability, Cause, EventKind, Failure, Fleet, HostService, PartState, PhaseKind, Refusal,
        Reply, RolloutPhase,
        context::{EventWriter, ServiceContext},
    },
};

impl Fleet {
    /// Marks the host's availability as unknown. It keeps its locks and slots, because it may still
    /// be running.
    pub(in crate::fleet) fn mark_silent(
        &mut self,
        host: &HostId,
        writer: &mut EventWriter,
    ) -> Result<Reply, Refusal> {
        let record = self.hosts.get_mut(host).filter(|record| record.departed.is_none());
        let record = record.ok_or_else(|| Refusal::UnknownHost { host: host.clone() })?;
        for (name, host_service) in &mut Arc::make_mut(record).services {
            if host_service.availability == Availability::Unknown {
                continue;
            }
            host_service.availability = Availability::Unknown;
            host_service.out_reason = Some(HostService::SILENT_REASON.into());
            if let Some(service) = self.services.get_mut(name) {
                service.changed = writer.revision;
            }
            let kind = EventKind::Availability {
                availability: Availability::Unknown,
                reason: HostService::SILENT_REASON.into(),
                tail: "".into(),
            };
            writer.emit(Some(name), None, Some(host), kind);
        }
        let names: Vec<ServiceName> = record.services.keys().cloned().collect();
        for name in names {
            self.context(&name, writer)?.revoke_over_budget();
        }
        Ok(Reply::Done)
    }
}

impl ServiceContext<'_> {
    pub(in crate::fleet) fn on_running_release(
        &mut self,
        host: &HostId,
        release: Option<&Release>,
    ) -> Result<(), Refusal> {
        let has_completed = self.service.last_completed().is_some();
        let host_service = self.host_mut(host)?;
        if let Some(change) = &host_service.change {
            let assumed = "no change is under way".into();
            let actual = change.phase.as_str().into();
            return Err(Refusal::Outdated { assumed, actual });
        }
        host_service.current = release.cloned();
        // Until a release has completed, a host that runs nothing does not count as lost capacity.
        host_service.counted &= release.is_some() || has_completed;
        self.set_starting(host, false);
        self.review_adoption();
        release.into_iter().for_each(|release| self.reconcile_running_release(host, release));
        release.into_iter().for_each(|release| self.detect_lost_secrets(release));
        self.review_part(host, release);
        Ok(())
    }

    pub(in crate::fleet) fn on_availability(
        &mut self,
        host: &HostId,
        availability: Availability,
        (cause, release): (Cause, Option<&ReleaseId>),
        reason: &str,
        tail: &Arc<str>,
    ) -> Result<(), Refusal> {
        let host_service = self.host(host)?;
        // Once a change has started, its phase determines the availability.
        if let Some(change) =
            host_service.change.as_ref().filter(|change| change.phase != PhaseKind::Granted)
        {
            let assumed = "no change is under way".into();
            let actual = change.phase.as_str().into();
            return Err(Refusal::Outdated { assumed, actual });
        }
        let current = host_service.current.clone();
        let is_unchanged = host_service.availability == availability;
        let changed_by = self.service.active().filter(|active| {
            let part = active.parts.get(host).map(|part| part.state);
            part == Some(PartState::Changed)
                && active.target == current
                && active.phase == RolloutPhase::Rolling
        });
        let changed_by = changed_by.map(|active| active.id);
        // A host that is already out may later attribute the failure to its release. Count that
        // once.
        let is_about_current =
            release.is_none() || release == current.as_ref().map(|current| &current.id);
        let blames_release =
            availability == Availability::Out && cause == Cause::Release && is_about_current;
        if is_unchanged && !(blames_release && changed_by.is_some()) {
            return Ok(());
        }
        self.set_availability(host, availability);
        if availability != Availability::In {
            self.host_mut(host)?.out_reason = Some(reason.to_owned());
        } else if self.set_starting(host, false) {
            self.review_adoption();
        }
        let kind =
            EventKind::Availability { availability, reason: reason.to_owned(), tail: tail.clone() };
        self.emit(changed_by, Some(host), kind);
        if let Some(rollout) = changed_by.filter(|_| blames_release) {
            let reason = format!("left service after its change: {reason}");
            let failure = Failure { phase: PhaseKind::Steady, cause, reason, tail: tail.clone() };
            self.count_failure(rollout, host, &failure);
        } else if blames_release {
            self.halt_suspected_system(host, reason);
        }
        self.mark_changed_if_on_target(host);
        self.revoke_over_budget();
        Ok(())
    }

    pub(in crate::fleet) fn set_availability(&mut self, host: &HostId, availability: Availability) {
        if let Ok(host_service) = self.host_mut(host) {
            host_service.availability = availability;
            if availability == Availability::In {
                host_service.counted = true;
                host_service.was_stuck = false;
                host_service.leftover = None;
                host_service.out_reason = None;
            }
        }
    }
}
