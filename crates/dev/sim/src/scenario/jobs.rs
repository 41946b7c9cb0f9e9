//! `--cron`: adds scheduled jobs to the releases, and the events that concern them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use model::definition::{Definition, JobDefinition, Schedule};

use super::{Item, Millis, Scenario, definitions};
use crate::{HostIndex, Rng, ServiceIndex};

const JOBS: [&str; 2] = ["invoices", "cleanup"];
/// Job periods in milliseconds. Most are below cron's minimum of a minute, so that more runs
/// coincide with a fault.
const PERIODS: [u64; 4] = [7_000, 10_000, 20_000, 60_000];
/// Wall clock errors in milliseconds, both within the tolerated skew and far beyond it.
const CLOCK_ERRORS: [i64; 7] = [0, 5_000, -5_000, 50_000, -50_000, 36_000_000, -36_000_000];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JobEvent {
    /// `run --job`.
    Run { service: ServiceIndex, job: &'static str },
    /// An operator breaks the locks of a service's jobs, without checking their hosts.
    BreakLocks { service: ServiceIndex },
    /// A host's wall clock is set wrong by `error` milliseconds. `None` affects all hosts.
    SetClock { host: Option<HostIndex>, error: i64 },
    /// An agent restarts with the service's `jobs` setting toggled.
    ToggleOptOut { service: ServiceIndex, host: HostIndex },
    /// `cluster recover`, from a replica that lacks the latest log entries about jobs.
    Recover,
}

impl Scenario {
    pub(crate) fn with_jobs(mut self) -> Self {
        let mut rng = Rng::new(self.seed, 701);
        self.has_jobs = true;
        self.define_jobs(&mut rng);
        let end = self.end_time().max(60_000);
        for _ in 0..rng.between(2, 10) {
            let service = rng.index(self.services.len());
            let host = rng.index(self.hosts);
            let item = match rng.below(12) {
                0 | 1 => Item::Job(JobEvent::Run { service, job: JOBS[rng.index(JOBS.len())] }),
                2 => Item::Job(JobEvent::BreakLocks { service }),
                3..=5 => {
                    let host = (!rng.one_in(4)).then_some(host);
                    Item::Job(JobEvent::SetClock { host, error: *rng.pick(&CLOCK_ERRORS) })
                }
                6 | 7 => Item::Job(JobEvent::ToggleOptOut { service, host }),
                8 | 9 => Item::LeaderChange { unaware: Millis(3000) },
                _ => Item::PowerLost { host, down: Millis(*rng.pick(&[500, 45_000])) },
            };
            self.items.push((rng.between(5_000, end), item));
        }
        if rng.one_in(4) {
            self.items.push((rng.between(20_000, end + 60_000), Item::Job(JobEvent::Recover)));
        }
        self.items.sort_by_key(|(at, _)| *at);
        self
    }

    /// A release may drop a job, change its schedule, or move it to another service.
    fn define_jobs(&mut self, rng: &mut Rng) {
        let names: Vec<&str> = self.services.iter().map(|service| service.name).collect();
        let mut jobs = JOBS.map(|job| draw_job(rng, job, &names));
        let mut by_release = BTreeMap::new();
        for release in self.services.iter_mut().flat_map(|service| &mut service.releases) {
            let definition = by_release.entry(release.id).or_insert_with(|| {
                for job in &mut jobs {
                    if rng.one_in(3) {
                        *job = draw_job(rng, job.name.as_str(), &names);
                    }
                }
                let jobs = jobs.iter().filter(|_| !rng.one_in(6)).cloned().collect();
                Arc::new(Definition {
                    jobs,
                    ..Arc::unwrap_or_clone(definitions::draw(rng, &names))
                })
            });
            release.definition = Some(definition.clone());
        }
    }
}

fn draw_job(rng: &mut Rng, name: &str, services: &[&str]) -> JobDefinition {
    JobDefinition {
        name: name.parse().expect("the name should be valid"),
        line: 1,
        service: rng.pick(services).parse().expect("the name should be valid"),
        command: vec![name.to_owned()],
        // The simulated calendar reads a period in place of a cron expression.
        schedule: Schedule { cron: rng.pick(&PERIODS).to_string(), zone: "UTC".into() },
        timeout: Duration::from_secs(60),
    }
}
