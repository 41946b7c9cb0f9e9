//! A loss of the log meets work in progress, drained hosts, or a second loss.

use super::{
    losses::{choose, disk, lose_log, outdated},
    owners::{job_services, of, run_job, shop, start_job, with_vacant_worker},
    recovery::recover,
    *,
};
use crate::{Fence, policy::MigratePer};

/// Recovers from `copy`, and lets h1 join with the disk that it has now.
fn fall_back_to(fixture: &mut Fixture, copy: Fleet) {
    let disk = disk(fixture, 1);
    fixture.harness.fleet = copy;
    recover(fixture);
    fixture.harness.apply(Mutation::Enrol(disk));
}

fn restore(fixture: &mut Fixture, backup: Fleet) {
    let position = Fence { incarnation: backup.incarnation, revision: backup.revision };
    let replaced = std::mem::replace(&mut fixture.harness.fleet, backup);
    recover(fixture);
    fixture.harness.fleet.keep_adopted(&replaced, position);
}

fn record(fixture: &Fixture, host: u32) -> &HostService {
    &fixture.harness.fleet.hosts[&h(host)].services[&name(WEB)]
}

fn holdings(disk: &mut Enrolment) -> &mut Holdings {
    disk.holdings.get_mut(&name(WEB)).unwrap()
}

#[track_caller]
fn assert_job_waits_after_loss(mut fixture: Fixture) {
    lose_log(&mut fixture);
    for host in [1, 2] {
        fixture.report(host, Report::Job(JobReport::Running(Vec::new())));
    }
    let refusal = fixture.expect_refusal(WEB, run_job()).to_string();
    assert!(refusal.contains("may still be running"), "{refusal}");
}

#[test]
fn job_waits_for_a_lost_contract() {
    let mut fixture = Fixture::new();
    fixture.hanging_action = "h1 bin/contract";
    fixture.submit(WEB, set_policy(|it| it.contract_after = crate::policy::ContractAfter::Manual));
    fixture.submit(WEB, push(of("shop", &[WEB], contract_release("m"))));
    fixture.submit(WEB, Request::Contract);
    assert_job_waits_after_loss(fixture);
}

#[test]
fn rollback_after_a_lost_log_repeats_no_failed_contract() {
    let mut fixture = Fixture::new();
    fixture.failing_action = "h1 bin/contract";
    fixture.submit(WEB, set_policy(|it| it.contract_after = crate::policy::ContractAfter::Manual));
    fixture.submit(WEB, push(contract_release("b")));
    fixture.submit(WEB, Request::Contract);
    let without_contract = Release { schema: schema_release(1, 0).schema, ..plain_release("c") };
    fixture.submit(WEB, push(without_contract));

    lose_log(&mut fixture);
    assert_eq!(fixture.submit(WEB, Request::Rollback), "h1 b, h2 b");
    let contract = fixture.service(WEB).contract().unwrap();
    assert!(matches!(contract.state, MigrationState::Unknown { .. }), "{contract:?}");
}

#[test]
fn job_waits_for_a_lost_migration_per_host() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, set_policy(|it| it.migrate = MigratePer::Host));
    fixture.submit(WEB, push(of("shop", &[WEB], plain_release("b"))));
    fixture.hanging_action = "h1 bin/migrate";
    fixture.submit(WEB, push(plain_release("m")));
    assert_job_waits_after_loss(fixture);
}

#[test]
fn host_that_rejoins_must_report_its_jobs() {
    let mut fixture = shop();
    let disk = disk(&fixture, 3);
    fixture.harness.apply(Mutation::Enrol(disk));
    assert_eq!(fixture.expect_refusal(WORKER, run_job()), JobWait::Unreported(h(3)).into());
}

fn migrating_in_downtime() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.hanging_action = "h1 bin/migrate";
    fixture.submit(WEB, push_with(schema_release(1, 0), &[], true));
    fixture
}

