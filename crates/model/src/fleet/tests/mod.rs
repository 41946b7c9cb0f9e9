//! Tests of the fleet machine, which apply commands and check the replies.

mod admissions;
mod adoption;
mod bans;
mod basis;
mod callers;
mod capacity;
mod changes;
mod channel;
mod events;
mod failing;
mod format;
mod git_revs;
mod handoff;
mod history;
mod hosts;
mod jobs;
mod joiners;
mod keyring;
mod lost_hosts;
mod maintenance;
mod migration;
mod operators;
mod origin;
mod outbox;
mod overlap;
mod ownership;
mod proposals;
mod quarantine;
mod queue;
mod rebuild;
mod removal;
mod reports;
mod restores;
mod revoked_grants;
mod setbacks;
mod signatures;
mod staging;
mod stored_text;
mod system;
mod waves;

use super::*;
use crate::{Fence, Policy, Release, ReleaseId, RolloutId, policy::OnFailure, time::WallTime};

/// A fleet under test, with a proposer's sequence number.
#[derive(Debug, Clone)]
pub(super) struct Fixture {
    pub(super) fleet: Fleet,
    sequence: u64,
}

/// The id of host `h<number>`.
pub(super) fn h(number: u32) -> HostId {
    format!("h{number}").parse().unwrap()
}

pub(super) fn web() -> ServiceName {
    "web".parse().unwrap()
}

pub(super) fn id(name: &str) -> ReleaseId {
    name.parse().unwrap()
}

/// A release, which has a migration if its name starts with `m`.
pub(super) fn release(name: &str) -> Release {
    Release {
        id: id(name),
        source: format!("/store/{name}"),
        migrates: name.starts_with('m'),
        schema: None,
        definition: None,
        secrets: None,
    }
}

/// The operator `ann`, giving this reason.
pub(super) fn by(reason: &str) -> Operator {
    Operator::new("ann", reason)
}

pub(super) fn policy(max_unavailable: u32) -> Policy {
    Policy { max_unavailable: max_unavailable.try_into().unwrap(), ..Policy::default() }
}

pub(super) fn failure(cause: Cause) -> Failure {
    Failure {
        phase: PhaseKind::Probing,
        cause,
        reason: "probe answered 503".into(),
        tail: "oops".into(),
    }
}

pub(super) fn declaration() -> Declaration {
    Declaration {
        port: 80,
        probe: Some("GET /".into()),
        balancer: Some("web".into()),
        channel: None,
        notifies: false,
        beside_fallback: false,
        declines_jobs: false,
        backs_up: false,
    }
}

pub(super) fn enrolment(host: u32, state: &str) -> Enrolment {
    Enrolment {
        host: h(host),
        state: state.into(),
        address: format!("10.0.0.{host}:7000").parse().unwrap(),
        zone: Some("a".into()),
        declares: BTreeMap::from([(web(), declaration())]),
        level: SUPPORTED_LEVEL,
        former_states: Vec::new(),
        ledger_incarnation: None,
        migrated: Default::default(),
        migrated_before: Default::default(),
        holdings: Default::default(),
        kept_data: Default::default(),
        system: None,
    }
}

impl Fixture {
    /// Hosts `h1` to `hn`, with nothing deployed.
    pub(super) fn undeployed(hosts: u32) -> Self {
        let mut fixture = Self { fleet: Fleet::default(), sequence: 0 };
        for host in 1..=hosts {
            fixture.enrol(host);
        }
        fixture
    }

    /// Hosts that all serve `a`, which has completed.
    pub(super) fn serving(hosts: u32) -> Self {
        Self::serving_with(hosts, policy(1))
    }

    pub(super) fn serving_with(hosts: u32, policy: Policy) -> Self {
        let mut fixture = Self::undeployed(hosts);
        fixture.submit(Request::SetPolicy { policy });
        fixture.deploy("a");
        fixture
    }

    /// Hosts that serve `a` at the newest fleet level.
    pub(super) fn at_newest_level(hosts: u32) -> Self {
        let mut fixture = Self::serving(hosts);
        assert_eq!(fixture.apply(Mutation::RaiseLevel { level: SUPPORTED_LEVEL }), Reply::Done);
        fixture
    }

    pub(super) fn apply(&mut self, mutation: Mutation) -> Reply {
        self.sequence += 1;
        let command = Command {
            proposer: "lab".into(),
            sequence: self.sequence,
            at: WallTime(1000),
            mutation,
        };
        self.send(&command)
    }

    /// Applies a command as the next log entry.
    pub(super) fn send(&mut self, command: &Command) -> Reply {
        let revision = Revision(self.fleet.revision.0 + 1);
        let before = self.fleet.clone();
        let reply = self.fleet.apply(revision, command);
        let reassigned = self.fleet.reassigned_since(&before);
        for host in before
            .hosts
            .keys()
            .chain(self.fleet.hosts.keys())
            .filter(|host| !reassigned.contains(host))
        {
            let expected = Assignment { revision, ..before.assignment(host) };
            assert_eq!(
                self.fleet.assignment(host),
                expected,
                "{host} was not reassigned after {command:?}"
            );
        }
        crate::test_log::save(revision, command);
        history::record(command, &reply);
        self.assert_invariants();
        reply
    }

