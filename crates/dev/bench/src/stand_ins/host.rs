//! A stand-in host. It sends an agent's reports, but has no disk or process, and never votes.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use anyhow::{Result, bail, ensure};
use model::{
    Fence, ReleaseId, Revision, ServiceName,
    fleet::{
        Availability, Cause, Declaration, Enrolment, Mutation, PhaseKind, Reply, Report,
        SUPPORTED_LEVEL,
    },
    host::{Health, Instance, Sighting},
};
use serde::Deserialize;
use tokio::{sync::watch, time::sleep};

use super::link::{Cluster, Link};

const PHASES: [PhaseKind; 7] = [
    PhaseKind::Granted,
    PhaseKind::Draining,
    PhaseKind::Stopping,
    PhaseKind::Starting,
    PhaseKind::Probing,
    PhaseKind::Joining,
    PhaseKind::Soaking,
];

/// The settings and counters of all stand-ins.
pub(super) struct Shared {
    pub(super) cluster: Cluster,
    pub(super) services: Vec<ServiceName>,
    pub(super) status_interval: Duration,
    /// The mean length of a phase.
    pub(super) phase_ms: AtomicU64,
    pub(super) stages: AtomicBool,
    pub(super) counters: Counters,
}

#[derive(Default)]
pub(super) struct Counters {
    pub(super) joined: AtomicUsize,
    pub(super) reports: AtomicUsize,
    pub(super) slowest_report_ms: AtomicU64,
    /// How often a running host found its first service marked as silent.
    pub(super) wrongly_silent: AtomicUsize,
}

/// The part of an assignment that a stand-in needs. Decoding the rest would take the voters' cores.
#[derive(Default, Deserialize)]
struct Assignment {
    revision: Revision,
    services: Arc<BTreeMap<ServiceName, Service>>,
}

#[derive(Deserialize)]
struct Service {
    stage: Vec<Release>,
    staged: Vec<ReleaseId>,
    current: Option<Release>,
    change: Option<Grant>,
    availability: Availability,
}

#[derive(Deserialize)]
struct Release {
    id: ReleaseId,
}

#[derive(Deserialize)]
struct Grant {
    fence: Fence,
    phase: PhaseKind,
}

struct Host {
    link: Link,
    shared: Arc<Shared>,
    assignment: watch::Sender<Arc<Assignment>>,
    is_large_fleet: AtomicBool,
}

/// Runs a host until the future is dropped. It begins with the release `running`, which saves the
/// time of a first rollout.
pub(super) async fn run(
    number: usize,
    shared: Arc<Shared>,
    running: Option<model::Release>,
) -> Result<()> {
    let link = Link::new(number, shared.cluster.clone())?;
    let host =
        Host { link, shared, assignment: watch::Sender::default(), is_large_fleet: false.into() };
    host.enrol().await?;
    let work = async {
        let mut reported = Revision(0);
        for name in host.shared.services.iter().filter(|_| running.is_some()) {
            host.report(name, Report::CurrentRelease { release: running.clone() }).await?;
            reported = host.report(name, availability(Availability::In)).await?.0;
        }
        host.shared.counters.joined.fetch_add(1, Relaxed);
        host.work(reported).await
    };
    tokio::select! {
        result = work => result,
        () = host.stay_connected() => Ok(()),
    }
}

impl Host {
    async fn enrol(&self) -> Result<()> {
        let declaration = Declaration {
            port: 8000,
            probe: None,
            balancer: None,
            channel: None,
            notifies: false,
            beside_fallback: false,
            declines_jobs: false,
            backs_up: false,
        };
        let services = self.shared.services.iter();
        let enrolment = Enrolment {
            host: self.link.host.clone(),
            state: "0".repeat(32),
            // A closed port at an address that this fleet has reserved.
            address: SocketAddr::new(self.shared.cluster.voters[0].ip(), demo::fleet::PROXY_PORT),
            zone: None,
            declares: services.map(|name| (name.clone(), declaration.clone())).collect(),
            level: SUPPORTED_LEVEL,
            former_states: Vec::new(),
            ledger_incarnation: None,
            migrated: BTreeMap::new(),
            migrated_before: BTreeMap::new(),
            holdings: BTreeMap::new(),
            kept_data: BTreeMap::new(),
            system: None,
        };
        if let (_, Reply::Refused(refusal)) = self.link.propose(Mutation::Enrol(enrolment)).await? {
            bail!("enrol {}: {refusal}", self.link.host);
        }
        Ok(())
    }