#[test]
fn tolerated_release_stays_down_during_a_lost_downtime() {
    let mut fixture = migrating_in_downtime();
    assert_eq!(lose_log(&mut fixture), "");
    fixture.assert_held("migration_unknown");
    fixture.expect_refusal(WEB, Request::Revert(Revert::default()));

    assert_eq!(fixture.submit(WEB, resolve("m1", Verdict::Retry)), "");
    fixture.assert_held("database_migrated");
    assert_eq!(fixture.submit(WEB, Request::Revert(Revert::default())), "h1 a, h2 a");
}

#[test]
fn recovered_downtime_assumes_its_migration() {
    let mut fixture = migrating_in_downtime();
    recover(&mut fixture);
    assert!(!fixture.service(WEB).fits(&plain_release("a")));
}

#[test]
fn rollback_ends_the_hold_although_hosts_run_its_release() {
    let mut fixture = Fixture::new();
    fixture
        .harness
        .fleet
        .services
        .get_mut(&name(WEB))
        .unwrap()
        .edit(|it| it.broken = [plain_release("a").id].into());
    fixture.submit(WEB, Request::Revert(Revert::default()));
    assert!(fixture.service(WEB).fits(&plain_release("a")));
}

#[test]
fn adopted_partner_does_not_migrate_again() {
    let mut fixture = Fixture::partners();
    fixture.submit(WORKER, push(plain_release("m")));
    let [first, second] = [1, 3].map(|host| disk(&fixture, host));
    fixture.harness = Harness::new();
    fixture.harness.apply(Mutation::RaiseLevel { level: SUPPORTED_LEVEL });
    for disk in [enrolment(4, WORKER, false), first, second] {
        fixture.harness.apply(Mutation::Enrol(disk));
    }
    assert!(!fixture.service(WEB).will_migrate(&plain_release("m")));
}

fn adopt(disk: Enrolment) -> Fixture {
    let mut fixture = Fixture { harness: Harness::new(), ..Fixture::new() };
    fixture.harness.apply(Mutation::RaiseLevel { level: SUPPORTED_LEVEL });
    fixture.harness.apply(Mutation::Enrol(disk));
    fixture
}

#[test]
fn aborted_first_release_is_not_adopted_as_completed() {
    let mut disk = disk(&Fixture::new(), 1);
    holdings(&mut disk).checkpoint.summary.completed.clear();
    assert_eq!(adopt(disk).service(WEB).last_completed(), None);
}

#[test]
fn lost_version_of_secrets_is_not_awaited() {
    let mut disk = disk(&Fixture::new(), 1);
    let saved = &mut holdings(&mut disk).checkpoint;
    let release = contract_release("b").with_secrets(Some(saved.position()));
    saved.summary.completed = vec![release.clone()];

    let fixture = adopt(disk);
    let service = fixture.service(WEB);
    assert_eq!(
        service.secrets.check(&h(1), record(&fixture, 1), &release),
        Err(MissingSecrets::Outdated)
    );
    assert_eq!(service.contract().unwrap().release.secrets, None);
}

#[test]
fn adopted_checkpoint_has_a_milestone_to_compare() {
    let mut fixture = Fixture::new();
    lose_log(&mut fixture);
    assert!(holdings(&mut disk(&fixture, 1)).checkpoint.summary.safeguards.milestone.is_some());
}

#[test]
fn recovered_adoption_asks_about_a_newer_disk() {
    let mut fixture = Fixture::new();
    lose_log(&mut fixture);
    let copy = fixture.harness.fleet.clone();
    fixture.submit(WEB, push(plain_release("b")));
    fall_back_to(&mut fixture, copy);
    assert!(record(&fixture, 1).claim().is_some());
}

#[test]
fn chosen_disk_ends_the_logs_stop() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, Request::Stop);
    let copy = fixture.harness.fleet.clone();
    fixture.submit(WEB, Request::Start);
    fall_back_to(&mut fixture, copy);
    choose(&mut fixture, Some(1));
    assert_eq!(record(&fixture, 2).change.as_ref().unwrap().purpose, Purpose::Converge);
}