    /// Checks the invariants that must hold after every command.
    fn assert_invariants(&self) {
        for service in self.fleet.services.values() {
            for rollout in [service.active(), service.next()].into_iter().flatten() {
                assert_eq!(
                    rollout.outcome(),
                    None,
                    "{} has ended but is active or queued",
                    rollout.id
                );
            }
            assert!(
                service.active_id().is_some() || service.next_id().is_none(),
                "queued without an active rollout"
            );
        }
    }

    pub(super) fn enrol(&mut self, host: u32) -> Reply {
        self.apply(Mutation::Enrol(enrolment(host, &format!("state-{host}"))))
    }

    pub(super) fn submit(&mut self, request: Request) -> Reply {
        self.apply(Mutation::Request { service: web(), by: by("because"), request })
    }

    pub(super) fn push(&mut self, name: &str) -> Reply {
        self.submit(Request::Push {
            release: release(name),
            policy: None,
            provenance: Default::default(),
            options: Default::default(),
        })
    }

    /// Pushes a release, and panics unless it is accepted.
    pub(super) fn push_accepted(&mut self, name: &str) -> RolloutId {
        match self.push(name) {
            Reply::Accepted(rollout) => rollout,
            reply => panic!("push of {name}: {reply:?}"),
        }
    }

    pub(super) fn report(&mut self, host: u32, report: Report) -> Reply {
        self.apply(Mutation::Report { host: h(host), service: web(), report })
    }

    pub(super) fn step(&mut self, step: Step) -> Result<(), Refusal> {
        let planned_at = self.service().changed;
        match self.apply(Mutation::Plan { service: web(), planned_at, steps: vec![step] }) {
            Reply::Planned(mut results) => results.remove(0),
            reply => panic!("a plan was answered with {reply:?}"),
        }
    }

    pub(super) fn terminate(&mut self, host: u32) -> Reply {
        self.apply(Mutation::Depart { host: h(host), evidence: Evidence::Terminated })
    }

    pub(super) fn mark_silent(&mut self, host: u32) -> Reply {
        self.apply(Mutation::MarkSilent { host: h(host) })
    }

    pub(super) fn report_out(&mut self, host: u32, cause: Cause) -> Reply {
        self.report_availability(host, Availability::Out, cause)
    }

    pub(super) fn report_availability(
        &mut self,
        host: u32,
        availability: Availability,
        cause: Cause,
    ) -> Reply {
        let reason = "it was seen".to_owned();
        self.report(
            host,
            Report::Availability { availability, cause, reason, tail: "".into(), release: None },
        )
    }

    pub(super) fn service(&self) -> &Service {
        &self.fleet.services[&web()]
    }

    pub(super) fn host_service(&self, host: u32) -> &HostService {
        &self.fleet.hosts[&h(host)].services[&web()]
    }

    pub(super) fn fence(&self, host: u32) -> Fence {
        self.host_service(host)
            .change
            .as_ref()
            .unwrap_or_else(|| panic!("h{host} has no change"))
            .fence
    }

    pub(super) fn rollout(&self, id: RolloutId) -> &Rollout {
        &self.service().rollouts()[&id]
    }

    pub(super) fn outcome(&self, id: RolloutId) -> Option<&Outcome> {
        self.rollout(id).outcome()
    }

    /// The host's state in a rollout.
    pub(super) fn part(&self, rollout: RolloutId, host: u32) -> PartState {
        self.rollout(rollout).parts[&h(host)].state
    }

    pub(super) fn active(&self) -> RolloutId {
        self.service().active_id().expect("a rollout should be active")
    }

    /// Reports the release as staged on every host.
    pub(super) fn report_staged(&mut self, name: &str) {
        let hosts: Vec<HostId> = self.fleet.present().map(|(host, _)| host.clone()).collect();
        for host in hosts {
            let report = Report::Staged { release: id(name) };
            self.apply(Mutation::Report { host, service: web(), report });
        }
    }

    /// Pushes, stages, and ends staging.
    pub(super) fn push_and_stage(&mut self, name: &str) -> RolloutId {
        let rollout = self.push_accepted(name);
        self.report_staged(name);
        assert_eq!(
            self.step(Step::EndStaging { rollout, dropped: Vec::new() }),
            Ok(()),
            "end of staging"
        );
        rollout
    }

    pub(super) fn start_wave(&mut self, hosts: &[u32]) {
        let hosts = hosts.iter().copied().map(h).collect();
        let rollout = self.active();
        assert_eq!(self.step(Step::StartWave { rollout, hosts }), Ok(()), "start of a wave");
    }

    pub(super) fn end_wave(&mut self) {
        let rollout = self.active();
        assert_eq!(self.step(Step::EndWave { rollout }), Ok(()), "end of a wave");
    }

    pub(super) fn grant(&mut self, host: u32) -> Result<(), Refusal> {
        let rollout = self.active();
        self.step(Step::Grant { rollout, host: h(host) })
    }

