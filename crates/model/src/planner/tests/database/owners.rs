//! Which application a service's database belongs to, and which service a job belongs to.

use super::{
    losses::{disk, lose_log},
    removed_partners::remove_worker,
    *,
};
use crate::{
    JobName,
    advice::Remedy,
    definition::{Definition, JobDefinition, Schedule, ServiceDefinition},
};

fn backup() -> JobName {
    "backup".parse().unwrap()
}

/// Gives the release a manifest, whose last service has the job `backup`.
pub(super) fn of(application: &str, services: &[&str], release: Release) -> Release {
    let job = JobDefinition {
        name: backup(),
        line: 1,
        service: name(services.last().unwrap()),
        command: vec!["bin/backup".into()],
        schedule: Schedule { cron: "* * * * *".into(), zone: "UTC".into() },
        timeout: Duration::from_secs(60),
    };
    let services = services.iter().map(|service| ServiceDefinition {
        name: name(service),
        line: 1,
        keys: Default::default(),
        soak: Duration::ZERO,
    });
    let definition = Definition {
        name: Some(application.parse().unwrap()),
        services: services.collect(),
        jobs: vec![job],
        ..Definition::default()
    };
    Release { definition: Some(definition.into()), ..release }
}

pub(super) fn shop() -> Fixture {
    let mut fixture = Fixture::partners();
    fixture
        .submit(WEB, push_with(of("shop", &[WEB, WORKER], schema_release(5, 4)), &[WORKER], true));
    fixture
}

pub(super) fn with_vacant_worker() -> Fixture {
    let mut fixture = shop();
    remove_worker(&mut fixture);
    for (host, removal) in fixture.service(WORKER).removals().clone() {
        let report =
            Report::Removal { id: removal.id, state: RemovalState::Done { kept: Vec::new() } };
        fixture.harness.apply(Mutation::Report { host, service: name(WORKER), report });
    }
    fixture.enrol(3, WORKER, false);
    fixture
}

pub(super) fn job_services(fixture: &Fixture) -> Vec<&'static str> {
    [WEB, WORKER]
        .into_iter()
        .filter(|service| fixture.harness.fleet.defined_jobs(&name(service)).next().is_some())
        .collect()
}

pub(super) fn run_job() -> Request {
    Request::RunJob { job: backup(), host: None }
}

pub(super) fn start_job(fixture: &mut Fixture, service: &str) {
    fixture.submit(service, run_job());
    let JobRun { host, fence, job, .. } =
        fixture.service(service).jobs()[&backup()].lock.clone().unwrap();
    let report = Report::Job(JobReport::Start { job, fence });
    assert_eq!(
        fixture.harness.apply(Mutation::Report { host, service: name(service), report }),
        Reply::Done
    );
}

#[test]
fn new_owner_gets_its_own_database() {
    for release in [schema_release(6, 5), plain_release("b")] {
        let mut fixture = with_vacant_worker();
        fixture.submit(WORKER, push(of("mail", &[WORKER], release)));
        assert_eq!((fixture.phase(WORKER), fixture.floor()), ("completed", 4));
        assert_eq!(fixture.service(WEB).database().partners, []);
        assert_eq!(fixture.service(WORKER).policy.schema_of, None);
        assert_eq!(fixture.service(WORKER).rollback_target(), None);
    }
}

#[test]
fn returning_owner_keeps_the_database() {
    let mut fixture = with_vacant_worker();
    assert_eq!(
        fixture.submit(WORKER, push(of("shop", &[WEB, WORKER], schema_release(5, 4)))),
        "h3 m5"
    );
    assert_eq!(fixture.service(WEB).database().partners, [name(WORKER)]);
}

#[test]
fn job_moves_with_its_manifest() {
    let mut fixture = shop();
    start_job(&mut fixture, WORKER);
    fixture.submit(WEB, push(of("shop", &[WEB], schema_release(6, 4))));
    assert_eq!(fixture.expect_refusal(WEB, run_job()), JobWait::Running(h(3)).into());

    fixture.submit(WORKER, Request::Restart);
    lose_log(&mut fixture);
    assert_eq!(job_services(&fixture), [WEB]);
    fixture.submit(WEB, Request::Revert(Revert::default()));
    assert_eq!(job_services(&fixture), [WORKER]);
}

/// Replaces the cluster with a new one, which the hosts of these disks join in order.
fn adopt(fixture: &mut Fixture, disks: impl IntoIterator<Item = Enrolment>) {
    fixture.harness = Harness::new();
    fixture.harness.apply(Mutation::RaiseLevel { level: SUPPORTED_LEVEL });
    for disk in disks {
        let host = disk.host.clone();
        fixture.harness.apply(Mutation::Enrol(disk));
        fixture.harness.apply(Mutation::MarkSilent { host });
    }
    fixture.run();
}

#[test]
fn late_disk_does_not_move_a_job_back() {
    let mut fixture = shop();
    let mut late = Enrolment { host: h(4), ..disk(&fixture, 3) };
    late.holdings.get_mut(&name(WORKER)).unwrap().checkpoint.revision.0 += 1;
    lose_log(&mut fixture);
    let report = Report::Job(JobReport::Running(Vec::new()));
    fixture.harness.apply(Mutation::Report { host: h(3), service: name(WORKER), report });
    fixture.submit(WEB, push(of("shop", &[WEB], schema_release(6, 4))));
    assert_eq!(job_services(&fixture), [WEB]);

    fixture.harness.apply(Mutation::Enrol(late));
    assert_eq!(job_services(&fixture), [WEB]);
}