#[test]
fn newer_claim_outlasts_the_choice_of_an_older_disk() {
    let (mut fixture, older) = outdated();
    let mut newer = Enrolment { host: h(2), ..older.clone() };
    holdings(&mut newer)
        .checkpoint
        .summary
        .safeguards
        .milestone
        .as_mut()
        .unwrap()
        .fence
        .revision
        .0 += 1;
    for disk in [older, newer] {
        fixture.harness.apply(Mutation::Enrol(disk));
    }
    choose(&mut fixture, Some(1));
    assert!(record(&fixture, 2).claim().is_some());
}

#[test]
fn claimant_gets_no_slot_to_drain() {
    let (mut fixture, disk) = outdated();
    fixture.harness.apply(Mutation::Enrol(disk));
    assert_eq!(fixture.submit(WEB, Request::Drain { host: h(1) }), "");
    assert_eq!(record(&fixture, 1).change, None);
}

#[test]
fn drained_claimant_leaves_the_logs_rollout() {
    let (_, mut disk) = outdated();
    holdings(&mut disk).checkpoint.is_drained = true;
    let mut fixture = Fixture::new();
    fixture.harness.submit(&name(WEB), push(plain_release("b")));
    recover(&mut fixture);
    fixture.harness.apply(Mutation::Enrol(disk));
    assert_eq!(choose(&mut fixture, None), Reply::Done);
    assert!(!fixture.service(WEB).active().unwrap().has_host(&h(1)));
}

#[test]
fn release_of_a_parked_or_unknown_host_is_recorded_at_once() {
    for (host, is_parked) in [(1, true), (4, false)] {
        let (mut fixture, mut disk) = outdated();
        holdings(&mut disk).is_parked = is_parked;
        fixture.harness.apply(Mutation::Enrol(Enrolment { host: h(host), ..disk }));
        assert_eq!(record(&fixture, host).current, Some(plain_release("m")));
    }
}

#[test]
fn restore_ends_a_rollout_that_has_failed_since() {
    let mut fixture = Fixture::new();
    fixture.harness.submit(&name(WEB), push(plain_release("b")));
    let backup = fixture.harness.fleet.clone();
    fixture.failing_action = "h1 b";
    fixture.run();
    lose_log(&mut fixture);
    restore(&mut fixture, backup);
    assert_eq!(fixture.service(WEB).active_id(), None);
}

#[test]
fn restore_keeps_the_freeze_of_an_empty_cluster() {
    let mut fixture = adopt(enrolment(1, WEB, false));
    fixture.harness.apply(Mutation::Freeze { by: Operator::new("ann", "disks lost") });
    restore(&mut fixture, Fixture::new().harness.fleet);
    assert!(fixture.harness.fleet.freeze().is_some());
}

#[test]
fn outdated_disk_or_backup_does_not_link_a_new_owner() {
    let old = shop();
    let mut fixture = with_vacant_worker();
    fixture.submit(WORKER, push(of("mail", &[WORKER], schema_release(9, 8))));
    lose_log(&mut fixture);
    fixture.harness.apply(Mutation::Enrol(Enrolment { host: h(4), ..disk(&old, 1) }));
    assert_eq!(fixture.service(WORKER).database().partners, []);

    restore(&mut fixture, old.harness.fleet);
    assert_eq!(fixture.service(WORKER).database().partners, []);
    assert_eq!(fixture.floor(), 4);
}

#[test]
fn service_without_a_completed_release_has_a_former_owner() {
    let mut fixture = Fixture::new();
    fixture.enrol(4, "api", false);
    fixture.failing_action = "h4 b";
    fixture.submit("api", push(of("shop", &["api"], plain_release("b"))));
    fixture.enrol(4, WEB, false);
    fixture.submit("api", Request::Remove(RemovalRequest::default()));
    assert_eq!(
        StoredService::from(fixture.service("api").clone()).former_owner,
        "shop".parse().ok()
    );
}

#[test]
fn new_owner_does_not_take_a_job_of_the_former_one() {
    let mut fixture = with_vacant_worker();
    fixture.submit(WEB, push(of("shop", &[WORKER, WEB], schema_release(6, 4))));
    fixture.submit(WORKER, push(of("mail", &[WORKER], plain_release("b"))));
    for service in [WEB, WORKER] {
        start_job(&mut fixture, service);
    }
}

