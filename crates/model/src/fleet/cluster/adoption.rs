//! Lets a new cluster adopt the state that its hosts saved under an earlier cluster whose log is
//! lost (fleet level 5).
//!
//! Guarantees: no host is told to change or stop a release that it runs, new fences are above all
//! old ones, and a migration counts as succeeded only with proof (P2). Hosts may arrive in any
//! order, until the service's first rollout.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::checkpoint::{Checkpoint, Holdings};
use crate::{
    Fence, HostId, Incarnation, Release, ReleaseId, Revision, ServiceName,
    fleet::{
        Edits, EventKind, Fleet, Operator, Safeguards, Service,
        context::{EventWriter, ServiceContext},
        since,
    },
    secrets::BatchId,
};

/// The reason of a migration whose result was lost with the log.
pub const UNPROVEN_MIGRATION: &str =
    "the cluster's log was lost, and no host has a record of this result";

/// The state of a service between its adoption and its first rollout.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Adoption {
    /// The newest checkpoint of any host.
    pub checkpoint: Checkpoint,
    /// The service's name. A [`Service`] otherwise has it only in its rollouts, and there are none
    /// yet.
    pub(in crate::fleet) service: Option<ServiceName>,
    /// The releases whose migrations must have succeeded, because they have completed or a host
    /// has started them.
    proven: BTreeSet<ReleaseId>,
    /// The staged changes of secrets that came from hosts, and not from an operator.
    staged: Edits,
    /// The hosts that were granted the secrets because they already store values, with the batches
    /// that each stores.
    holders: BTreeMap<HostId, BTreeSet<BatchId>>,
    /// The hosts whose release may still fail to start, so that they prove nothing about it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    starting: BTreeSet<HostId>,
}

impl Adoption {
    pub(in crate::fleet) fn proven(&self) -> &BTreeSet<ReleaseId> {
        &self.proven
    }
}

impl Fleet {
    /// Adopts the saved state of a host that has just enrolled. `ledger_incarnation` is the newest
    /// incarnation in the host's ledgers.
    pub(in crate::fleet) fn adopt(
        &mut self,
        host: &HostId,
        holdings: &BTreeMap<ServiceName, Holdings>,
        ledger_incarnation: Option<Incarnation>,
        writer: &mut EventWriter,
    ) {
        let saved = holdings
            .values()
            .map(|service_holdings| service_holdings.checkpoint.summary.incarnation);
        if let Some(newest) = saved.chain(ledger_incarnation).max() {
            self.pass_incarnation(newest, writer);
        }

        // In a cluster with its own history, a host must not choose releases or claim secrets.
        self.has_adopted |= !self.has_history();
        if self.has_adopted {
            self.adopt_services(host, holdings, writer);
        }
        if self.level >= since::DISK_COMPARISON {
            for (name, service_holdings) in holdings {
                // A service that the host does not declare needs no comparison.
                let _ = self.compare_disk(host, name, service_holdings, true, writer);
                let Ok(mut context) = self.context(name, writer) else { continue };
                context.ask_for_running_jobs(host);
                context.record_saved_release(host, service_holdings);
                context.keep_unfit_host_drained(host, service_holdings);
                if let Some(reason) = &service_holdings.stuck_reason {
                    if context.level >= since::OUTDATED_SLOTS {
                        context.record_stuck(host, reason);
                    } else {
                        context.record_stuck_without_slot(host, reason);
                    }
                }
            }
        }
    }

    /// Makes new fences higher than those of another log. Its revisions cannot be compared with
    /// ours, so that takes a strictly higher incarnation.
    pub(in crate::fleet) fn pass_incarnation(
        &mut self,
        other: Incarnation,
        writer: &mut EventWriter,
    ) {
        if other >= self.incarnation {
            self.incarnation = other.next(self.incarnation.nonce());
            writer.incarnation = self.incarnation;
        }
    }

