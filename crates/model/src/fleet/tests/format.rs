//! Log entries and snapshots must stay readable across agent versions.

use std::time::Duration;

use super::*;
use crate::{
    Schema,
    policy::{
        AfterCanary, Alarm, AlarmAction, AlarmSource, ContractAfter, DEFAULT_LASTING, Gate,
        GatePoint, HostOrder, Window,
    },
};

/// A fleet that contains every kind of state.
pub(super) fn populated_fleet() -> Fixture {
    let mut fixture = Fixture::serving_with(4, Policy { failure_tolerance: 1, ..policy(2) });
    fixture.submit(Request::Exclude { host: h(4) });
    fixture.deploy("m1");
    fixture.push_and_stage("b");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    fixture.report_failed(1);
    fixture.report_reverted(1);
    fixture.end_wave();
    fixture.start_wave(&[2, 3]);
    fixture.grant(2).unwrap();
    fixture.begin_change(2);
    fixture.report_failed(2);
    fixture.report_stuck(2, Cause::Release);
    fixture.mark_silent(3);
    fixture.push_accepted("c");
    fixture.report(1, Report::NotStaged { release: id("c"), reason: "no space".into() });
    fixture.terminate(4);
    let rollout = fixture.active();
    fixture.step(Step::Elapsed { rollout, timer: Timer::WaveSoak(0), elapsed_ms: 12_000 }).unwrap();
    fixture
}

#[test]
fn snapshot_round_trips_and_behaves_the_same() {
    let mut fixture = populated_fleet();
    let text = serde_json::to_string(&fixture.fleet).unwrap();
    let restored: Fleet = serde_json::from_str(&text).unwrap();
    assert_eq!(restored, fixture.fleet);
    let mut other = Fixture { fleet: restored, sequence: fixture.sequence };
    for fixture in [&mut fixture, &mut other] {
        fixture.submit(Request::BreakSlot { host: h(2) });
        fixture.push("d");
    }
    assert_eq!(other.fleet, fixture.fleet);
}

#[test]
fn golden_commands_round_trip() {
    for (number, line) in GOLDEN.lines().enumerate() {
        let command: Command =
            serde_json::from_str(line).unwrap_or_else(|err| panic!("line {}: {err}", number + 1));
        assert_eq!(serde_json::to_string(&command).unwrap(), line, "line {}", number + 1);
    }
}

#[test]
fn golden_file_covers_every_command() {
    let written: Vec<String> =
        sample_mutations().into_iter().map(|mutation| golden_line(&mutation)).collect();
    assert_eq!(written.join("\n"), GOLDEN.trim_end());
}

const GOLDEN: &str = include_str!("commands.golden");

fn golden_line(mutation: &Mutation) -> String {
    let command = Command {
        proposer: "h1-x".into(),
        sequence: 7,
        at: WallTime(1_700_000_000_000),
        mutation: mutation.clone(),
    };
    serde_json::to_string(&command).unwrap()
}

