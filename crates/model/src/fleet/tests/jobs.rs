//! Scheduled jobs, with their planner. A schedule here is a period in minutes.

use std::{collections::BTreeSet, time::Duration};

use super::*;
use crate::{
    JobName, Schema, Timestamp,
    definition::{Definition, JobDefinition, Schedule, ServiceDefinition},
    planner::{
        Sightings, job_folders,
        jobs::{DueTimes, JobPlan, JobPlanner},
        plan,
    },
};

fn mail() -> JobName {
    "mail".parse().unwrap()
}

fn minute(number: u64) -> WallTime {
    WallTime(number * 60_000)
}

fn every(minutes: u64) -> Schedule {
    Schedule { cron: minutes.to_string(), zone: "UTC".into() }
}

fn calendar(schedule: &Schedule, at: WallTime) -> Result<DueTimes, String> {
    let period = minute(schedule.cron.parse().map_err(|_| "no number")?).0;
    let latest = at.0 - at.0 % period;
    Ok(DueTimes { latest: Some(WallTime(latest)), next: Some(WallTime(latest + period)) })
}

fn with_job(name: &str, period: u64) -> Release {
    let job = JobDefinition {
        name: mail(),
        line: 1,
        service: web(),
        command: vec!["bin/mail".into()],
        schedule: every(period),
        timeout: Duration::from_secs(3600),
    };
    let definition = Definition { jobs: vec![job], ..Definition::default() };
    Release { definition: Some(definition.into()), ..release(name) }
}

/// Sample commands for the golden file.
pub(super) fn sample_mutations() -> Vec<Mutation> {
    let fence = Fence { incarnation: Incarnation(0), revision: Revision(7) };
    let run = JobRun {
        fence,
        host: h(1),
        job: mail(),
        release: with_job("b", 10),
        trigger: JobTrigger::Due(minute(1)),
        granted_at: minute(2),
        started: true,
    };
    let steps = [
        JobStep::Reschedule { schedule: Some(every(10)), now: minute(1) },
        JobStep::Grant { host: h(1), due: minute(1), now: minute(2) },
        JobStep::Revoke { fence },
        JobStep::Skip { due: minute(1), count: 0 },
        JobStep::Forget,
    ];
    let reports = [
        JobReport::Start { job: mail(), fence },
        JobReport::Ended {
            job: mail(),
            fence,
            end: JobEnd::TimedOut,
            duration: Duration::from_secs(1),
            left_processes: false,
        },
        JobReport::Running(vec![run]),
    ];
    let requests = [run_now(), Request::BreakGrant { lock: Lock::Job(mail()), fence }];
    let mut mutations =
        Vec::from(steps.map(|step| Mutation::Job { service: web(), job: mail(), step }));
    mutations.extend(reports.map(|report| Mutation::Report {
        host: h(1),
        service: web(),
        report: Report::Job(report),
    }));
    mutations.extend(requests.map(|request| Mutation::Request {
        service: web(),
        by: by("because"),
        request,
    }));
    mutations
}

fn run_now() -> Request {
    Request::RunJob { job: mail(), host: None }
}

fn stage(fixture: &mut Fixture, release: Release, downtime: bool) -> RolloutId {
    let name = release.id.to_string();
    let options = PushOptions { downtime, ..PushOptions::default() };
    fixture.submit(Request::Push {
        release,
        policy: None,
        provenance: Provenance::default(),
        options,
    });
    fixture.report_staged(&name);
    let rollout = fixture.active();
    fixture.step(Step::EndStaging { rollout, dropped: Vec::new() }).unwrap();
    rollout
}

/// Two hosts with a job that is due every ten minutes, deployed at minute 5.
fn scheduled() -> Fixture {
    let mut fixture = Fixture::at_newest_level(2);
    stage(&mut fixture, with_job("b", 10), false);
    fixture.finish_rollout();
    assert_eq!(tick(&mut fixture, 5), None);
    fixture
}

/// The job has been running on h1 since minute 10.
fn running() -> (Fixture, JobRun) {
    let mut fixture = scheduled();
    let run = tick(&mut fixture, 10).unwrap();
    assert_eq!(start(&mut fixture, &run), Reply::Done);
    (fixture, run)
}

