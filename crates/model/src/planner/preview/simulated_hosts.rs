//! Simulated hosts for previews. Every host that is not silent completes its assignment immediately
//! and successfully.

use std::{collections::BTreeSet, time::Duration};

use super::Sandbox;
use crate::{
    HostId, ServiceName,
    fleet::{
        HostService, JobEnd, JobReport, MigrationEnd, Mutation, Overlap, PhaseKind, Purpose, Report,
    },
    secrets::StoredSecrets,
    system::{End, SystemReport, SystemState},
};

/// Whether the host has a change that will finish without intervention. Stuck and drained hosts do
/// not.
pub(super) fn will_finish(host_service: &HostService) -> bool {
    let stays_parked = |phase| phase == PhaseKind::Parked && host_service.parked.is_some();
    host_service
        .change
        .as_ref()
        .is_some_and(|change| change.phase != PhaseKind::Stuck && !stays_parked(change.phase))
}

impl Sandbox<'_> {
    fn apply_reports(&mut self, reports: Vec<(HostId, Report)>) -> bool {
        let mut done = false;
        for (host, report) in reports {
            let reply =
                self.apply(Mutation::Report { host, service: self.service.clone(), report });
            done |= reply == crate::fleet::Reply::Done;
        }
        done
    }

    fn responsive_hosts(&self) -> impl Iterator<Item = (&HostId, &HostService)> {
        self.fleet.hosts_declaring(self.service).filter(|(host, _)| !self.silent.contains(*host))
    }

    /// Records a status report from every host that is not silent.
    pub(super) fn record_reports(&mut self) {
        for (host, _) in self.fleet.present().filter(|(host, _)| !self.silent.contains(*host)) {
            self.sightings.record_report(host, self.now);
        }
        self.sightings.observe(&self.fleet, self.now);
    }

    /// Stages all wanted releases. Returns whether any was missing.
    pub(super) fn fetch(&mut self) -> bool {
        let wanted = self.service().wanted_releases();
        let missing = self.responsive_hosts().flat_map(|(host, host_service)| {
            let absent = wanted.iter().filter(|release| !host_service.staged.contains(&release.id));
            absent.map(|release| (host.clone(), Report::Staged { release: release.id.clone() }))
        });
        let secrets = &self.service().secrets;
        let all: BTreeSet<_> = secrets.versions().iter().map(|version| version.id).collect();
        let fetched = self.responsive_hosts().filter_map(|(host, host_service)| {
            let will_fetch = secrets.is_granted(host)
                && host_service.secrets.fetch_error.is_none()
                && !all.is_subset(&host_service.secrets.versions);
            will_fetch.then(|| {
                (
                    host.clone(),
                    Report::Secrets(StoredSecrets {
                        versions: all.clone(),
                        ..host_service.secrets.clone()
                    }),
                )
            })
        });
        let missing: Vec<_> = missing.chain(fetched).collect();
        self.apply_reports(missing)
    }

    /// Ends the running jobs of all services, which may share the database. Returns whether there
    /// were any.
    pub(super) fn end_jobs(&mut self) -> bool {
        let mut ended = false;
        for (name, service) in &self.fleet.services.clone() {
            for run in service.jobs().values().filter_map(|job| job.running()) {
                let report = Report::Job(JobReport::Ended {
                    job: run.job.clone(),
                    fence: run.fence,
                    end: JobEnd::Succeeded,
                    left_processes: false,
                    duration: Duration::ZERO,
                });
                let mutation =
                    Mutation::Report { host: run.host.clone(), service: name.clone(), report };
                ended |= !self.silent.contains(&run.host)
                    && self.apply(mutation) == crate::fleet::Reply::Done;
            }
        }
        ended
    }

    /// Finishes draining all retiring releases. Returns whether there were any.
    pub(super) fn retire(&mut self) -> bool {
        let draining = self
            .responsive_hosts()
            .filter(|(_, host_service)| host_service.overlap.retiring.is_some());
        let done = draining.map(|(host, host_service)| {
            (
                host.clone(),
                Report::Overlap(Overlap { port: host_service.overlap.port, ..Overlap::default() }),
            )
        });
        let done: Vec<_> = done.collect();
        self.apply_reports(done)
    }

    /// Completes the task of the migration lock's holder. Returns whether there was one.
    pub(super) fn migrate(&mut self) -> bool {
        let lock = self.service().migration_lock().filter(|lock| !self.silent.contains(&lock.host));
        let Some(lock) = lock else { return false };
        let host = lock.host.clone();
        let fence = lock.fence;
        let end = Report::MigrationEnded { fence, end: MigrationEnd::Succeeded, tail: "".into() };
        self.apply_reports(vec![(host.clone(), Report::MigrationStarted { fence }), (host, end)])
    }

    /// Completes the system changes of the service's hosts. Returns whether there were any.
    fn change_systems(&mut self) -> bool {
        let ended = |host: &HostId| {
            let record = self.fleet.hosts.get(host)?;
            let host_service = record.system().filter(|host_service| will_finish(host_service))?;
            let change = host_service.change.as_ref()?;
            let reverts = change.revert || change.phase == PhaseKind::Reverting;
            let (end, current) = if reverts {
                (End::Reverted, change.from.clone())
            } else {
                (End::Changed, change.to.clone())
            };
            let state = SystemState {
                current,
                drifted: false,
                damaged: false,
                ..host_service.system_state().cloned().unwrap_or_default()
            };
            let serving = record.services.keys().cloned().collect();
            let report = Report::System(Box::new(SystemReport::Ended {
                fence: change.fence,
                end,
                state,
                serving,
            }));
            Some(Mutation::Report { host: host.clone(), service: ServiceName::system(), report })
        };
        let mutations: Vec<Mutation> =
            self.responsive_hosts().filter_map(|(host, _)| ended(host)).collect();
        let any = !mutations.is_empty();
        mutations.into_iter().for_each(|mutation| drop(self.apply(mutation)));
        any
    }

    /// Completes the changes of all slot holders. Returns whether there were any.
    pub(super) fn change(&mut self) -> bool {
        if self.change_systems() {
            return true;
        }
        let quarantine = self.service().quarantine();
        let mut reports = Vec::new();
        for (host, host_service) in
            self.responsive_hosts().filter(|(_, host_service)| will_finish(host_service))
        {
            let Some(change) = &host_service.change else { continue };
            let fence = change.fence;
            let may_revert =
                change.from.as_ref().is_none_or(|from| !quarantine.contains_key(&from.id));
            let report = match change.phase {
                PhaseKind::Granted if change.revert => Report::Abandoned {
                    fence,
                    reason: "asked to go back before it had begun".into(),
                },
                PhaseKind::Granted if change.purpose == Purpose::Park => {
                    let from = PhaseKind::Granted;
                    let to = PhaseKind::Draining;
                    reports.push((
                        host.clone(),
                        Report::PhaseChanged { fence, from, to, reason: None },
                    ));
                    Report::Parked { fence }
                }
                _ if change.purpose == Purpose::Park => Report::Parked { fence },
                PhaseKind::Aborting => {
                    Report::Abandoned { fence, reason: "it had given up".into() }
                }
                PhaseKind::Reverting => Report::Reverted { fence },
                _ if change.revert && may_revert => Report::Reverted { fence },
                _ if change.first_overlap => {
                    // Report that the old release kept running beside the new one. This marks the
                    // second port as working, so that later hosts can change
                    // together.
                    let warm = Overlap { warm: true, ..host_service.overlap.clone() };
                    reports.push((host.clone(), Report::Overlap(warm)));
                    Report::Changed { fence }
                }
                _ => Report::Changed { fence },
            };
            reports.push((host.clone(), report));
        }
        self.apply_reports(reports)
    }
}
