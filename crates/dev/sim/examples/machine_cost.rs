//! Measures the CPU time of one plan and one log entry in a large fleet:
//! `cargo run --profile sim -p sim --example machine_cost`.

use std::{fs, sync::Arc, time::Duration};

use model::{
    Fence, HostId, Policy, Release, Revision, ServiceName, Timestamp,
    fleet::{
        Availability, Cause, Command, Declaration, Enrolment, Fleet, Mutation, PhaseKind, Report,
        Request, RolloutPhase, SUPPORTED_LEVEL,
    },
    planner::{Sightings, plan},
    time::WallTime,
};

const STEPS: [(PhaseKind, PhaseKind); 6] = [
    (PhaseKind::Granted, PhaseKind::Draining),
    (PhaseKind::Draining, PhaseKind::Stopping),
    (PhaseKind::Stopping, PhaseKind::Starting),
    (PhaseKind::Starting, PhaseKind::Probing),
    (PhaseKind::Probing, PhaseKind::Joining),
    (PhaseKind::Joining, PhaseKind::Soaking),
];
/// Each measurement takes at least this much CPU time.
const MIN_CPU_TIME: Duration = Duration::from_millis(300);
const MIN_RUNS: u32 = 8;

/// A fleet in which every host declares every service, and the leader's sightings.
struct Fixture {
    fleet: Arc<Fleet>,
    sightings: Sightings,
    services: Vec<ServiceName>,
    now: Timestamp,
    entries: u64,
}

impl Fixture {
    /// All hosts in service with the first release of every service.
    fn steady(hosts: u32, services: u32) -> Self {
        let services: Vec<ServiceName> =
            (0..services).map(|n| format!("svc-{n:02}").parse().unwrap()).collect();
        let now = Timestamp(1_000_000);
        let sightings = Sightings::new(Duration::from_secs(10), now);
        let mut fixture = Self { fleet: Arc::default(), sightings, services, now, entries: 0 };
        for number in 0..hosts {
            fixture.enrol(&format!("i-0123456789abcd{number:04}").parse().unwrap());
        }
        for service in fixture.services.clone() {
            fixture.push(&service, "r1");
            while fixture.advance_to_soak(&service) {
                fixture.finish_changes(&service);
            }
            let last = fixture.fleet.services[&service].rollouts().values().next_back().unwrap();
            assert!(matches!(last.phase, RolloutPhase::Ended { .. }), "{:?}", last.phase);
        }
        fixture
    }

    fn enrol(&mut self, host: &HostId) {
        let declaration = Declaration {
            port: 80,
            probe: None,
            balancer: Some("lb".into()),
            channel: None,
            notifies: false,
            beside_fallback: false,
            declines_jobs: false,
            backs_up: false,
        };
        let declares =
            self.services.iter().map(|service| (service.clone(), declaration.clone())).collect();
        self.apply(Mutation::Enrol(Enrolment {
            host: host.clone(),
            state: format!("state of {host}"),
            address: "127.0.0.1:1".parse().unwrap(),
            zone: None,
            declares,
            level: SUPPORTED_LEVEL,
            former_states: Vec::new(),
            ledger_incarnation: None,
            migrated: Default::default(),
            migrated_before: Default::default(),
            holdings: Default::default(),
            kept_data: Default::default(),
            system: None,
        }));
        self.sightings.record_report(host, self.now);
    }

    fn apply(&mut self, mutation: Mutation) {
        self.entries += 1;
        let command =
            Command { proposer: "bench".into(), sequence: self.entries, at: WallTime(0), mutation };
        let revision = Revision(self.fleet.revision.0 + 1);
        Arc::make_mut(&mut self.fleet).apply(revision, &command);
    }

    fn report(&mut self, host: &HostId, service: &ServiceName, report: Report) {
        self.apply(Mutation::Report { host: host.clone(), service: service.clone(), report });
    }

    fn plan(&mut self) -> usize {
        self.sightings.observe(&self.fleet, self.now);
        let plan = plan(&self.fleet, &self.sightings, self.now);
        let count = plan.mutations.len();
        plan.mutations.into_iter().for_each(|mutation| self.apply(mutation));
        count
    }

    /// Pushes a release and stages it on every host.
    fn push(&mut self, service: &ServiceName, name: &str) {
        let slots = u32::try_from(self.fleet.hosts.len() / 10).unwrap().max(1);
        let policy = Policy {
            max_unavailable: slots.try_into().unwrap(),
            wave_soak: Duration::ZERO,
            ..Policy::default()
        };
        let release = Release {
            id: name.parse().unwrap(),
            source: format!("/store/{name}"),
            migrates: false,
            schema: None,
            definition: None,
            secrets: None,
        };
        let request = Request::Push {
            release: release.clone(),
            policy: Some(policy),
            provenance: Default::default(),
            options: Default::default(),
        };
        self.apply(Mutation::Request { service: service.clone(), by: Default::default(), request });
        for host in self.fleet.hosts.keys().cloned().collect::<Vec<_>>() {
            self.report(&host, service, Report::Staged { release: release.id.clone() });
        }
    }