fn plan_jobs(fixture: &Fixture, leader_clock: u64, voter_clock: u64) -> JobPlan {
    plan_after_silence(fixture, leader_clock, voter_clock, Duration::ZERO)
}

/// Plans when h1 has not reported for `silence`.
fn plan_after_silence(
    fixture: &Fixture,
    leader_clock: u64,
    voter_clock: u64,
    silence: Duration,
) -> JobPlan {
    let now = Timestamp(0) + silence;
    let mut sightings = Sightings::new(Duration::from_secs(30), Timestamp(0));
    sightings.set_voters(h(1), [h(1), h(2)].into());
    sightings.record_report(&h(1), Timestamp(0));
    sightings.record_report(&h(2), now);
    sightings.record_clock(&h(2), minute(voter_clock), now);
    let holds = plan(&fixture.fleet, &sightings, now).holds;
    let planner = JobPlanner {
        fleet: &fixture.fleet,
        sightings: &sightings,
        holds: holds.iter().map(|(hold, _)| hold).collect(),
        now,
        wall: minute(leader_clock),
        calendar: &calendar,
    };
    planner.plan()
}

/// Applies the leader's steps at minute `at`. Returns the run that is granted but not yet started,
/// if any.
fn tick(fixture: &mut Fixture, at: u64) -> Option<JobRun> {
    while let Some(mutation) = plan_jobs(fixture, at, at).mutations.pop() {
        let reply = fixture.apply(mutation);
        assert!(!matches!(reply, Reply::Refused(_)), "{reply:?}");
    }
    fixture.service().jobs().get(&mail())?.lock.clone().filter(|run| !run.started)
}

fn wait_reason(fixture: &Fixture, at: u64) -> Option<JobWait> {
    plan_jobs(fixture, at, at).forecasts[&(web(), mail())].wait.clone()
}

fn report(fixture: &mut Fixture, host: &HostId, report: JobReport) -> Reply {
    fixture.apply(Mutation::Report {
        host: host.clone(),
        service: web(),
        report: Report::Job(report),
    })
}

fn start(fixture: &mut Fixture, run: &JobRun) -> Reply {
    report(fixture, &run.host, JobReport::Start { job: mail(), fence: run.fence })
}

fn succeed(fixture: &mut Fixture, run: &JobRun, minutes: u64) {
    let duration = Duration::from_secs(minutes * 60);
    let ended = JobReport::Ended {
        job: mail(),
        fence: run.fence,
        end: JobEnd::Succeeded,
        duration,
        left_processes: false,
    };
    assert_eq!(report(fixture, &run.host, ended), Reply::Done);
}

#[test]
fn due_time_starts_once() {
    let (mut fixture, run) = running();
    assert_refused(&start(&mut fixture, &run), "not now");
    succeed(&mut fixture, &run, 1);
    for at in [11, 3, 10] {
        assert_eq!(tick(&mut fixture, at), None, "minute {at}");
    }
    let step = JobStep::Grant { host: h(2), due: minute(10), now: minute(10) };
    assert_refused(&fixture.apply(Mutation::Job { service: web(), job: mail(), step }), "not now");
    assert_eq!(fixture.service().jobs()[&mail()].last_success, Some(minute(11)));
}

#[test]
fn due_time_during_a_run_is_skipped() {
    let (mut fixture, run) = running();
    assert_eq!(tick(&mut fixture, 20), None);
    assert_refused(&fixture.submit(run_now()), "not now");
    succeed(&mut fixture, &run, 12);
    assert_eq!(tick(&mut fixture, 22), None);
    assert_eq!(fixture.service().jobs()[&mail()].last_skipped, Some(minute(20)));
    assert!(tick(&mut fixture, 30).is_some());
}

#[test]
fn only_the_latest_missed_time_runs() {
    let (mut fixture, run) = running();
    succeed(&mut fixture, &run, 1);
    assert_eq!(tick(&mut fixture, 95).unwrap().trigger, JobTrigger::Due(minute(90)));
}