    fn adopt_services(
        &mut self,
        host: &HostId,
        holdings: &BTreeMap<ServiceName, Holdings>,
        writer: &mut EventWriter,
    ) {
        let before = self.newest_adopted().map(|checkpoint| checkpoint.summary.clone());
        for (name, mut service_holdings) in holdings.clone() {
            let Ok(mut context) = self.context(&name, writer) else { continue };
            if context.level < since::DISK_COMPARISON {
                // Older voters do not read them.
                service_holdings.checkpoint.summary.safeguards = Safeguards::default();
            }
            if context.level < since::STARTED_CONTRACTS {
                service_holdings.checkpoint.summary.safeguards.started_contract = None;
            }
            if context.service.rollouts().is_empty() {
                context.adopt_holdings(host, &service_holdings);
            }
            context.ask_for_running_jobs(host);
        }

        if !self.has_history()
            && let Some(newest) = self.newest_adopted().cloned()
        {
            self.freeze.adopt(before.as_ref(), &newest.summary);
        }
    }

    /// The newest checkpoint of any adopted service.
    pub(super) fn newest_adopted(&self) -> Option<&Checkpoint> {
        let adoptions = self.services.values().filter_map(|service| service.adoption.as_ref());
        adoptions
            .map(|adoption| &adoption.checkpoint)
            .max_by_key(|checkpoint| checkpoint.position())
    }

    /// Whether this cluster has had a rollout, or was recovered from a log or a backup.
    #[must_use]
    pub fn has_history(&self) -> bool {
        self.services.values().any(|service| !service.rollouts().is_empty())
            || self.predecessors.iter().any(|predecessor| predecessor.last != Revision::default())
    }
}