pub(super) fn sample_mutations() -> Vec<Mutation> {
    let fence = Fence { incarnation: Incarnation(2), revision: Revision(40) };
    let web_request = |request| Mutation::Request { service: web(), by: by("because"), request };
    let report = |report| Mutation::Report { host: h(1), service: web(), report };
    let mut mutations = vec![
        Mutation::Enrol(Enrolment { level: 1, ..enrolment(1, "0d4c") }),
        Mutation::Depart { host: h(1), evidence: Evidence::Terminated },
        Mutation::Depart { host: h(1), evidence: Evidence::Removed(by("it burns")) },
        Mutation::MarkSilent { host: h(1) },
        Mutation::RaiseLevel { level: 2 },
        Mutation::MarkReplaced { to: "c1-x".parse().unwrap(), by: by("all disks burned") },
        Mutation::Plan { service: web(), planned_at: Revision(39), steps: every_step() },
    ];
    mutations.extend(every_request().into_iter().map(web_request));
    mutations.extend(every_report(fence).into_iter().map(report));
    mutations.push(web_request(super::signatures::sign("b", "x")));
    mutations.extend(super::keyring::sample_mutations());
    mutations.push(web_request(Request::Pause).with_default_caller(|| Caller::loopback(&h(1))));
    let basis = Some(Basis { revision: Revision(39), active: Some(RolloutId(30)) });
    mutations.extend([
        Mutation::Request {
            service: web(),
            by: Operator { basis, ..by("because") },
            request: Request::Rollback,
        },
        web_request(Request::Stop),
        web_request(Request::Start),
        Mutation::DrainHost { host: h(1), services: [web()].into(), by: by("because") },
        Mutation::ParkHost { host: h(1) },
    ]);
    mutations.extend(super::bans::sample_mutations());
    mutations.extend(database_mutations());
    mutations.extend(super::system::sample_mutations(fence));
    mutations.extend(super::outbox::sample_mutations());
    mutations.extend(gate_mutations());
    mutations.extend([
        web_request(Request::Revert(Revert {
            also: Vec::new(),
            from: Some(id("b")),
            to: Some(id("a")),
            quarantine: true,
            with_staged_secrets: false,
            urgent: false,
        })),
        Mutation::Plan {
            service: web(),
            planned_at: Revision(39),
            steps: vec![Step::SetHeld { rollout: RolloutId(30), is_held: true }],
        },
        web_request(Request::RecordRestore { backup: Revision(41) }),
        web_request(Request::RetryMigration { release: id("b") }),
        web_request(Request::Revert(Revert {
            with_staged_secrets: true,
            urgent: true,
            ..Revert::default()
        })),
        web_request(Request::SetPolicy {
            policy: Policy { after_canary: AfterCanary::Together, ..Policy::default() },
        }),
        web_request(Request::SetFirstPolicy {
            policy: Policy { after_canary: AfterCanary::Together, ..Policy::default() },
        }),
        web_request(Request::Remove(RemovalRequest { hosts: [h(1)].into(), deletes_data: true })),
        report(Report::Removal {
            id: Revision(40),
            state: RemovalState::Done { kept: vec!["/data".into()] },
        }),
    ]);
    mutations.extend(super::jobs::sample_mutations());
    mutations.push(Mutation::Choose { disk: Some(h(1)), by: by("because") });
    mutations.push(report(Report::Disk(Box::default())));
    mutations.push(probation_plan());
    mutations.push(web_request(Request::MoveData {
        services: [web()].into(),
        to: h(2),
        stopped_under: [(web(), fence)].into(),
    }));
    mutations.push(Mutation::LogReverted { host: h(1) });
    mutations.push(Mutation::SetLost { host: h(1), is_lost: true, by: by("because") });
    let receipt = crate::fleet::DataReceipt { since: fence, written: crate::Timestamp(9) };
    let restore = crate::fleet::DataRestore {
        by: "ann".into(),
        content: "empty folders".into(),
        error: None,
    };
    for report in
        [Report::DataReceived(receipt), Report::DataMissing(receipt), Report::DataRestore(restore)]
    {
        mutations.push(Mutation::Report { host: h(1), service: web(), report });
    }
    let report = Report::Hung { unanswered_for: std::time::Duration::from_secs(60) };
    mutations.push(Mutation::Report { host: h(1), service: web(), report });
    for origin in [Origin::Replacement, Origin::Established] {
        mutations.push(Mutation::SetOrigin { origin });
    }
    mutations
}

fn probation_plan() -> Mutation {
    let rollout = RolloutId(30);
    let symptom = crate::host::Symptom::Hang;
    let failure = LateFailure { service: web(), symptom, failing_hosts: 2, hosts: 3 };
    let steps = vec![
        Step::Elapsed { rollout, timer: Timer::Probation, elapsed_ms: 30_000 },
        Step::FailProbation { rollout, failure },
    ];
    Mutation::Plan { service: web(), planned_at: Revision(39), steps }
}