#[test]
fn unstarted_grant_moves_off_a_silent_host() {
    let mut fixture = scheduled();
    let first = tick(&mut fixture, 10).unwrap();
    fixture.mark_silent(1);
    let second = tick(&mut fixture, 11).unwrap();
    assert_eq!((&second.host, &second.trigger), (&h(2), &first.trigger));
    assert_refused(&start(&mut fixture, &first), "not now");
}

#[test]
fn lost_host_keeps_the_lock_until_it_is_broken_or_departs() {
    let (mut fixture, run) = running();
    fixture.mark_silent(1);
    assert_eq!(tick(&mut fixture, 500), None);
    let mut departed = fixture.clone();
    departed.terminate(1);
    fixture.submit(Request::BreakGrant { lock: Lock::Job(mail()), fence: run.fence });
    for mut fixture in [fixture, departed] {
        assert_eq!(tick(&mut fixture, 500).unwrap().host, h(2));
    }
}

#[test]
fn changed_schedule_starts_from_now() {
    let mut fixture = scheduled();
    stage(&mut fixture, with_job("c", 7), false);
    fixture.finish_rollout();
    assert_eq!(tick(&mut fixture, 8), None);
    assert_eq!(tick(&mut fixture, 14).unwrap().release.id, id("c"));
}

#[test]
fn leader_with_a_wrong_clock_grants_nothing() {
    let plan = plan_jobs(&scheduled(), 600, 6);
    assert_eq!(plan.mutations, []);
    assert_eq!(plan.forecasts[&(web(), mail())].wait, Some(JobWait::Clock));
}

#[test]
fn enabling_jobs_runs_no_missed_time() {
    let mut fixture = scheduled();
    for host in [1, 2] {
        let mut opted_out = enrolment(host, &format!("state-{host}"));
        opted_out.declares.get_mut(&web()).unwrap().declines_jobs = true;
        fixture.apply(Mutation::Enrol(opted_out));
    }
    assert_eq!(tick(&mut fixture, 10), None);
    assert_eq!(wait_reason(&fixture, 10), Some(JobWait::Disabled));
    fixture.enrol(2);
    assert_eq!(tick(&mut fixture, 15), None);
    assert_eq!(tick(&mut fixture, 20).unwrap().host, h(2));
}

#[test]
fn migration_and_stop_refuse_a_granted_start() {
    let mut fixture = scheduled();
    let run = tick(&mut fixture, 10).unwrap();
    let mut stopped = fixture.clone();
    stopped.submit(Request::Stop);
    assert_eq!(start(&mut stopped, &run), Reply::Refused(JobWait::Stopped.into()));
    stage(&mut fixture, with_job("m", 10), false);
    fixture.grant_migration(2, "m").unwrap();
    assert_eq!(start(&mut fixture, &run), Reply::Refused(JobWait::Migration.into()));
    fixture.end_migration(2, MigrationEnd::Succeeded);
    assert_eq!(start(&mut fixture, &run), Reply::Done);
}

#[test]
fn downtime_waits_for_a_running_job() {
    let (mut fixture, run) = running();
    let rollout = stage(&mut fixture, with_job("m", 10), true);
    let stop = Step::StopHost { rollout, host: h(2) };
    assert!(
        fixture
            .step(stop.clone())
            .unwrap_err()
            .to_string()
            .contains("the job mail of web is running on h1")
    );
    succeed(&mut fixture, &run, 1);
    fixture.step(stop).unwrap();
    assert_eq!(wait_reason(&fixture, 20), Some(JobWait::Downtime));
}

#[test]
fn rise_of_the_floor_waits_for_a_running_job() {
    let schema =
        |generation, tolerates| Some(Schema { generation, tolerates, ..Schema::default() });
    let (mut fixture, run) = running();
    stage(&mut fixture, Release { schema: schema(1, 0), ..with_job("c", 10) }, false);
    fixture.finish_rollout();
    stage(&mut fixture, Release { schema: schema(2, 1), ..with_job("m", 10) }, false);
    assert!(fixture.grant_migration(2, "m").unwrap_err().to_string().contains("the job mail"));
    succeed(&mut fixture, &run, 1);
    fixture.grant_migration(2, "m").unwrap();
}

