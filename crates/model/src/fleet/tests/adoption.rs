//! After a cluster is lost, a new cluster rebuilds its state from what each host has on disk (the
//! host's holdings).

use super::*;
use crate::{
    Schema,
    host::Ledger,
    secrets::{Entry, Version},
};

fn fence(revision: u64) -> Fence {
    Fence { incarnation: Incarnation::default(), revision: Revision(revision) }
}

/// The holdings of a host that has saved its current assignment.
pub(super) fn holdings_of(old: &Fixture, host: u32) -> Holdings {
    let ledger = Ledger { serving: old.host_service(host).current.clone(), ..Ledger::default() };
    let saved =
        old.fleet.assignment(&h(host)).checkpoints().next().map(|(_, checkpoint)| checkpoint);
    Holdings::of_service(&ledger, saved)
}

fn join(fixture: &mut Fixture, host: u32, holdings: Holdings) {
    let enrolment = Enrolment { holdings: [(web(), holdings)].into(), ..enrolment(host, "new") };
    assert_eq!(fixture.apply(Mutation::Enrol(enrolment)), Reply::Done);
}

pub(super) fn adopted(hosts: impl IntoIterator<Item = (u32, Holdings)>) -> Fixture {
    let mut fixture = Fixture::undeployed(0);
    fixture.apply(Mutation::RaiseLevel { level: LEVEL_5 });
    for (host, holdings) in hosts {
        join(&mut fixture, host, holdings);
    }
    fixture
}

/// Two hosts, of which `h1` has moved from `a` to `b`.
fn half_rolled_out() -> Fixture {
    let mut old = Fixture::at_newest_level(2);
    old.push_and_stage("b");
    old.start_wave(&[1]);
    old.grant(1).unwrap();
    old.finish_change(1);
    old
}

fn with_secret(mut holdings: Holdings, version: u64) -> Holdings {
    let entry = Entry { batch: u128::from(version).into(), by: "ann".into(), at: WallTime(0) };
    holdings
        .checkpoint
        .versions
        .push(Version { id: fence(version), entries: [("KEY".into(), entry)].into() }.into());
    holdings.running = holdings.running.map(|release| release.with_secrets(Some(fence(version))));
    holdings.checkpoint.summary.completed = holdings.running.iter().cloned().collect();
    Holdings { batches: [u128::from(version).into()].into(), ..holdings }
}

#[test]
fn keeps_release_rollback_target_and_policy() {
    let mut old = Fixture::at_newest_level(2);
    old.deploy("b");
    old.submit(Request::SetPolicy { policy: policy(2) });
    let new = adopted([1, 2].map(|host| (host, holdings_of(&old, host))));
    assert_eq!(new.service().completed(), [release("a"), release("b")]);
    assert_eq!(new.service().policy, policy(2));
    assert!(!new.service().is_mixed());
    assert_eq!(new.host_service(2).current, Some(release("b")));
    assert_eq!(new.fleet.incarnation.counter(), old.fleet.incarnation.counter() + 1);
}

#[test]
fn mixed_hosts_stay_unchanged_in_any_join_order() {
    let old = half_rolled_out();
    for order in [[1, 2], [2, 1]] {
        let new = adopted(order.map(|host| (host, holdings_of(&old, host))));
        assert!(new.service().is_mixed(), "{order:?}");
        assert_eq!(new.service().completed(), [release("a")], "{order:?}");
        assert!(
            new.host_service(1).counted && new.host_service(2).counted,
            "only uncounted hosts converge while mixed"
        );
    }
}

#[test]
fn mixed_fleet_refuses_restart_but_rolls_back() {
    let old = half_rolled_out();
    let mut new = adopted([1, 2].map(|host| (host, holdings_of(&old, host))));
    assert_refused(&new.submit(Request::Restart), "not now");
    new.submit(Request::Revert(Revert::default()));
    assert_eq!(new.rollout(new.active()).target, Some(release("a")));
    assert_eq!(new.part(new.active(), 1), PartState::Pending);
}

