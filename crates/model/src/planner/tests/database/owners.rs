//! Which application a service's database belongs to, and which service a job belongs to.

use super::{losses::lose_log, removed_partners::remove_worker, *};
use crate::{
    JobName,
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