#[test]
fn rollback_removes_the_job_without_waiting() {
    let (mut fixture, run) = running();
    fixture.submit(Request::Rollback);
    fixture.report_staged("a");
    fixture.step(Step::EndStaging { rollout: fixture.active(), dropped: Vec::new() }).unwrap();
    fixture.finish_rollout();
    succeed(&mut fixture, &run, 1);
    assert_eq!(tick(&mut fixture, 20), None);
    tick(&mut fixture, 2000);
    assert!(fixture.service().jobs().is_empty());
}

#[test]
fn recovery_starts_from_now_and_restores_lost_grants() {
    let (_, lost) = running();
    let mut fixture = scheduled();
    let from = Predecessor {
        cluster: "c1".parse().unwrap(),
        last: Revision(1),
        host: h(2),
        by: by("fire"),
    };
    fixture.fleet.rebuild(RebuildParams {
        from,
        newest: Incarnation(0),
        nonce: 1,
        lost_hosts: BTreeSet::new(),
        at: minute(25),
    });
    fixture.report_availability(2, Availability::In, Cause::Infrastructure);
    report(&mut fixture, &h(2), JobReport::Running(Vec::new()));
    assert_eq!(wait_reason(&fixture, 25), Some(JobWait::Unreported(h(1))));
    report(&mut fixture, &h(1), JobReport::Running(vec![lost.clone()]));
    assert_eq!(wait_reason(&fixture, 25), Some(JobWait::Running(h(1))));
    succeed(&mut fixture, &lost, 1);
    assert_eq!(tick(&mut fixture, 25), None);
    assert!(tick(&mut fixture, 30).is_some());
}

#[test]
fn restore_over_an_adoption_keeps_job_history() {
    let (mut backup, run) = running();
    succeed(&mut backup, &run, 1);
    let before = backup.service().jobs()[&mail()].clone();
    assert!(before.last_success.is_some());

    let mut replaced = adoption::adopted([(1, adoption::holdings_of(&backup, 1))]);
    tick(&mut replaced, 5);
    assert_eq!(replaced.service().jobs()[&mail()].last_success, None);

    backup.fleet.keep_adopted(&replaced.fleet, run.fence);
    let after = &backup.service().jobs()[&mail()];
    assert_eq!(after.last, before.last);
    assert_eq!(after.last_success, before.last_success);
    assert_eq!(after.handled_until, before.handled_until);
}

#[test]
fn job_commands_need_level_5() {
    let fixture = Fixture::serving(1);
    for mutation in sample_mutations() {
        assert!(
            fixture
                .fleet
                .check_readable(&mutation)
                .unwrap_err()
                .to_string()
                .contains("fleet level 5")
        );
    }
}

#[test]
fn jobs_take_turns_on_a_full_host() {
    let mut release = with_job("b", 10);
    let jobs = &mut std::sync::Arc::make_mut(release.definition.as_mut().unwrap()).jobs;
    for number in 0..48 {
        jobs.push(JobDefinition { name: format!("a{number}").parse().unwrap(), ..jobs[0].clone() });
    }
    let mut fixture = Fixture::at_newest_level(2);
    stage(&mut fixture, release, false);
    fixture.finish_rollout();
    tick(&mut fixture, 5);

    assert_eq!(tick(&mut fixture, 10), None);
    assert_eq!(wait_reason(&fixture, 10), Some(JobWait::HostFull(h(1))));

    // The job that ends is due again, but `mail` has waited longer.
    let JobRun { job, fence, .. } =
        fixture.service().jobs().values().find_map(|it| it.lock.clone()).unwrap();
    report(&mut fixture, &h(1), JobReport::Start { job: job.clone(), fence });
    let ended = JobReport::Ended {
        job,
        fence,
        end: JobEnd::Succeeded,
        duration: Duration::ZERO,
        left_processes: false,
    };
    report(&mut fixture, &h(1), ended);
    assert!(tick(&mut fixture, 20).is_some());
}