#[test]
fn rollout_completes_when_the_last_host_finishes() {
    let old = half_rolled_out();
    let mut new = adopted([1, 2].map(|host| (host, holdings_of(&old, host))));
    new.report(2, Report::CurrentRelease { release: Some(release("b")) });
    assert_eq!(new.service().completed(), [release("a"), release("b")]);
    assert!(!new.service().is_mixed());
}

#[test]
fn release_that_is_still_starting_completes_only_once_it_serves() {
    let old = half_rolled_out();
    let mut new = Fixture::undeployed(0);
    new.apply(Mutation::RaiseLevel { level: SUPPORTED_LEVEL });
    join(&mut new, 1, Holdings { is_starting: true, ..holdings_of(&old, 1) });
    assert_eq!(new.service().completed(), [release("a")]);
    new.report_availability(1, Availability::Out, Cause::Release);
    assert!(new.service().awaits_choice());

    new.report_availability(1, Availability::In, Cause::Infrastructure);
    assert_eq!(new.service().completed(), [release("a"), release("b")]);
    assert!(!new.service().is_mixed());
}

#[test]
fn migration_is_unknown_until_a_host_proves_it() {
    let mut old = Fixture::at_newest_level(2);
    old.push_accepted("m1");
    let mut new = adopted([(1, holdings_of(&old, 1))]);
    assert_eq!(new.service().migration(&release("m1"), &h(1)).label(), "unknown");
    join(&mut new, 2, Holdings { started: [id("m1")].into(), ..holdings_of(&old, 2) });
    assert_eq!(new.service().migration(&release("m1"), &h(1)), MigrationState::Succeeded);
}

#[test]
fn migration_undone_by_a_restore_is_unknown() {
    let old = Fixture::at_newest_level(2);
    let stale = Holdings {
        running: Some(release("m1")),
        started: [id("m1")].into(),
        ..holdings_of(&old, 1)
    };
    let mut newer = stale.clone();
    newer.checkpoint.revision.0 += 1;
    newer.checkpoint.summary.undone = [id("m1")].into();
    for hosts in [[(1, stale.clone()), (2, newer.clone())], [(2, newer), (1, stale)]] {
        assert_eq!(adopted(hosts).service().migration(&release("m1"), &h(1)).label(), "unknown");
    }
}

#[test]
fn takes_the_highest_floor() {
    let old = Fixture::at_newest_level(3);
    let mut saved = holdings_of(&old, 1);
    saved.checkpoint.summary.floor.generation = 3;
    let mut new = adopted([(1, saved), (2, holdings_of(&old, 2))]);
    assert_eq!(new.service().database().floor.generation, 3);

    let schema = Some(Schema { generation: 5, tolerates: 4, ..Schema::default() });
    let migrations = vec![(fence(1000), Release { schema, ..release("m5") })];
    join(&mut new, 3, Holdings { migrations, ..holdings_of(&old, 3) });
    assert_eq!(
        new.service().database().floor.generation,
        4,
        "a migration began after the checkpoint"
    );
}

#[test]
fn only_hosts_with_the_values_are_granted() {
    let old = Fixture::at_newest_level(2);
    let without = Holdings { batches: [].into(), ..with_secret(holdings_of(&old, 2), 7) };
    let new = adopted([(1, with_secret(holdings_of(&old, 1), 7)), (2, without)]);
    assert_eq!(new.service().secrets.current(), Some(fence(7)));
    assert_eq!(new.service().secrets.granted(), &[h(1)].into());
}

#[test]
fn host_with_only_older_values_needs_a_grant() {
    let old = Fixture::at_newest_level(2);
    let older = with_secret(holdings_of(&old, 1), 7);
    let mut newer = with_secret(holdings_of(&old, 2), 9);
    newer.checkpoint.revision.0 += 1;
    for hosts in [[(1, older.clone()), (2, newer.clone())], [(2, newer), (1, older)]] {
        assert_eq!(adopted(hosts).service().secrets.granted(), &[h(2)].into());
    }
}

#[test]
fn canary_of_a_paused_rollout_does_not_complete_it() {
    let mut old = half_rolled_out();
    old.submit(Request::Pause);
    assert_eq!(adopted([(1, holdings_of(&old, 1))]).service().completed(), [release("a")]);
}

