//! Operators change secrets, and hosts fetch them. The transfer of values is not simulated: a fetch
//! always finds them.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    Fence, HostId, Release, ReleaseId,
    fleet::{Mutation, Reply, Report, Request, Revert, SecretsChange, SecretsGrant},
    secrets::{BatchId, StoredSecrets},
};

use super::{Origin, World};
use crate::{HostIndex, ServiceIndex, invariants::AppliedEntry};

/// The real state of secrets, independent of the fleet's records.
#[derive(Default)]
pub(crate) struct SecretsState {
    /// A process that starts with one of these values exits.
    wrong: BTreeSet<BatchId>,
    /// The values that no restart can test: they were staged, or set while the service ran
    /// nothing.
    untested: BTreeSet<(ServiceIndex, BatchId)>,
    /// The values in each environment file that a host has written.
    files: BTreeMap<(ServiceIndex, Fence), Vec<BatchId>>,
    pub(super) revoked: BTreeSet<(ServiceIndex, HostId)>,
    /// The releases that have exited because of an untested value.
    pub(crate) failed_untested: BTreeSet<(ServiceIndex, ReleaseId)>,
}

impl World {
    pub(super) fn set_secret(&mut self, services: &[ServiceIndex], stage: bool, wrong: bool) {
        for &service in services {
            if self.secrets.revoked.iter().all(|(other, _)| *other != service) {
                self.grant_all_hosts(service);
            }
        }
        let batch = u128::from(self.client_requests);
        self.secrets.wrong.extend(wrong.then(|| batch.into()));
        let change = SecretsChange {
            also: services[1..].iter().map(|other| self.services[*other].clone()).collect(),
            set: Some((batch.into(), [format!("KEY{}", self.client_requests % 3)].into())),
            stage,
            ..Default::default()
        };
        self.send_request(services[0], Request::ChangeSecrets(change));
    }

    pub(super) fn unset_secret(&mut self, service: ServiceIndex, stage: bool) {
        let unset = [format!("KEY{}", self.client_requests % 3)].into();
        self.send_request(
            service,
            Request::ChangeSecrets(SecretsChange { unset, stage, ..Default::default() }),
        );
    }

    pub(super) fn grant_secrets(&mut self, service: ServiceIndex, host: HostIndex, revoke: bool) {
        let Some(host) = self.hosts.get(host) else { return };
        let grant =
            SecretsGrant { hosts: [host.name.clone()].into(), future_hosts: revoke, revoke };
        self.send_request(service, Request::GrantSecrets(grant));
    }

    pub(super) fn roll_back_with_secrets(&mut self, service: ServiceIndex) {
        self.send_request(
            service,
            Request::Revert(Revert { with_staged_secrets: true, ..Revert::default() }),
        );
    }

    fn grant_all_hosts(&mut self, service: ServiceIndex) {
        self.send_request(
            service,
            Request::GrantSecrets(SecretsGrant { future_hosts: true, ..Default::default() }),
        );
    }

    /// After the faults, the operator grants all hosts access to the secrets again.
    pub(super) fn restore_grants(&mut self) {
        for service in 0..self.services.len() {
            if self.service_record(service).is_some_and(|record| {
                record.secrets.is_used() && !record.secrets.is_granted_to_all()
            }) {
                self.grant_all_hosts(service);
            }
        }
    }

    /// Takes note of an operator's accepted request.
    pub(super) fn record_secrets(&mut self, applied: &AppliedEntry<'_>) {
        let Mutation::Request { service, request, .. } = applied.mutation else { return };
        match (request, self.service_number(service)) {
            _ if matches!(applied.reply, Reply::Refused(_))
                || applied.before.services == applied.after.services => {}
            (
                Request::ChangeSecrets(SecretsChange {
                    set: Some((batch, _)), also, stage, ..
                }),
                _,
            ) => {
                for name in also.iter().chain([service]) {
                    let before = &applied.before.services[name];
                    if *stage || before.stopped().is_some() || before.last_completed().is_none() {
                        self.secrets
                            .untested
                            .extend(self.service_number(name).map(|it| (it, batch.clone())));
                    }
                }
            }
            (Request::GrantSecrets(grant), Some(number)) if grant.revoke => {
                self.secrets.revoked.extend(grant.hosts.iter().map(|host| (number, host.clone())));
            }
            (Request::GrantSecrets(grant), Some(number)) => {
                let is_granted = |host| grant.future_hosts || grant.hosts.contains(&host);
                self.secrets
                    .revoked
                    .retain(|(other, host)| *other != number || !is_granted(host.clone()));
            }
            _ => (),
        }
    }

    /// A host that is in contact with the leader stores the versions that it is assigned, and
    /// reports them.
    pub(super) fn fetch_secrets(&mut self, host: HostIndex) {
        let name = self.hosts[host].name.clone();
        for number in
            (0..self.services.len()).filter(|_| self.is_recorded_machine(host)).collect::<Vec<_>>()
        {
            let service = self.services[number].clone();
            let host_service = self.fleet.hosts[&name].services.get(&service);
            let Some((host_service, record)) = host_service.zip(self.fleet.services.get(&service))
            else {
                continue;
            };
            let versions =
                if record.secrets.is_granted(&name) { record.secrets.versions() } else { &[] };
            let stored = StoredSecrets {
                versions: versions.iter().map(|version| version.id).collect(),
                ..StoredSecrets::default()
            };
            let is_stored = self.hosts[host].disks[number].secrets.is_superset(&stored.versions);
            if self.hosts[host].disk_full != 0 || host_service.secrets == stored && is_stored {
                continue;
            }
            if !versions.is_empty() && self.secrets.revoked.contains(&(number, name.clone())) {
                return self.record_violation(
                    "P23",
                    format!("h{host} gets secrets after their revocation"),
                );
            }
            for version in versions {
                let values = version.entries.values().map(|entry| entry.batch.clone());
                self.secrets.files.insert((number, version.id), values.collect());
            }
            self.hosts[host].disks[number].secrets.extend(&stored.versions);
            let entries = versions.iter().flat_map(|version| version.entries.values());
            self.hosts[host].disks[number].batches =
                entries.map(|entry| entry.batch.clone()).collect();
            self.submit(
                host,
                Origin::Detached,
                Mutation::Report { host: name.clone(), service, report: Report::Secrets(stored) },
            );
        }
    }

    /// Whether a process that starts now exits because of a wrong secret. This never happens once
    /// the faults have ended.
    pub(super) fn fails_on_secret(&mut self, service: ServiceIndex, release: &Release) -> bool {
        let SecretsState { wrong, untested, files, failed_untested, .. } = &mut self.secrets;
        let file = release
            .secrets
            .and_then(|version| files.get(&(service, version)))
            .filter(|_| !self.settling);
        let wrong: Vec<&BatchId> =
            file.into_iter().flatten().filter(|batch| wrong.contains(batch)).collect();
        if wrong.iter().any(|batch| untested.contains(&(service, (*batch).clone()))) {
            failed_untested.insert((service, release.id.clone()));
        }
        !wrong.is_empty()
    }
}