    fn changing_hosts(&self, service: &ServiceName) -> Vec<(HostId, Fence)> {
        let hosts = self.fleet.hosts_declaring(service);
        hosts
            .filter_map(|(host, host_service)| {
                Some((host.clone(), host_service.change.as_ref()?.fence))
            })
            .collect()
    }

    /// Plans until nothing more is granted, and advances each granted host to its soak. Returns
    /// whether any host had a grant.
    fn advance_to_soak(&mut self, service: &ServiceName) -> bool {
        while self.plan() > 0 {}
        let changing_hosts = self.changing_hosts(service);
        for (from, to) in STEPS {
            for (host, fence) in &changing_hosts {
                self.report(
                    host,
                    service,
                    Report::PhaseChanged { fence: *fence, from, to, reason: None },
                );
            }
        }
        !changing_hosts.is_empty()
    }

    fn finish_changes(&mut self, service: &ServiceName) {
        for (host, fence) in self.changing_hosts(service) {
            self.report(&host, service, Report::Changed { fence });
        }
    }

    /// Starts a second rollout, and stops when the canary is done and a tenth of the hosts are
    /// soaking.
    fn start_rollouts(&mut self, services: &[ServiceName]) {
        for service in services {
            self.push(service, "r2");
            self.advance_to_soak(service);
            self.finish_changes(service);
            self.advance_to_soak(service);
        }
    }

    /// The time of a plan, including the leader's work before and after it.
    fn plan_time(&mut self) -> Duration {
        mean(|| {
            self.sightings.observe(&self.fleet, self.now);
            let planned = plan(&self.fleet, &self.sightings, self.now);
            self.sightings.time_holds(&planned.holds, self.now);
        })
    }

    /// The time to apply an entry while a reader holds the previous state, which forces a copy.
    fn apply_time(&mut self) -> Duration {
        let hosts: Vec<HostId> = self.fleet.hosts.keys().cloned().collect();
        let service = self.services[0].clone();
        let mut iteration = 0;
        mean(|| {
            let host = &hosts[iteration / 2 % hosts.len()];
            let availability = [Availability::Out, Availability::In][iteration % 2];
            iteration += 1;
            let cause = Cause::Infrastructure;
            let reason = "unplugged".into();
            let report = Report::Availability {
                availability,
                cause,
                reason,
                tail: "".into(),
                release: None,
            };
            let reader = self.fleet.clone();
            self.report(host, &service, report);
            drop(reader);
        })
    }
}

/// The mean CPU time of a call, independent of other load.
fn mean(mut run: impl FnMut()) -> Duration {
    run();
    let began = cpu_time();
    let mut runs = 0;
    let mut batch_size = MIN_RUNS;
    loop {
        (0..batch_size).for_each(|_| run());
        runs += batch_size;
        let spent = cpu_time().saturating_sub(began);
        if spent >= MIN_CPU_TIME {
            return spent / runs;
        }
        batch_size = runs;
    }
}

/// This thread's CPU time.
fn cpu_time() -> Duration {
    let counts = fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    Duration::from_nanos(counts.split(' ').next().unwrap().parse().unwrap())
}

fn ms(time: Duration) -> String {
    format!("{:.3}", time.as_secs_f64() * 1e3)
}

fn main() {
    println!(
        "| hosts | services | plan, idle | plan, one rollout | plan, all rollouts | one entry | state |"
    );
    println!("|---|---|---|---|---|---|---|");
    for (hosts, services) in
        [10, 100, 1000].into_iter().flat_map(|hosts| [1, 10, 50].map(|n| (hosts, n)))
    {
        let mut fixture = Fixture::steady(hosts, services);
        let idle = fixture.plan_time();
        let entry = fixture.apply_time();
        let state = serde_json::to_vec(&*fixture.fleet).unwrap().len();
        let all = fixture.services.clone();
        fixture.start_rollouts(&all[..1]);
        let one_rollout = fixture.plan_time();
        fixture.start_rollouts(&all[1..]);
        let [idle, one_rollout, all_rollouts, entry] =
            [idle, one_rollout, fixture.plan_time(), entry].map(ms);
        let state = state as f64 / 1e6;
        println!(
            "| {hosts} | {services} | {idle} ms | {one_rollout} ms | {all_rollouts} ms | {entry} ms | {state:.2} MB |"
        );
    }
}
