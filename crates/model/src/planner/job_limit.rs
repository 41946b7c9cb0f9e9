//! Limits how many scheduled jobs a host runs at once.

use std::collections::BTreeMap;

use super::jobs::JobPlan;
use crate::fleet::{Fleet, JobStep, JobWait, Mutation};

/// Below the host's own limit, where a start would fail, so that operators can still run commands.
/// It also bounds the host's assignment, which has a copy of the release for each run.
const MAX_JOBS_AT_ONCE: usize = 48;

/// Removes the grants for which a host has no room. They stay due. The jobs that ran least recently
/// go first, so that none starves.
pub(super) fn defer_excess_grants(fleet: &Fleet, plan: &mut JobPlan) {
    let mut load = BTreeMap::new();
    let records = fleet.services.values().flat_map(|service| service.jobs().values());
    for run in records.filter_map(|record| record.lock.as_ref()) {
        *load.entry(run.host.clone()).or_insert(0) += 1;
    }

    let mut grants = Vec::new();
    for mutation in &plan.mutations {
        if let Mutation::Job { service, job, step: JobStep::Grant { host, .. } } = mutation {
            let record = fleet.services[service].jobs().get(job);
            let last_run = record.and_then(|it| it.last.as_ref()).map(|last| last.began);
            grants.push((last_run, (service.clone(), job.clone()), host.clone(), mutation.clone()));
        }
    }
    grants.sort_by_key(|(last_run, ..)| *last_run);

    for (_, job, host, grant) in grants {
        let count = load.entry(host.clone()).or_insert(0);
        *count += 1;
        if *count > MAX_JOBS_AT_ONCE {
            plan.mutations.retain(|mutation| *mutation != grant);
            plan.forecasts.entry(job).or_default().wait = Some(JobWait::HostFull(host));
        }
    }
}