    /// Moves the host's change through these phases.
    pub(super) fn report_phases(&mut self, host: u32, phases: &[PhaseKind]) {
        for &to in phases {
            let fence = self.fence(host);
            let from = self.host_service(host).change.as_ref().unwrap().phase;
            let reply = self.report(host, Report::PhaseChanged { fence, from, to, reason: None });
            assert_eq!(reply, Reply::Done, "h{host} from {from} to {to}");
        }
    }

    /// Starts the change of a host that has a slot.
    pub(super) fn begin_change(&mut self, host: u32) {
        self.report_phases(host, &[PhaseKind::Draining]);
    }

    /// Drains a serving host.
    pub(super) fn drain(&mut self, host: u32) {
        self.submit(Request::Drain { host: h(host) });
        self.step(Step::Park { host: h(host) }).unwrap();
        self.report_phases(host, &[PhaseKind::Draining, PhaseKind::Stopping]);
        let fence = self.fence(host);
        self.report(host, Report::Parked { fence });
    }

    /// Completes the change of a host that has a slot.
    pub(super) fn finish_change(&mut self, host: u32) {
        if self
            .host_service(host)
            .change
            .as_ref()
            .is_some_and(|change| change.phase == PhaseKind::Granted)
        {
            self.begin_change(host);
        }
        let fence = self.fence(host);
        assert_eq!(
            self.report(host, Report::Changed { fence }),
            Reply::Done,
            "Changed report of h{host}"
        );
    }

    pub(super) fn report_failed(&mut self, host: u32) {
        let fence = self.fence(host);
        let report = Report::Failed { fence, failure: failure(Cause::Release) };
        assert_eq!(self.report(host, report), Reply::Done, "Failed report of h{host}");
    }

    pub(super) fn report_reverted(&mut self, host: u32) {
        let fence = self.fence(host);
        assert_eq!(
            self.report(host, Report::Reverted { fence }),
            Reply::Done,
            "Reverted report of h{host}"
        );
    }

    pub(super) fn report_stuck(&mut self, host: u32, cause: Cause) {
        let fence = self.fence(host);
        let report = Report::Stuck { fence, failure: failure(cause) };
        assert_eq!(self.report(host, report), Reply::Done, "Stuck report of h{host}");
    }

    /// Changes all pending hosts of the active rollout, one at a time, and completes the rollout.
    pub(super) fn finish_rollout(&mut self) {
        let rollout = self.active();
        loop {
            let is_pending = |part: &Part| part.state == PartState::Pending;
            let parts = &self.rollout(rollout).parts;
            let Some((host, part)) = parts.iter().find(|(_, part)| is_pending(part)) else { break };
            let host = host.clone();
            let wave = part.wave;
            let number: u32 = host.as_str()[1..].parse().unwrap();
            if wave.is_none() {
                if !self.rollout(rollout).wave_soaked {
                    self.end_wave();
                }
                self.start_wave(&[number]);
            }
            assert_eq!(self.grant(number), Ok(()), "grant for {host}");
            self.finish_change(number);
        }
        assert_eq!(self.step(Step::Complete { rollout }), Ok(()), "completion");
    }

    /// Pushes a release and completes its rollout, including any migration.
    pub(super) fn deploy(&mut self, name: &str) -> RolloutId {
        let rollout = self.push_and_stage(name);
        if release(name).migrates {
            self.run_migration(1, name, MigrationEnd::Succeeded);
            assert_eq!(self.step(Step::EndMigrating { rollout }), Ok(()), "end of migrating");
        }
        self.finish_rollout();
        rollout
    }

    pub(super) fn grant_migration(&mut self, host: u32, name: &str) -> Result<(), Refusal> {
        self.step(Step::GrantMigration { host: h(host), release: id(name) })
    }

    pub(super) fn end_migration(&mut self, host: u32, end: MigrationEnd) -> Reply {
        let fence = self.service().migration_lock().expect("the lock should be held").fence;
        self.report(host, Report::MigrationEnded { fence, end, tail: "log".into() })
    }

    pub(super) fn run_migration(&mut self, host: u32, name: &str, end: MigrationEnd) {
        assert_eq!(self.grant_migration(host, name), Ok(()), "migration lock for h{host}");
        let fence = self.service().migration_lock().unwrap().fence;
        assert_eq!(self.report(host, Report::MigrationStarted { fence }), Reply::Done);
        assert_eq!(self.end_migration(host, end), Reply::Done);
    }
}

#[track_caller]
pub(super) fn assert_refused(reply: &Reply, expected: &str) {
    match reply {
        Reply::Refused(refusal) => assert_eq!(refusal.label(), expected, "{refusal}"),
        reply => panic!("expected a refusal ({expected}), not {reply:?}"),
    }
}

#[track_caller]
pub(super) fn assert_step_refused(result: &Result<(), Refusal>, expected: &str) {
    match result {
        Err(refusal) => assert_eq!(refusal.label(), expected, "{refusal}"),
        Ok(()) => panic!("expected a refusal ({expected})"),
    }
}
