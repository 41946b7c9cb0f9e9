//! A fleet in the model, with the real planner, hosts that answer at once, and a given clock.

use std::time::Duration;

use model::{
    HostId, JobName, Revision, ServiceName, Timestamp,
    fleet::{
        Availability, Cause, Command, Declaration, Enrolment, Failure, Fleet, JobEnd, JobReport,
        MigrationEnd, Mutation, Operator, PhaseKind, Reply, Report, Request, SUPPORTED_LEVEL,
        ServiceAssignment,
    },
    planner::{Sightings, plan},
    secrets::StoredSecrets,
    time::WallTime,
};

const HOSTS: [&str; 2] = ["h1", "h2"];
pub(crate) const SERVICES: [&str; 2] = ["web", "worker"];
const ROUND: Duration = Duration::from_secs(1);
const MAX_ROUNDS: usize = 1000;

pub(crate) fn name(service: &str) -> ServiceName {
    service.parse().unwrap()
}

/// How the next push goes wrong.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    Crash,
    Migration,
}

pub(crate) struct World {
    pub(crate) fleet: Fleet,
    pub(crate) wall: WallTime,
    /// The leader's clock. It stands still between two requests, so that no host seems silent.
    now: Timestamp,
    sightings: Sightings,
    pub(crate) fault: Option<Fault>,
}

impl World {
    pub(crate) fn new(wall: WallTime) -> Self {
        let now = Timestamp(0);
        let sightings = Sightings::new(Duration::from_secs(10), now);
        let mut world = Self { fleet: Fleet::default(), wall, now, sightings, fault: None };
        for (index, host) in HOSTS.iter().enumerate() {
            let declaration = |port| Declaration {
                port,
                probe: None,
                balancer: None,
                channel: None,
                notifies: false,
                beside_fallback: false,
                declines_jobs: false,
                backs_up: false,
            };
            world.apply(Mutation::Enrol(Enrolment {
                host: host.parse().unwrap(),
                state: format!("state of {host}"),
                address: format!("127.0.0.{}:7420", index + 1).parse().unwrap(),
                zone: None,
                declares: SERVICES
                    .map(name)
                    .into_iter()
                    .zip([8080, 8081].map(declaration))
                    .collect(),
                level: SUPPORTED_LEVEL,
                former_states: Vec::new(),
                ledger_incarnation: None,
                migrated: Default::default(),
                migrated_before: Default::default(),
                holdings: Default::default(),
                kept_data: Default::default(),
                system: None,
            }));
        }
        world.settle();
        world
    }

    fn apply(&mut self, mutation: Mutation) -> Reply {
        let revision = Revision(self.fleet.revision.0 + 1);
        let command =
            Command { proposer: "test".into(), sequence: revision.0, at: self.wall, mutation };
        self.fleet.apply(revision, &command)
    }

    /// Makes a request that must be accepted, and does not wait for its effect.
    #[track_caller]
    pub(crate) fn begin(&mut self, service: &str, by: Operator, request: Request) {
        let reply = self.apply(Mutation::Request { service: name(service), by, request });
        assert!(!matches!(reply, Reply::Refused(_)), "{reply:?}");
    }

    #[track_caller]
    pub(crate) fn submit(&mut self, service: &str, by: Operator, request: Request) {
        self.begin(service, by, request);
        self.settle();
        self.fault = None;
    }

    pub(crate) fn run_job(&mut self, service: &str, job: &JobName, end: JobEnd) {
        let request = Request::RunJob { job: job.clone(), host: HOSTS[0].parse().ok() };
        self.begin(service, Operator::new("cron", ""), request);
        let run = self.fleet.services[&name(service)].jobs()[job].lock.clone().unwrap();
        let fence = run.fence;
        let duration = Duration::from_secs(12);
        for report in [
            JobReport::Start { job: job.clone(), fence },
            JobReport::Ended { job: job.clone(), fence, end, duration, left_processes: false },
        ] {
            self.report(&run.host, name(service), Report::Job(report));
        }
    }

    fn report(&mut self, host: &HostId, service: ServiceName, report: Report) {
        self.apply(Mutation::Report { host: host.clone(), service, report });
    }

    pub(crate) fn settle(&mut self) {
        for _ in 0..MAX_ROUNDS {
            let revision = self.fleet.revision;
            self.round();
            let is_idle = self.fleet.services.values().all(|service| service.active().is_none());
            if is_idle && self.fleet.revision == revision {
                return;
            }
        }
        panic!(
            "the fleet did not settle: {:#?}",
            plan(&self.fleet, &self.sightings, self.now).holds
        );
    }

    /// Lets each host and the leader take one step.
    pub(crate) fn round(&mut self) {
        self.now = self.now + ROUND;
        self.wall.0 += api::millis(ROUND);
        for host in HOSTS.map(|host| host.parse::<HostId>().unwrap()) {
            self.sightings.record_report(&host, self.now);
            let assignment = self.fleet.assignment(&host);
            for (service, assigned) in assignment.secrets {
                let versions = assigned.versions.iter().map(|version| version.id).collect();
                let stored = StoredSecrets { versions, ..StoredSecrets::default() };
                if assigned.is_granted && stored != assigned.stored {
                    self.report(&host, service, Report::Secrets(stored));
                }
            }
            for (service, assigned) in assignment.services {
                if let Some(report) = self.next_report(&assigned) {
                    self.report(&host, service, report);
                }
            }
        }
        self.sightings.observe(&self.fleet, self.now);
        for mutation in plan(&self.fleet, &self.sightings, self.now).mutations {
            self.apply(mutation);
        }
    }

    fn next_report(&mut self, assigned: &ServiceAssignment) -> Option<Report> {
        if let Some(release) = assigned.stage.iter().find(|it| !assigned.staged.contains(&it.id)) {
            return Some(Report::Staged { release: release.id.clone() });
        }
        if let Some(grant) = &assigned.migrate {
            let (end, tail) = if self.fault == Some(Fault::Migration) {
                let reason = "exited with code 1".into();
                (MigrationEnd::Failed { reason }, "column total already exists\n")
            } else {
                (MigrationEnd::Succeeded, "")
            };
            return Some(Report::MigrationEnded { fence: grant.fence, end, tail: tail.into() });
        }
        let Some(grant) = &assigned.change else {
            return (assigned.availability == Availability::Unknown).then(|| {
                Report::Availability {
                    availability: Availability::In,
                    cause: Cause::Infrastructure,
                    reason: String::new(),
                    tail: "".into(),
                    release: None,
                }
            });
        };

        let fence = grant.fence;
        Some(match grant.phase {
            from @ PhaseKind::Granted => {
                Report::PhaseChanged { fence, from, to: PhaseKind::Draining, reason: None }
            }
            PhaseKind::Parked if grant.park => return None,
            PhaseKind::Reverting => Report::Reverted { fence },
            _ if grant.park => Report::Parked { fence },
            _ if self.fault.take_if(|fault| *fault == Fault::Crash).is_some() => Report::Failed {
                fence,
                failure: Failure {
                    phase: PhaseKind::Probing,
                    cause: Cause::Release,
                    reason: "exited with code 1".into(),
                    tail: "KeyError: 'PORT'\n".into(),
                },
            },
            _ => Report::Changed { fence },
        })
    }
}