#[test]
fn rolled_back_release_is_no_rollback_target() {
    let mut old = Fixture::at_newest_level(1);
    old.deploy("b");
    old.submit(Request::Rollback);
    let new = adopted([(1, Holdings { running: Some(release("a")), ..holdings_of(&old, 1) })]);
    assert_eq!(new.service().completed(), [release("a")]);
}

#[test]
fn newer_backup_keeps_staged_secrets_and_drains() {
    let mut backup = Fixture::at_newest_level(1);
    let mut holdings = Holdings { is_parked: true, ..holdings_of(&backup, 1) };
    holdings.checkpoint.summary.staged_secrets =
        [("KEY".into(), Some(Entry { batch: 1.into(), by: "ann".into(), at: WallTime(0) }))].into();
    backup.terminate(1);
    backup.fleet.keep_adopted(&adopted([(1, holdings)]).fleet, fence(1000));
    assert!(backup.service().secrets.staged().contains_key("KEY"));
    assert!(backup.host_service(1).parked.is_some());
}

#[test]
fn half_applied_secret_is_staged() {
    let old = Fixture::at_newest_level(2);
    let new = adopted([
        (1, with_secret(holdings_of(&old, 1), 7)),
        (2, with_secret(holdings_of(&old, 2), 9)),
    ]);
    assert!(new.service().is_mixed());
    assert_eq!(new.service().secrets.staged()["KEY"].as_ref().unwrap().batch, 9.into());
}

#[test]
fn cluster_with_a_history_adopts_nothing() {
    let mut fixture = Fixture::at_newest_level(1);
    let api: ServiceName = "api".parse().unwrap();
    let claim = Enrolment {
        declares: [(api.clone(), declaration())].into(),
        holdings: [(api.clone(), with_secret(holdings_of(&fixture, 1), 7))].into(),
        ..enrolment(2, "new")
    };
    fixture.apply(Mutation::Enrol(claim));
    assert_eq!(fixture.fleet.services[&api].completed(), []);
    let secrets = &fixture.fleet.services[&api].secrets;
    assert!(secrets.versions().is_empty() && !secrets.is_granted(&h(2)));
}

#[test]
fn nothing_is_adopted_below_level_5() {
    let mut fixture = Fixture::undeployed(0);
    fixture.apply(Mutation::RaiseLevel { level: LEVEL_4 });
    let mut older_voter = fixture.clone();
    join(&mut fixture, 1, holdings_of(&Fixture::at_newest_level(1), 1));
    older_voter.apply(Mutation::Enrol(enrolment(1, "new")));
    assert_eq!(fixture.fleet, older_voter.fleet);
}

#[test]
fn keeps_the_git_revision() {
    let mut old = Fixture::at_newest_level(1);
    git_revs::push_from(&mut old, "a", "1a2b");
    let new = adopted([(1, holdings_of(&old, 1))]);
    assert_eq!(new.service().git_rev(&id("a")), Some("1a2b"));
}

#[test]
fn older_backup_gets_the_git_revision() {
    let mut backup = Fixture::at_newest_level(1);
    let mut old = backup.clone();
    git_revs::push_from(&mut old, "a", "1a2b");
    backup.fleet.keep_adopted(&adopted([(1, holdings_of(&old, 1))]).fleet, fence(0));
    assert_eq!(backup.service().git_rev(&id("a")), Some("1a2b"));
}

#[test]
fn older_backup_gets_the_owner_of_kept_data() {
    let holdings = [(web(), holdings_of(&ownership::shop(), 1))].into();
    let mut replaced = adopted([]);
    replaced.apply(Mutation::Enrol(Enrolment { holdings, ..enrolment(1, "state-1") }));
    removal::remove_leaving_data(&mut replaced);
    let mut backup = adopted([]);
    backup.fleet.keep_adopted(&replaced.fleet, fence(0));
    let service = backup.service();
    assert_eq!(service.owner(), Some(&"shop".parse().unwrap()));
    assert!(service.is_removed() && service.removals()[&h(1)].is_done());
}