#[test]
fn every_skipped_time_is_counted_from_level_6() {
    for (level, expected) in [(5, [0, 0]), (6, [3, 2503])] {
        let (mut fixture, run) = running();
        fixture.fleet.level = level;
        succeed(&mut fixture, &run, 32);
        assert_eq!(tick(&mut fixture, 42), None);
        let after_long_run = fixture.service().jobs()[&mail()].skipped;

        assert_eq!(tick(&mut fixture, 25_055).unwrap().trigger, JobTrigger::Due(minute(25_050)));
        let after_outage = fixture.service().jobs()[&mail()].skipped;
        assert_eq!([after_long_run, after_outage], expected);
    }
}

#[test]
fn killed_processes_are_recorded_from_level_6() {
    for (level, expected) in [(5, None), (6, Some(minute(10)))] {
        let (mut fixture, run) = running();
        fixture.fleet.level = level;
        let ended = JobReport::Ended {
            job: mail(),
            fence: run.fence,
            end: JobEnd::Succeeded,
            duration: Duration::ZERO,
            left_processes: true,
        };
        report(&mut fixture, &run.host, ended);
        assert_eq!(fixture.service().jobs()[&mail()].last_killed, expected);
    }
}

/// The job runs on h1, which has just been granted the release c.
fn granted_during_run(persistent: &str) -> (Fixture, JobRun) {
    let mut release = with_job("b", 10);
    let keys = [("persistent".into(), persistent.into())].into();
    let service = ServiceDefinition { name: web(), line: 1, keys, soak: Duration::ZERO };
    std::sync::Arc::make_mut(release.definition.as_mut().unwrap()).services.push(service);

    let mut fixture = Fixture::at_newest_level(2);
    stage(&mut fixture, release.clone(), false);
    fixture.finish_rollout();
    tick(&mut fixture, 5);
    let run = tick(&mut fixture, 10).unwrap();
    start(&mut fixture, &run);

    stage(&mut fixture, Release { id: id("c"), ..release }, false);
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.report_staged("b");
    (fixture, run)
}

/// The job last ran on h1, which is now being updated.
fn updating(persistent: &str) -> Fixture {
    let (mut fixture, run) = granted_during_run(persistent);
    succeed(&mut fixture, &run, 1);
    fixture.begin_change(1);
    fixture
}

#[test]
fn job_waits_for_an_updating_host_unless_it_is_silent() {
    let mut fixture = updating("['data']");
    assert_eq!(tick(&mut fixture, 20), None);
    assert_eq!(wait_reason(&fixture, 20), Some(JobWait::HostUpdating(h(1))));
    fixture.mark_silent(1);
    assert_eq!(tick(&mut fixture, 21).unwrap().host, h(2));
}

#[test]
fn job_waits_for_a_reboot_until_the_host_is_lost() {
    let mut fixture = updating("['data']");
    fixture.mark_silent(1);
    let mut system = fixture.host_service(1).clone();
    system.system.get_or_insert_default().silence_limit = Duration::from_secs(300);
    let host = std::sync::Arc::make_mut(fixture.fleet.hosts.get_mut(&h(1)).unwrap());
    host.services.insert(crate::ServiceName::system(), system.into());
    host.services.get_mut(&web()).unwrap().change.as_mut().unwrap().purpose = Purpose::System;

    for (silence, expected) in [(299, Some(JobWait::HostUpdating(h(1)))), (300, None)] {
        let plan = plan_after_silence(&fixture, 20, 20, Duration::from_secs(silence));
        assert_eq!(plan.forecasts[&(web(), mail())].wait, expected);
    }
}

#[test]
fn job_without_folders_leaves_an_updating_host() {
    assert_eq!(tick(&mut updating("[]"), 20).unwrap().host, h(2));
}

#[test]
fn manual_run_is_granted_during_an_update() {
    let reply = updating("['data']").submit(run_now());
    assert!(matches!(reply, Reply::JobGranted { .. }), "{reply:?}");
}

#[test]
fn new_user_goes_before_the_next_run() {
    let (mut fixture, run) = granted_during_run("['data']");
    let reason = job_folders::decline_reason(&id("c"), &run.id());
    fixture.report(1, Report::Abandoned { fence: fixture.fence(1), reason });
    succeed(&mut fixture, &run, 1);
    assert_eq!(wait_reason(&fixture, 20), Some(JobWait::NewUserFirst(h(1))));

    fixture.grant(1).unwrap();
    assert_eq!(tick(&mut fixture, 20), None);
}