#[test]
fn job_moves_in_a_renaming_push() {
    let mut fixture = shop();
    let mut request = push(of("store", &[WEB], schema_release(6, 4)));
    if let Request::Push { options, .. } = &mut request {
        options.rename_from = "shop".parse().ok();
    }
    fixture.submit(WEB, request);
    assert_eq!(job_services(&fixture), [WEB]);
}

#[test]
fn migration_whose_success_was_saved_needs_no_verdict() {
    let mut fixture = Fixture::new();
    fixture.failing_action = "h1 m";
    fixture.submit(WEB, push_with(plain_release("m"), &[WORKER], true));
    lose_log(&mut fixture);
    assert!(!fixture.service(WEB).will_migrate(&plain_release("m")));
    let fix = crate::advice::Remedy::PushFix(vec![name(WEB), name(WORKER)]);
    assert!(
        fixture
            .harness
            .holds
            .iter()
            .any(|(hold, _)| hold.ends_when().remedies().next() == Some(&fix))
    );
}

#[test]
fn push_warns_of_an_unsettled_migration() {
    let mut fixture = migrating_in_downtime();
    lose_log(&mut fixture);
    fixture.submit(WEB, push(schema_release(2, 0)));
    let (_, push) = fixture.service(WEB).rollouts().last_key_value().unwrap();
    assert!(push.warnings.iter().any(|it| matches!(it, Warning::UnsettledMigration { .. })));
}

#[test]
fn disk_below_a_later_floor_cannot_be_chosen() {
    let (mut fixture, disk) = outdated();
    fixture.wait(60);
    fixture.submit(WEB, push_with(schema_release(1, 1), &[], true));
    fixture.harness.apply(Mutation::Enrol(disk));
    assert!(matches!(choose(&mut fixture, Some(1)), Reply::Refused(Refusal::BelowFloor { .. })));
}

#[test]
fn lost_migration_of_a_new_owner_leaves_the_partners_alone() {
    let mut fixture = shop();
    let grant = Fence {
        incarnation: fixture.harness.fleet.incarnation,
        revision: fixture.harness.fleet.revision,
    };
    recover(&mut fixture);
    let migrated = [(name(WORKER), (grant, of("mail", &[WORKER], schema_release(9, 8))))].into();
    fixture.harness.apply(Mutation::Enrol(Enrolment { migrated, ..enrolment(3, WORKER, false) }));
    assert_eq!(fixture.floor(), 4);
}

#[test]
fn chosen_disk_keeps_the_migrations_of_other_hosts() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, set_policy(|it| it.migrate = MigratePer::Host));
    fixture.submit(WEB, push(plain_release("m")));
    let copy = fixture.harness.fleet.clone();
    fixture.submit(WEB, Request::Quarantine { release: plain_release("b").id });
    let mut disk = disk(&fixture, 1);
    holdings(&mut disk).started.insert(plain_release("m").id);
    fixture.harness.fleet = copy;
    recover(&mut fixture);
    fixture.harness.apply(Mutation::Enrol(disk));
    assert_eq!(choose(&mut fixture, Some(1)), Reply::Done);
    assert_eq!(
        fixture.service(WEB).migration(&plain_release("m"), &h(2)),
        MigrationState::Succeeded
    );
}

#[test]
fn lost_move_of_a_job_is_a_claim_in_its_old_service() {
    let mut fixture = shop();
    let copy = fixture.harness.fleet.clone();
    fixture.submit(WEB, push(of("shop", &[WEB], schema_release(6, 4))));
    let disk = disk(&fixture, 3);
    fixture.harness.fleet = copy;
    recover(&mut fixture);
    fixture.harness.apply(Mutation::Enrol(disk));
    assert!(fixture.expect_refusal(WORKER, run_job()).to_string().contains("newer state"));
}

#[test]
fn late_partner_is_linked_during_a_migration() {
    let old = Fixture::partners();
    let mut fixture = adopt(enrolment(1, WEB, false));
    fixture.hanging_action = "h1 bin/migrate";
    fixture.submit(WEB, push(plain_release("m")));
    fixture.harness.fleet.has_adopted = true;
    fixture.harness.apply(Mutation::Enrol(disk(&old, 3)));
    assert_eq!(fixture.service(WEB).database().partners, [name(WORKER)]);
}