fn gate_mutations() -> Vec<Mutation> {
    let window = Some(Window {
        open: vec!["Mon".into()],
        every_weeks: Some(2),
        starting: Some("2027-01-04".into()),
        ..Window::default()
    });
    let sources = [
        AlarmSource::Prometheus { url: "http://localhost".into(), query: "up".into() },
        AlarmSource::CloudWatch { arn: "arn".into() },
        AlarmSource::Url { url: "http://localhost".into() },
        AlarmSource::Program { name: "check".into() },
    ];
    let alarm = |(at, source)| Alarm {
        name: format!("a{at}"),
        source,
        lasting: DEFAULT_LASTING,
        then: AlarmAction::Rollback,
    };
    let policy = Policy {
        max_unavailable_percent: Some(25),
        wave_percent: Some(50),
        order: HostOrder::Zone,
        gates: vec![Gate {
            name: "review".into(),
            at: GatePoint::Wave,
            approvals: 1,
            self_approval: true,
            window,
        }],
        alarms: sources.into_iter().enumerate().map(alarm).collect(),
        ..Policy::default()
    };
    let rollout = RolloutId(30);
    let requests = [
        Request::SetPolicy { policy },
        Request::Approve { rollout, gate: None },
        Request::OpenGate { rollout, gate: "review".into() },
        Request::Quarantine { release: id("x") },
        Request::RollbackAndQuarantine,
    ];
    let web_request = |request| Mutation::Request {
        service: web(),
        by: Operator { rights: Rights::ALL, ..by("because") },
        request,
    };
    let steps = vec![Step::AlarmFired { rollout, alarm: "a0".into() }, Step::PassStart { rollout }];
    let others = [
        Mutation::Plan { service: web(), planned_at: Revision(39), steps },
        Mutation::Thaw { by: by("over") },
        Mutation::Freeze { by: by("incident") },
    ];
    requests.map(web_request).into_iter().chain(others).collect()
}

fn database_mutations() -> Vec<Mutation> {
    let schema =
        Some(Schema { generation: 7, tolerates: 6, contracts: true, ..Default::default() });
    let options =
        PushOptions { also: vec!["worker".parse().unwrap()], downtime: true, rename_from: None };
    let policy = |contract_after| Request::SetPolicy {
        policy: Policy {
            downtime: true,
            contract_after,
            schema_of: Some(web()),
            ..Policy::default()
        },
    };
    let requests = [
        Request::Push {
            release: Release { schema, ..release("m7") },
            policy: None,
            provenance: Default::default(),
            options,
        },
        policy(ContractAfter::Manual),
        policy(ContractAfter::Wait(Duration::from_secs(60))),
        Request::Contract,
        Request::SetSchema { generation: 6, undo: Vec::new(), keep_migrations: false },
    ];
    let rollout = RolloutId(30);
    let steps = vec![
        Step::StopHost { rollout, host: h(1) },
        Step::SwapIn { rollout, host: h(1), replaces: h(2) },
        Step::GrantContract { host: h(1) },
        Step::Elapsed { rollout, timer: Timer::Contract, elapsed_ms: 60_000 },
    ];
    let declares = [(web(), Declaration { backs_up: true, ..declaration() })].into();
    let mut mutations = requests
        .map(|request| Mutation::Request { service: web(), by: by("because"), request })
        .to_vec();
    mutations.push(Mutation::Plan { service: web(), planned_at: Revision(39), steps });
    mutations.push(Mutation::Enrol(Enrolment { level: LEVEL_3, declares, ..enrolment(1, "0d4c") }));
    mutations
}

fn every_step() -> Vec<Step> {
    let rollout = RolloutId(30);
    let host = h(1);
    vec![
        Step::EndStaging { rollout, dropped: vec![h(2)] },
        Step::Halt { rollout, why: Halt::NotStaged { hosts: vec![(h(2), "no space".into())] } },
        Step::Halt { rollout, why: Halt::MigrationUnknown { host: h(2) } },
        Step::Halt { rollout, why: Halt::Failed { host: h(2) } },
        Step::GrantMigration { host: host.clone(), release: id("m1") },
        Step::EndMigrating { rollout },
        Step::StartWave { rollout, hosts: vec![h(1), h(2)] },
        Step::EndWave { rollout },
        Step::Grant { rollout, host: host.clone() },
        Step::Converge { host: host.clone() },
        Step::Park { host: host.clone() },
        Step::Adopt { rollout, host },
        Step::Complete { rollout },
        Step::GiveUp { rollout },
        Step::Elapsed { rollout, timer: Timer::Staging, elapsed_ms: 10_000 },
        Step::Elapsed { rollout, timer: Timer::WaveSoak(1), elapsed_ms: 10_000 },
    ]
}