#[test]
fn new_owner_shares_no_job_after_a_lost_removal() {
    let mut fixture = shop();
    fixture.submit(WEB, push(of("shop", &[WORKER, WEB], schema_release(6, 4))));
    let disks = [1, 2].map(|host| disk(&fixture, host));
    adopt(&mut fixture, disks);
    fixture.enrol(3, WORKER, false);
    fixture.submit(WORKER, push(of("mail", &[WORKER], plain_release("b"))));
    assert_eq!(job_services(&fixture), [WEB, WORKER]);
    assert!(fixture.harness.fleet.job_sharers(&name(WORKER), &backup()).is_empty());
}

/// A new cluster has given the worker a contract that still runs for web. Also returns the disk
/// that h2 had before the contract.
fn with_lost_contract() -> (Fixture, Enrolment) {
    let mut fixture = Fixture::partners();
    fixture.hanging_action = "h1 bin/contract";
    fixture.submit(WEB, set_policy(|it| it.contract_after = crate::policy::ContractAfter::Manual));
    for service in [WEB, WORKER] {
        fixture.submit(service, push(of("shop", &[WORKER, WEB], contract_release("m"))));
    }
    let older = disk(&fixture, 2);
    fixture.submit(WEB, Request::Contract);
    let disks = [3, 1, 2].map(|host| disk(&fixture, host));
    adopt(&mut fixture, disks);
    assert!(fixture.service(WORKER).contract().is_some());
    (fixture, older)
}

#[track_caller]
fn assert_job_waits_for_contract(fixture: &mut Fixture) {
    for host in [1, 2] {
        fixture.report(host, Report::Job(JobReport::Running(Vec::new())));
    }
    let refusal = fixture.expect_refusal(WEB, run_job()).to_string();
    assert!(refusal.contains("may still be running"), "{refusal}");
}

#[test]
fn job_waits_for_a_partners_contract_after_a_second_loss() {
    let (mut fixture, _) = with_lost_contract();
    lose_log(&mut fixture);
    assert_job_waits_for_contract(&mut fixture);
}

#[test]
fn started_release_does_not_settle_its_contract() {
    let (mut fixture, mut older) = with_lost_contract();
    let saved = older.holdings.get_mut(&name(WEB)).unwrap();
    saved.started.insert(contract_release("m").id);
    // Only a disk with an unknown milestone is compared.
    saved.checkpoint.summary.safeguards.milestone.as_mut().unwrap().fence.revision.0 += 1000;
    fixture.harness.fleet.prefer_log();
    fixture.harness.apply(Mutation::Enrol(older));
    assert_job_waits_for_contract(&mut fixture);
}

#[test]
fn job_of_a_possibly_broken_release_has_a_hold() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, push(of("shop", &[WEB], plain_release("b"))));
    let service = fixture.harness.fleet.services.get_mut(&name(WEB)).unwrap();
    service.edit(|it| it.broken = [plain_release("b").id].into());
    fixture.run();
    fixture.assert_held("database_migrated");

    let to = Some(plain_release("b").id);
    fixture.submit(WEB, Request::Revert(Revert { to, ..Revert::default() }));
    start_job(&mut fixture, WEB);
}

#[test]
fn jobs_of_level_5_stay_one_until_a_push() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, push(of("shop", &[WEB], plain_release("b"))));
    fixture.submit(WORKER, push(of("shop", &[WORKER], plain_release("c"))));
    fixture.harness.fleet.level = LEVEL_5;
    start_job(&mut fixture, WORKER);
    assert_eq!(fixture.harness.fleet.level, SUPPORTED_LEVEL);
    assert_eq!(fixture.expect_refusal(WEB, run_job()), JobWait::Running(h(3)).into());

    fixture.submit(WEB, push(of("shop", &[WEB], plain_release("d"))));
    let (_, push) = fixture.service(WEB).rollouts().last_key_value().unwrap();
    assert!(push.warnings.iter().any(|warning| matches!(warning, Warning::SeparateJobs { .. })));
    start_job(&mut fixture, WEB);
}

#[test]
fn job_waits_for_an_aborted_unknown_migration() {
    let mut fixture = shop();
    fixture.hanging_action = "h1 bin/migrate";
    fixture.submit(WEB, push(of("shop", &[WEB, WORKER], schema_release(6, 4))));
    fixture.submit(WEB, Request::BreakMigrationLock);
    fixture.submit(WEB, ABORT);
    assert!(fixture.expect_refusal(WORKER, run_job()).to_string().contains("may still be running"));

    fixture.submit(WEB, resolve("m6", Verdict::Succeeded));
    start_job(&mut fixture, WORKER);
}

#[test]
fn hold_advises_a_verdict_that_the_partner_accepts() {
    let (mut fixture, _) = with_lost_contract();
    let web = fixture.harness.fleet.services.get_mut(&name(WEB)).unwrap();
    web.edit(|it| it.broken = [plain_release("m").id].into());
    fixture.run();

    let mut holds = fixture.harness.holds.iter().map(|(hold, _)| hold);
    let advice = holds.find(|hold| hold.why.name() == "migration_unknown").unwrap().ends_when();
    let Some(Remedy::ResolveMigration(release, service, _)) = advice.remedies().next() else {
        panic!("expected a verdict: {advice:?}")
    };
    fixture.submit(service.as_str(), resolve(release.as_str(), Verdict::Succeeded));
}
