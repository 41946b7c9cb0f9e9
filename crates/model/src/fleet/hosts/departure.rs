//! Removes hosts from the fleet. Removal requires evidence, and releases the host's locks (P5).

use std::sync::Arc;

use crate::{
    HostId, ServiceName,
    fleet::{
        EventKind, Evidence, Fleet, PartState, Refusal, Reply,
        context::{EventWriter, ServiceContext},
    },
};

/// The maximum number of departed hosts to keep records of.
const DEPARTED_KEPT: usize = 256;

impl Fleet {
    pub(in crate::fleet) fn depart(
        &mut self,
        host: &HostId,
        evidence: &Evidence,
        writer: &mut EventWriter,
    ) -> Result<Reply, Refusal> {
        if let Evidence::Removed(by) = evidence
            && by.reason.trim().is_empty()
        {
            return Err(Refusal::ReasonMissing);
        }
        // A host may have a verified key even though it never enrolled.
        if self.keyring.host_keys(host).next().is_some() {
            Arc::make_mut(&mut self.keyring).revoke_host(host);
            if !self.hosts.contains_key(host) {
                return Ok(Reply::Done);
            }
        }
        let trial = self
            .context(&ServiceName::system(), writer)
            .ok()
            .and_then(|it| it.suspected_rollout(host));
        let record =
            self.hosts.get_mut(host).ok_or_else(|| Refusal::UnknownHost { host: host.clone() })?;
        if record.departed.is_some() {
            return Ok(Reply::Done);
        }
        let record = Arc::make_mut(record);
        record.departed = Some(evidence.clone());
        let services = std::mem::take(&mut record.services);
        writer.emit(None, None, Some(host), EventKind::Departed { evidence: evidence.clone() });
        let names: Vec<ServiceName> = self.services.keys().cloned().collect();
        for name in names {
            if let Ok(mut context) = self.context(&name, writer) {
                context.remove_host(host, "the host departed");
                context.free_job_locks_of(host);
                if services.get(&name).is_some_and(|host_service| host_service.declaration.backs_up)
                {
                    context.update_history(|history| history.expects_backups = true);
                }
            }
        }
        if let Some(rollout) = trial {
            self.context(&ServiceName::system(), writer)?.on_host_lost_in_trial(host, rollout);
        }
        self.prune_departed(writer);
        Ok(Reply::Done)
    }

    /// Evicts the oldest departed hosts above the limit. A host that later reuses an evicted name
    /// is treated as new.
    fn prune_departed(&mut self, writer: &mut EventWriter) {
        let mut departed: Vec<_> =
            self.hosts.iter().filter(|(_, host)| host.departed.is_some()).collect();
        departed.sort_by_key(|(_, host)| host.enrolled);
        let surplus = departed.len().saturating_sub(DEPARTED_KEPT);
        let surplus: Vec<HostId> =
            departed.into_iter().take(surplus).map(|(id, _)| id.clone()).collect();
        for host in surplus {
            self.hosts.remove(&host);
            self.clear_host_migrations(&host, writer);
        }
    }

    /// Deletes the host's per-host migration records, including unknown results. They do not apply
    /// to a new machine with the same name.
    pub(super) fn clear_host_migrations(&mut self, host: &HostId, writer: &mut EventWriter) {
        let names: Vec<ServiceName> = self.services.keys().cloned().collect();
        for name in names {
            if let Ok(mut context) = self.context(&name, writer) {
                context.clear_host_migrations(host);
            }
        }
    }
}

impl ServiceContext<'_> {
    /// Removes the host from the service's rollouts. If it holds the migration lock, the result
    /// becomes unknown.
    pub(super) fn remove_host(&mut self, host: &HostId, why: &str) {
        self.touch();
        self.service.secrets.remove_host(host);
        self.service.presence.remove_host(host);
        for id in [self.service.active_id(), self.service.next_id()].into_iter().flatten() {
            if self.part(id, host).is_some_and(|part| part != PartState::Dropped) {
                self.set_part(id, host, PartState::Dropped);
                self.emit(Some(id), Some(host), EventKind::Dropped { reason: why.to_owned() });
            }
        }
        self.revoke_after_shrinking();
        self.free_migration_lock_of(host);
    }
}
