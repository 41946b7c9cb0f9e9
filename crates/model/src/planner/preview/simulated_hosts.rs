//! Simulated hosts for previews. Every host that is not silent completes its assignment immediately and successfully.

use std::{collections::BTreeSet, time::Duration};

use super::Sandbox;
use crate::{
    HostId, ServiceName,
    fleet::{Act, HostService, JobEnd, JobReport, MigrationEnd, Overlap, PhaseKind, Purpose, Report},
    secrets::Held,
    system::{End, SystemReport, SystemState},
};

/// Whether the host has a change that will finish without intervention. Stuck and drained hosts do not.
pub(super) fn will_finish(here: &HostService) -> bool {
    let stays_parked = |phase| phase == PhaseKind::Parked && here.parked.is_some();
    here.change.as_ref().is_some_and(|change| change.phase != PhaseKind::Stuck && !stays_parked(change.phase))
}

impl Sandbox<'_> {
    fn apply_reports(&mut self, reports: Vec<(HostId, Report)>) -> bool {
        let mut done = false;
        for (host, report) in reports {
            let reply = self.apply(Act::Report { host, service: self.service.clone(), report });
            done |= reply == crate::fleet::Reply::Done;
        }
        done
    }

    fn responsive_hosts(&self) -> impl Iterator<Item = (&HostId, &HostService)> {
        self.fleet.declaring(self.service).filter(|(host, _)| !self.silent.contains(*host))
    }

    /// Advances the hosts of the push's other services by one step. Returns whether any made progress.
    pub(super) fn step_other_services(&mut self) -> bool {
        let shown = self.service;
        let moved = self.others.clone().into_iter().any(|other| {
            self.service = other;
            self.fetch() || self.migrate() || self.change() || self.retire()
        });
        self.service = shown;
        moved
    }

    /// Records a status report from every host that is not silent.
    pub(super) fn hear(&mut self) {
        for (host, _) in self.fleet.present().filter(|(host, _)| !self.silent.contains(*host)) {
            self.sightings.hear(host, self.now);
        }
        self.sightings.observe(&self.fleet, self.now);
    }

    /// Stages all wanted releases. Returns whether any was missing.
    pub(super) fn fetch(&mut self) -> bool {
        let wanted = self.service().wanted();
        let missing = self.responsive_hosts().flat_map(|(host, here)| {
            let absent = wanted.iter().filter(|release| !here.staged.contains(&release.id));
            absent.map(|release| (host.clone(), Report::Staged { release: release.id.clone() }))
        });
        let secrets = &self.service().secrets;
        let all: BTreeSet<_> = secrets.versions.iter().map(|version| version.id).collect();
        let fetched = self.responsive_hosts().filter_map(|(host, here)| {
            let will_fetch = secrets.is_granted(host)
                && here.secrets.trouble.is_none()
                && !all.is_subset(&here.secrets.versions);
            will_fetch.then(|| {
                (host.clone(), Report::Secrets(Held { versions: all.clone(), ..here.secrets.clone() }))
            })
        });
        let missing: Vec<_> = missing.chain(fetched).collect();
        self.apply_reports(missing)
    }

    /// Ends the running jobs of all services, which may share the database. Returns whether there were any.
    pub(super) fn end_jobs(&mut self) -> bool {
        let mut ended = false;
        for (name, service) in &self.fleet.services.clone() {
            for run in service.jobs.values().filter_map(|job| job.running()) {
                let report = Report::Job(JobReport::Ended {
                    job: run.job.clone(),
                    fence: run.fence,
                    end: JobEnd::Succeeded,
                    duration: Duration::ZERO,
                });
                let act = Act::Report { host: run.host.clone(), service: name.clone(), report };
                ended |= !self.silent.contains(&run.host) && self.apply(act) == crate::fleet::Reply::Done;
            }
        }
        ended
    }

    /// Finishes draining all retiring releases. Returns whether there were any.
    pub(super) fn retire(&mut self) -> bool {
        let draining = self.responsive_hosts().filter(|(_, here)| here.overlap.retiring.is_some());
        let done = draining.map(|(host, here)| {
            (host.clone(), Report::Overlap(Overlap { port: here.overlap.port, ..Overlap::default() }))
        });
        let done: Vec<_> = done.collect();
        self.apply_reports(done)
    }

    /// Completes the task of the migration lock's holder. Returns whether there was one.
    pub(super) fn migrate(&mut self) -> bool {
        let lock = self.service().migration_lock.as_ref().filter(|lock| !self.silent.contains(&lock.host));
        let Some(lock) = lock else { return false };
        let (host, fence) = (lock.host.clone(), lock.fence);
        let end = Report::MigrationEnded { fence, end: MigrationEnd::Succeeded, tail: "".into() };
        self.apply_reports(vec![(host.clone(), Report::MigrationStarted { fence }), (host, end)])
    }

    /// Completes the system changes of the service's hosts. Returns whether there were any.
    fn change_systems(&mut self) -> bool {
        let ended = |host: &HostId| {
            let record = self.fleet.hosts.get(host)?;
            let here = record.system().filter(|here| will_finish(here))?;
            let change = here.change.as_ref()?;
            let goes_back = change.revert || change.phase == PhaseKind::Reverting;
            let (end, current) = if goes_back {
                (End::Reverted, change.from.clone())
            } else {
                (End::Changed, change.to.clone())
            };
            let state = SystemState {
                current,
                drifted: false,
                damaged: false,
                ..here.system_state().cloned().unwrap_or_default()
            };
            let serving = record.services.keys().cloned().collect();
            let report =
                Report::System(Box::new(SystemReport::Ended { fence: change.fence, end, state, serving }));
            Some(Act::Report { host: host.clone(), service: ServiceName::system(), report })
        };
        let acts: Vec<Act> = self.responsive_hosts().filter_map(|(host, _)| ended(host)).collect();
        let any = !acts.is_empty();
        acts.into_iter().for_each(|act| drop(self.apply(act)));
        any
    }

    /// Completes the changes of all slot holders. Returns whether there were any.
    pub(super) fn change(&mut self) -> bool {
        if self.change_systems() {
            return true;
        }
        let quarantine = &self.service().quarantine;
        let mut reports = Vec::new();
        for (host, here) in self.responsive_hosts().filter(|(_, here)| will_finish(here)) {
            let Some(change) = &here.change else { continue };
            let fence = change.fence;
            let may_revert = change.from.as_ref().is_none_or(|from| !quarantine.contains_key(&from.id));
            let report = match change.phase {
                PhaseKind::Granted if change.revert => {
                    Report::Abandoned { fence, reason: "asked to go back before it had begun".into() }
                }
                PhaseKind::Granted if change.purpose == Purpose::Park => {
                    let (from, to) = (PhaseKind::Granted, PhaseKind::Draining);
                    reports.push((host.clone(), Report::Moved { fence, from, to, reason: None }));
                    Report::Parked { fence }
                }
                _ if change.purpose == Purpose::Park => Report::Parked { fence },
                PhaseKind::Aborting => Report::Abandoned { fence, reason: "it had given up".into() },
                PhaseKind::Reverting => Report::Reverted { fence },
                _ if change.revert && may_revert => Report::Reverted { fence },
                _ if change.first_overlap => {
                    // A warm release proves the port, so that later hosts can change together.
                    let warm = Overlap { warm: true, ..here.overlap.clone() };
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