#[test]
fn chosen_disk_does_not_undo_a_revocation() {
    let (mut fixture, mut disk) = outdated();
    holdings(&mut disk).batches.insert(1_u128.into());
    fixture.harness.apply(Mutation::Enrol(disk));
    let revocation = SecretsGrant { hosts: [h(1)].into(), future_hosts: true, revoke: true };
    fixture.submit(WEB, Request::GrantSecrets(revocation));
    choose(&mut fixture, Some(1));
    assert!(!fixture.service(WEB).secrets.is_granted(&h(1)));
    assert!(fixture.service(WEB).secrets.is_revoked(&h(1)));
}

#[test]
fn quarantined_release_of_the_log_does_not_stay_current() {
    let (mut fixture, mut disk) = outdated();
    holdings(&mut disk).checkpoint.summary.completed.clear();
    fixture.harness.apply(Mutation::Enrol(disk));
    choose(&mut fixture, Some(1));
    assert_eq!(fixture.service(WEB).last_completed(), None);
}

#[test]
fn parked_host_below_the_floor_stays_drained() {
    let mut fixture = Fixture::new();
    let mut disk = Enrolment { host: h(4), ..disk(&fixture, 1) };
    holdings(&mut disk).is_parked = true;
    fixture.submit(WEB, push_with(schema_release(1, 1), &[], true));
    fixture.harness.apply(Mutation::Enrol(disk));
    assert!(record(&fixture, 4).parked.is_some());
}

#[test]
fn new_owner_cannot_roll_back_to_the_former_one() {
    let mut fixture = with_vacant_worker();
    fixture.submit(WORKER, push(of("mail", &[WORKER], plain_release("b"))));
    let to = Some(plain_release("a").id);
    fixture.expect_refusal(WORKER, Request::Revert(Revert { to, ..Revert::default() }));
}

#[test]
fn disk_is_ahead_once_a_queued_push_has_become_active() {
    let mut fixture = Fixture::new();
    fixture.hanging_action = "h1 bin/migrate";
    for release in ["m", "c"] {
        fixture.submit(WEB, push(plain_release(release)));
    }
    let mut disk = disk(&fixture, 1);
    let saved = holdings(&mut disk);
    saved.checkpoint.summary.targets.remove(0);
    assert_eq!(fixture.harness.fleet.differences(fixture.service(WEB), saved), ["open rollouts"]);
}

#[test]
fn adopted_migration_stays_per_host_after_a_change_of_policy() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, set_policy(|it| it.migrate = MigratePer::Host));
    fixture.submit(WEB, push(plain_release("m")));
    fixture.submit(WEB, set_policy(|it| it.migrate = MigratePer::Fleet));
    lose_log(&mut fixture);
    assert_eq!(fixture.service(WEB).migration(&plain_release("m"), &h(4)), MigrationState::Never);
}

/// The disk of h1, which still runs `c` during the return to `b`.
fn disk_during_undo() -> Enrolment {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, push(plain_release("b")));
    let mut disk = disk(&fixture, 1);
    holdings(&mut disk).checkpoint.summary.targets = vec![plain_release("b")];
    holdings(&mut disk).running = Some(plain_release("c"));
    disk
}

#[test]
fn rollback_finishes_an_interrupted_undo() {
    let fixture = adopt(disk_during_undo());
    assert_eq!(fixture.service(WEB).rollback_target(), Some(&plain_release("b")));
}

#[test]
fn stuck_host_of_a_mixed_adoption_has_a_hold() {
    let mut disk = disk_during_undo();
    holdings(&mut disk).stuck_reason = Some("it exits".into());
    let mut fixture = adopt(disk);
    fixture.run();
    fixture.assert_held("host_failed");
}

