//! A service's jobs.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    HostId, JobName,
    fleet::{
        Job, JobLinks, Service, Summary,
        service::{Merge, stored_as},
    },
};

/// The records of a service's jobs.
#[derive(Debug, Clone, PartialEq, Default)]
pub(in crate::fleet) struct Jobs {
    pub(super) records: BTreeMap<JobName, Arc<Job>>,
    /// The hosts that may still be running jobs whose grants were lost when the cluster was
    /// recovered.
    pub(super) unreported_hosts: BTreeSet<HostId>,
    /// Recorded from fleet level 6 on.
    pub(super) links: BTreeMap<JobName, JobLinks>,
}

stored_as!(Jobs { records: jobs, unreported_hosts: unreported_job_hosts, links: job_links });

impl Service {
    pub fn jobs(&self) -> &BTreeMap<JobName, Arc<Job>> {
        &self.jobs.records
    }

    pub fn unreported_job_hosts(&self) -> &BTreeSet<HostId> {
        &self.jobs.unreported_hosts
    }
}

impl Jobs {
    /// Runs are too frequent to save.
    pub(in crate::fleet) fn checkpoint(&self, summary: &mut Summary) {
        // Schedules restart from the current time, and hosts report their running jobs.
        let Self { records: _, unreported_hosts: _, links } = self;
        summary.safeguards.job_links.clone_from(links);
    }

    /// Schedules restart from the current time, and hosts report their running jobs. A move that
    /// this cluster has made since it adopted `before` stays.
    pub(in crate::fleet) fn adopt(&mut self, summary: &Summary, before: Option<&Summary>) {
        let Self { records: _, unreported_hosts: _, links } = self;
        links.retain(|job, own| {
            let adopted = before.and_then(|before| before.safeguards.job_links.get(job));
            own.has_moved != adopted.is_some_and(|adopted| adopted.has_moved)
        });
        for (job, saved) in &summary.safeguards.job_links {
            links.entry(job.clone()).or_insert_with(|| saved.clone());
        }
    }

    /// The adopted records began without any history, so the log's history is kept.
    pub(in crate::fleet) fn merge(&mut self, adopted: &Self, merge: Merge) {
        let Self { records, unreported_hosts: _, links } = self;
        if !merge.is_adopted {
            return;
        }

        for (name, newer) in &adopted.records {
            let Job {
                schedule: _,
                handled_until,
                lock,
                last,
                last_success,
                last_skipped,
                skipped,
                last_killed,
            } = Arc::make_mut(records.entry(name.clone()).or_default());
            lock.clone_from(&newer.lock);
            *last = newer.last.clone().or(last.take());
            *handled_until = newer.handled_until.max(*handled_until);
            *last_success = newer.last_success.max(*last_success);
            *last_skipped = newer.last_skipped.max(*last_skipped);
            *skipped = skipped.saturating_add(newer.skipped);
            *last_killed = newer.last_killed.max(*last_killed);
        }
        if merge.is_newer && !merge.is_partial {
            links.clone_from(&adopted.links);
        }
    }

    /// The records stay, so that no due time starts twice if the service returns.
    pub(in crate::fleet) fn remove(&mut self) {
        let Self { records: _, unreported_hosts: _, links } = self;
        links.clear();
    }
}
