//! The cost of a large rollout in log entries and copied state. Run time is not asserted.

use std::sync::Arc;

use super::{harness::Harness, script::release};
use crate::{
    Fence, HostId, Policy, Revision, ServiceName,
    fleet::{Command, Fleet, Mutation, PhaseKind, Report, Request, RolloutPhase},
    planner::plan,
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

/// A leader that applies each entry while a reader still holds the previous state.
struct Leader {
    harness: Harness,
    fleet: Arc<Fleet>,
    web: ServiceName,
    entries: u64,
}

impl Leader {
    fn new(hosts: u32) -> Self {
        let mut harness = Harness::new();
        let web = "web".parse().unwrap();
        for number in 0..hosts {
            let host: HostId = format!("i-0123456789abcd{number:04}").parse().unwrap();
            harness.enrol(&host, std::slice::from_ref(&web), 80);
            harness.sightings.record_report(&host, harness.now);
        }
        let fleet = Arc::new(harness.fleet.clone());
        Self { harness, fleet, web, entries: 0 }
    }

    fn apply(&mut self, proposer: &str, mutation: Mutation) {
        self.entries += 1;
        let proposer = proposer.to_owned();
        let at = WallTime(0);
        let command = Command { proposer, sequence: self.entries, at, mutation };
        let reader = self.fleet.clone();
        let revision = Revision(self.fleet.revision.0 + 1);
        Arc::make_mut(&mut self.fleet).apply(revision, &command);
        drop(reader);
    }

    fn plan(&mut self) {
        loop {
            self.harness.sightings.observe(&self.fleet, self.harness.now);
            let plan = plan(&self.fleet, &self.harness.sightings, self.harness.now);
            if plan.mutations.is_empty() {
                return;
            }
            plan.mutations.into_iter().for_each(|mutation| self.apply("leader", mutation));
        }
    }

    fn report(&mut self, host: &HostId, report: Report) {
        self.apply(
            host.as_str(),
            Mutation::Report { host: host.clone(), service: self.web.clone(), report },
        );
        self.plan();
    }

    /// Pushes a release, and takes every host through all phases.
    fn roll_out(&mut self, name: &str) {
        let slots = u32::try_from(self.fleet.hosts.len() / 10).unwrap().max(1);
        let policy =
            Some(Policy { max_unavailable: slots.try_into().unwrap(), ..Policy::default() });
        let request = Request::Push {
            release: release(name),
            policy,
            provenance: Default::default(),
            options: Default::default(),
        };
        self.apply(
            "ci",
            Mutation::Request { service: self.web.clone(), by: Default::default(), request },
        );
        self.plan();
        for host in self.fleet.hosts.keys().cloned().collect::<Vec<_>>() {
            self.report(&host, Report::Staged { release: release(name).id });
        }
        loop {
            let busy = self.fleet.hosts_declaring(&self.web);
            let busy = busy.filter_map(|(host, host_service)| {
                Some((host.clone(), host_service.change.as_ref()?.fence))
            });
            let busy: Vec<(HostId, Fence)> = busy.collect();
            if busy.is_empty() {
                break;
            }
            for (from, to) in STEPS {
                for (host, fence) in &busy {
                    self.report(
                        host,
                        Report::PhaseChanged { fence: *fence, from, to, reason: None },
                    );
                }
            }
            for (host, fence) in &busy {
                self.report(host, Report::Changed { fence: *fence });
            }
        }
        let last = self.fleet.services[&self.web].rollouts().values().next_back().unwrap();
        assert!(matches!(last.phase, RolloutPhase::Ended { .. }), "{:?}", last.phase);
    }
}

#[test]
fn log_entries_grow_linearly_with_hosts() {
    let entries = |hosts: u32| {
        let mut leader = Leader::new(hosts);
        leader.plan();
        leader.roll_out("r1");
        leader.entries = 0;
        leader.roll_out("r2");
        leader.entries
    };
    let few = entries(20);
    let many = entries(80);
    assert!(many <= 4 * few + 20, "{few} entries for 20 hosts, {many} for 80");
}

#[test]
fn state_copy_shares_unchanged_records() {
    let mut leader = Leader::new(30);
    leader.plan();
    leader.roll_out("r1");
    leader.roll_out("r2");
    let before = leader.fleet.clone();
    let host = before.hosts.keys().next().unwrap().clone();
    let availability = crate::fleet::Availability::Out;
    let cause = crate::fleet::Cause::Infrastructure;
    let service = leader.web.clone();
    let reason = "unplugged".into();
    let report =
        Report::Availability { availability, cause, reason, tail: "".into(), release: None };
    leader.apply(host.as_str(), Mutation::Report { host: host.clone(), service, report });
    let after = &leader.fleet;
    let copied: Vec<&HostId> = before
        .hosts
        .keys()
        .filter(|id| !Arc::ptr_eq(&before.hosts[*id], &after.hosts[*id]))
        .collect();
    assert_eq!(copied, [&host]);
    let old = &before.services[&leader.web];
    let new = &after.services[&leader.web];
    assert!(old.rollouts().keys().all(|id| Arc::ptr_eq(&old.rollouts()[id], &new.rollouts()[id])));
}