impl ServiceContext<'_> {
    pub(super) fn adopt_holdings(&mut self, host: &HostId, holdings: &Holdings) {
        let by = Operator::new(host.as_str(), "adopted after the loss of the cluster's log");
        let drained_by = holdings.checkpoint.drained_by(&by, self.level);
        let Ok(host_service) = self.host_mut(host) else { return };
        host_service.adopt(holdings, drained_by);
        if self.service.adopted_position() < Some(holdings.checkpoint.position()) {
            self.adopt_checkpoint(&holdings.checkpoint, &by);
        }
        self.mark_standby_hosts();
        self.service.secrets.add_versions(&holdings.checkpoint.versions);
        self.adopt_proofs(holdings);
        self.adopt_migrations(host, holdings);
        self.set_starting(host, holdings.is_starting && self.level >= since::ADOPTED_STARTS);
        self.review_adoption();
        self.adopt_grant(host, holdings);
        self.adopt_database(holdings);
        let saved_level =
            self.service.adoption.as_ref().map(|it| it.checkpoint.summary.safeguards.level);
        if self.level >= since::JOB_MOVES && saved_level < Some(since::JOB_MOVES) {
            self.link_related_jobs();
        }

        let running = holdings.running.as_ref().map_or("no release", |release| release.id.as_str());
        self.emit(
            None,
            Some(host),
            EventKind::OperatorAction { action: format!("keep {running}"), by },
        );
    }

    /// Records a host's release if its own report would come too late. A parked host sends none, and a
    /// migration does not wait for a host that seems to run nothing (P14).
    fn record_saved_release(&mut self, host: &HostId, holdings: &Holdings) {
        let Ok(host_service) = self.host_mut(host) else { return };
        if holdings.is_parked {
            host_service.current.clone_from(&holdings.running);
            if self.level >= since::PARKED_RELEASES {
                self.reopen_part(host, holdings.running.as_ref());
            }
        } else if host_service.current.is_none() && holdings.running.is_some() {
            // This is refused during a change, whose end records the release.
            let _ = self.on_running_release(host, holdings.running.as_ref());
        }
    }

    /// P14: a parked host restarts its release without a grant if the log has lost its drain.
    fn keep_unfit_host_drained(&mut self, host: &HostId, holdings: &Holdings) {
        let is_unfit = holdings.running.as_ref().is_some_and(|it| !self.service.fits(it));
        let would_return = self.host(host).is_ok_and(|it| !it.is_drained_or_stopped(self.service));
        if holdings.is_parked && is_unfit && would_return {
            let _ = self.drain(host, &Operator::new(host.as_str(), "drained before the recovery"));
        }
    }

    fn adopt_checkpoint(&mut self, checkpoint: &Checkpoint, by: &Operator) {
        if checkpoint.summary.safeguards.database_since > self.service.database_since() {
            self.leave_database();
            // A record from before this takeover may have named the former owner.
            if self.level >= since::REMOVED_MIGRATIONS {
                self.service.presence.forget_former_owner();
            }
        }
        self.service.adopt(&checkpoint.summary, by, self.writer.revision);

        let adoption = Arc::make_mut(self.service.adoption.get_or_insert_default());
        let before = std::mem::replace(&mut adoption.checkpoint, checkpoint.clone());
        adoption.service = Some(self.name.clone());
        if before.summary.is_stopped && !checkpoint.summary.is_stopped {
            self.start(by);
        }
    }

    /// P23: grants the secrets to a host that already stores their values. A host with only
    /// outdated values loses the grant, because the old cluster may have revoked it.
    fn adopt_grant(&mut self, host: &HostId, holdings: &Holdings) {
        let service = &mut *self.service;
        let Some(adoption) = service.adoption.as_mut().map(Arc::make_mut) else { return };
        let secrets = &mut service.secrets;
        let has_new_values = *secrets.staged() != adoption.staged
            || secrets
                .current()
                .is_some_and(|version| version.incarnation == self.writer.incarnation);
        let is_revoked = secrets.is_revoked(host)
            || adoption.checkpoint.summary.safeguards.revoked.contains(host);
        if holdings.batches.is_empty() || has_new_values || is_revoked {
            return;
        }
        adoption.holders.insert(host.clone(), holdings.batches.clone());
        secrets.grant_to_holder(host, &mut adoption.holders);
    }

    /// Records whether an adopted host is still starting its release. Returns whether that is news.
    pub(in crate::fleet) fn set_starting(&mut self, host: &HostId, is_starting: bool) -> bool {
        let Some(adoption) = self.service.adoption.as_mut().map(Arc::make_mut) else {
            return false;
        };
        if is_starting {
            adoption.starting.insert(host.clone())
        } else {
            adoption.starting.remove(host)
        }
    }

    fn adopt_proofs(&mut self, holdings: &Holdings) {
        let Some(adoption) = self.service.adoption.as_mut().map(Arc::make_mut) else { return };
        let completed = holdings.checkpoint.summary.completed.iter().map(|release| &release.id);
        let migrated = &holdings.checkpoint.summary.safeguards.migrated;
        adoption.proven.extend(completed.chain(migrated).chain(&holdings.started).cloned());
    }

    /// Chooses the completed release and the current secrets from the newest checkpoint and from
    /// what the hosts run.
    pub(in crate::fleet) fn review_adoption(&mut self) {
        let Some(adoption) = self.service.adoption.clone() else { return };
        let summary = &adoption.checkpoint.summary;
        let serving = || self.members().filter(|(_, it)| it.parked.is_none() && !it.stands_by);
        let running: BTreeSet<Release> =
            serving().filter_map(|(_, host_service)| host_service.current.clone()).collect();
        let has_started =
            serving().any(|(host, it)| it.current.is_some() && !adoption.starting.contains(host));
        let service = &mut *self.service;
        service.releases.adopt_completed(summary, &running, has_started);
        let completed = service.last_completed().cloned();
        service.rollouts.keep_running(&running, completed.as_ref());

        let current = service.secrets.current();
        if current.is_some_and(|version| version.incarnation == self.writer.incarnation) {
            // An operator has set this version.
            service.releases.use_secrets(current);
        } else if let Some(adoption) = service.adoption.as_mut().map(Arc::make_mut) {
            let wanted = completed.map_or(summary.secrets, |release| release.secrets);
            service.secrets.adopt_version(wanted, summary, &running, &mut adoption.staged);
        }
        self.update_contract_secrets();
        self.touch();
    }
}

impl Service {
    /// The position of the adopted checkpoint in the lost log.
    pub(in crate::fleet) fn adopted_position(&self) -> Option<Fence> {
        self.adoption.as_ref().map(|adoption| adoption.checkpoint.position())
    }

    /// Whether the adopted hosts run different releases, so that an operator must choose one.
    #[must_use]
    pub fn awaits_choice(&self) -> bool {
        self.adoption.is_some() && self.is_mixed()
    }
}