#[test]
fn host_stays_stuck_when_its_slot_from_an_outdated_log_ends() {
    let mut fixture = Fixture::new();
    fixture.hanging_action = "h1 b";
    fixture.submit(WEB, push(plain_release("b")));
    let fence = record(&fixture, 1).change.as_ref().unwrap().fence;
    let mut disk = disk(&fixture, 1);
    holdings(&mut disk).stuck_reason = Some("it exits".into());

    recover(&mut fixture);
    fixture.harness.apply(Mutation::Enrol(disk));
    fixture.report(1, Report::Abandoned { fence, reason: "it ended before the recovery".into() });
    assert!(record(&fixture, 1).was_stuck);
}

#[test]
fn chosen_disk_does_not_forget_a_later_downtime() {
    let (mut fixture, disk) = outdated();
    fixture.wait(60);
    fixture.submit(WEB, push_with(plain_release("m2"), &[], true));
    fixture.harness.apply(Mutation::Enrol(disk));
    assert_eq!(choose(&mut fixture, Some(1)), Reply::Done);
    assert!(!fixture.service(WEB).fits(&plain_release("m")));
}

/// The disk of h1 joins an outdated log while h2 migrates `release` in a downtime.
fn claim_during_downtime(release: Release) -> Fixture {
    let (mut fixture, disk) = outdated();
    fixture.wait(60);
    fixture.hanging_action = "h2 bin/migrate";
    fixture.submit(WEB, Request::Drain { host: h(1) });
    fixture.submit(WEB, push_with(release, &[], true));
    assert_eq!(fixture.service(WEB).migration_lock().unwrap().host, h(2));
    fixture.harness.apply(Mutation::Enrol(disk));
    fixture
}

fn roll_back_to(release: &str) -> Request {
    Request::Revert(Revert { to: Some(plain_release(release).id), ..Revert::default() })
}

#[test]
fn chosen_disk_stays_down_during_the_logs_migration() {
    for release in [plain_release("m2"), schema_release(1, 0)] {
        let mut fixture = claim_during_downtime(release);
        assert_eq!(choose(&mut fixture, Some(1)), Reply::Done);
        assert_eq!(fixture.run(), "");
        assert_eq!(
            fixture.expect_refusal(WEB, roll_back_to("m")),
            Rejection::MigrationRunning { service: name(WEB) }.into()
        );

        fixture.end_task(MigrationEnd::Succeeded);
        fixture.submit(WEB, roll_back_to("m"));
        fixture.submit(WEB, Request::Admit { host: h(1) });
        let running = &record(&fixture, 2).current;
        assert_eq!(*running, Some(plain_release("m")), "{:?}", fixture.harness.holds);
    }
}

#[test]
fn chosen_disk_does_not_settle_the_logs_migration() {
    for release in [plain_release("m2"), schema_release(1, 0)] {
        let mut fixture = claim_during_downtime(release);
        fixture.submit(WEB, Request::BreakMigrationLock);
        assert_eq!(choose(&mut fixture, Some(1)), Reply::Done);
        let refusal = fixture.expect_refusal(WEB, roll_back_to("m"));
        assert!(matches!(refusal, Refusal::Rejected(Rejection::MigrationResultUnknown { .. })));
    }
}

#[test]
fn lost_rename_raises_the_floor() {
    let mut fixture = shop();
    fixture.submit(WORKER, push(of("shop", &[WORKER], schema_release(6, 4))));
    let copy = fixture.harness.fleet.clone();
    let mut request = push(of("store", &[WEB], schema_release(7, 5)));
    if let Request::Push { options, .. } = &mut request {
        options.rename_from = "shop".parse().ok();
    }
    fixture.submit(WEB, request);
    assert_eq!(fixture.floor(), 5);

    fall_back_to(&mut fixture, copy);
    assert_eq!(choose(&mut fixture, None), Reply::Done);
    assert_eq!(fixture.floor(), 5);
}

#[test]
fn lost_takeover_does_not_raise_the_floor() {
    let mut taken = with_vacant_worker();
    taken.submit(WORKER, push(of("mail", &[WORKER], schema_release(9, 8))));
    let mut fixture = shop();
    recover(&mut fixture);
    fixture.harness.apply(Mutation::Enrol(disk(&taken, 3)));
    assert_eq!(choose(&mut fixture, None), Reply::Done);
    assert_eq!(fixture.floor(), 4);
}