fn every_request() -> Vec<Request> {
    let host = h(1);
    let fence = Fence { incarnation: Incarnation(2), revision: Revision(40) };
    let mut requests = vec![
        Request::Push {
            release: release("m1"),
            policy: Some(Policy::default()),
            provenance: Default::default(),
            options: Default::default(),
        },
        Request::Push {
            release: release("b"),
            policy: None,
            provenance: Default::default(),
            options: Default::default(),
        },
        Request::Rollback,
        Request::Restart,
        Request::Pause,
        Request::Resume,
        Request::Abort { leave: true },
        Request::SetPolicy { policy: Policy { wave: Some(3.try_into().unwrap()), ..policy(2) } },
        Request::ReleaseQuarantine { release: id("b") },
        Request::BreakSlot { host: host.clone() },
        Request::BreakMigrationLock,
        Request::BreakGrant { lock: Lock::SlotOf(host.clone()), fence },
        Request::BreakGrant { lock: Lock::Migration, fence },
        Request::Exclude { host: host.clone() },
        Request::Include { host: host.clone() },
        Request::Drain { host: host.clone() },
        Request::Admit { host },
    ];
    for verdict in [Verdict::Succeeded, Verdict::Failed, Verdict::Retry] {
        requests.push(Request::ResolveMigration { release: id("m1"), verdict });
    }
    let content = ResolvedContent::Release {
        release: release("b"),
        provenance: Provenance { git_rev: "1a2b".into(), ..Provenance::default() },
    };
    let channel = || "s3://releases/web".to_owned();
    requests.push(Request::Follow(ChannelReading {
        channel: channel(),
        before: None,
        fingerprint: "m1".into(),
        content,
    }));
    let content = ResolvedContent::Unusable { reason: "no path".into() };
    let before = Some("m1".to_owned());
    requests.push(Request::Follow(ChannelReading {
        channel: channel(),
        before,
        fingerprint: "m2".into(),
        content,
    }));
    requests
}

fn every_report(fence: Fence) -> Vec<Report> {
    let reason = "it was seen".to_owned();
    let mut reports = vec![
        Report::Staged { release: id("b") },
        Report::NotStaged { release: id("b"), reason: reason.clone() },
        Report::CurrentRelease { release: Some(release("b")) },
        Report::CurrentRelease { release: None },
        Report::Failed { fence, failure: failure(Cause::Release) },
        Report::Changed { fence },
        Report::Reverted { fence },
        Report::Stuck { fence, failure: failure(Cause::Infrastructure) },
        Report::Abandoned { fence, reason: reason.clone() },
        Report::Parked { fence },
        Report::MigrationStarted { fence },
        Report::Overlap(Overlap { port: Some(180), retiring: Some(id("a")), warm: true }),
        Report::HandedOff {
            fence,
            rollout: RolloutId(30),
            next: vec![h(2)],
            wave: vec![h(2), h(3)],
        },
    ];
    for to in PhaseKind::ALL {
        reports.push(Report::PhaseChanged { fence, from: PhaseKind::Granted, to, reason: None });
    }
    for availability in [Availability::In, Availability::Out, Availability::Unknown] {
        let cause = Cause::Release;
        let reason = reason.clone();
        let tail = "log".into();
        reports.push(Report::Availability { availability, cause, reason, tail, release: None });
    }
    let ends = [
        MigrationEnd::Succeeded,
        MigrationEnd::Failed { reason: reason.clone() },
        MigrationEnd::Unknown { reason: reason.clone() },
        MigrationEnd::NotStarted { reason },
    ];
    reports.extend(ends.map(|end| Report::MigrationEnded { fence, end, tail: "log".into() }));
    reports
}