    async fn stay_connected(&self) {
        for attempt in 1.. {
            tokio::select! {
                _ = self.read_assignments() => (),
                _ = self.send_statuses() => (),
            }
            self.link.switch_member();
            if attempt % self.shared.cluster.voters.len() == 0 {
                self.link.back_off().await;
            }
        }
    }

    async fn read_assignments(&self) -> Result<()> {
        let mut stream = self.link.follow().await?;
        while let Some(response) = stream.message().await? {
            self.is_large_fleet.store(response.is_large, Relaxed);
            let assignment = match response.unchanged_at.map(Revision) {
                Some(revision) => {
                    Assignment { revision, services: self.assignment.borrow().services.clone() }
                }
                None => serde_json::from_slice(&response.assignment)?,
            };
            self.assignment.send_replace(assignment.into());
        }
        Ok(())
    }

    async fn send_statuses(&self) -> Result<()> {
        let mut pause = self.link.jitter(self.shared.status_interval);
        loop {
            let assignment = self.assignment.borrow().clone();
            let services = assignment.services.iter();
            let sightings: BTreeMap<_, _> =
                services.map(|(name, it)| (name, it.sighting(assignment.revision))).collect();
            let is_relayed = self.link.send_status(serde_json::to_vec(&sightings)?).await?;
            ensure!(is_relayed || !self.is_large_fleet.load(Relaxed), "this member leads");

            sleep(pause).await;
            pause = self.shared.status_interval;
        }
    }

    /// Acts on each assignment that includes this host's last report.
    async fn work(&self, mut reported: Revision) -> Result<()> {
        let mut assignments = self.assignment.subscribe();
        assignments.mark_changed();
        loop {
            assignments.changed().await?;
            let assignment = assignments.wait_for(|it| it.revision >= reported).await?.clone();
            for (name, service) in assignment.services.iter() {
                for report in self.reports_for(name, service) {
                    let (revision, reply) = self.report(name, report).await?;
                    reported = revision;
                    if matches!(reply, Reply::Refused(_)) {
                        break;
                    }
                }
            }
        }
    }

    fn reports_for(&self, name: &ServiceName, service: &Service) -> Vec<Report> {
        let mut reports = Vec::new();
        for Release { id } in &service.stage {
            if self.shared.stages.load(Relaxed) && !service.staged.contains(id) {
                reports.push(Report::Staged { release: id.clone() });
            }
        }

        if let Some(Grant { fence, phase }) = service.change {
            for step in PHASES.windows(2).skip_while(|step| step[0] != phase) {
                let (from, to) = (step[0], step[1]);
                reports.push(Report::PhaseChanged { fence, from, to, reason: None });
            }
            reports.push(Report::Changed { fence });
        } else if service.availability == Availability::Unknown {
            let serves = service.current.is_some();
            if serves && *name == self.shared.services[0] {
                self.shared.counters.wrongly_silent.fetch_add(1, Relaxed);
            }
            reports.push(availability(if serves { Availability::In } else { Availability::Out }));
        }
        reports
    }

    async fn report(&self, name: &ServiceName, report: Report) -> Result<(Revision, Reply)> {
        let Shared { phase_ms, counters, .. } = &*self.shared;
        sleep(self.link.jitter(Duration::from_millis(phase_ms.load(Relaxed)))).await;

        let host = self.link.host.clone();
        let began = Instant::now();
        let answer =
            self.link.propose(Mutation::Report { host, service: name.clone(), report }).await?;

        counters.slowest_report_ms.fetch_max(began.elapsed().as_millis() as u64, Relaxed);
        counters.reports.fetch_add(1, Relaxed);
        Ok(answer)
    }
}

fn availability(availability: Availability) -> Report {
    Report::Availability {
        availability,
        cause: Cause::Infrastructure,
        reason: String::new(),
        tail: "".into(),
        release: None,
    }
}

impl Service {
    fn sighting(&self, revision: Revision) -> Sighting {
        let pid = Some(1000);
        Sighting {
            revision: Some(revision),
            phase: self.change.as_ref().map_or(PhaseKind::Steady, |grant| grant.phase),
            fence: self.change.as_ref().map(|grant| grant.fence),
            release: self.current.as_ref().map(|release| release.id.clone()),
            since: Duration::ZERO,
            availability: self.availability,
            problem: None,
            obstacle: None,
            obstacle_beside: None,
            waits_for: None,
            pid,
            restarts: 0,
            health: Health {
                instances: vec![Instance { pid, restarts: 0, ended: None }],
                serving: Some(1),
                memory_bytes: Some(100_000_000),
                ..Health::default()
            },
            staged: self.staged.iter().cloned().collect(),
            staging: None,
            staging_progress: None,
            unanswered: 0,
        }
    }
}
