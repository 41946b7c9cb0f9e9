//! The log, or its end, is lost while the hosts keep their disks.

use super::{recovery::recover, *};
use crate::{Fence, host::Ledger};

fn saved(fixture: &Fixture, host: u32) -> Checkpoints {
    let mut saved = Checkpoints::default();
    saved.receive(&"c1-x".parse().unwrap(), &mut fixture.harness.fleet.assignment(&h(host)));
    saved
}

/// The enrolment with which a host would join another cluster now.
pub(super) fn disk(fixture: &Fixture, host: u32) -> Enrolment {
    let (service, checkpoint) = saved(fixture, host).services.pop_first().unwrap();
    let serving = fixture.harness.fleet.hosts[&h(host)].services[&service].current.clone();
    let mut holdings =
        Holdings::of_service(&Ledger { serving, ..Ledger::default() }, Some(checkpoint));
    holdings.started.insert(plain_release("a").id);
    Enrolment {
        holdings: [(service.clone(), holdings)].into(),
        ..enrolment(host, service.as_str(), false)
    }
}

/// Replaces the cluster with a new one that adopts the hosts. Returns their actions.
pub(super) fn lose_log(fixture: &mut Fixture) -> String {
    let disks = [1, 2, 3].map(|host| disk(fixture, host));
    fixture.harness = Harness::new();
    fixture.harness.apply(Mutation::RaiseLevel { level: SUPPORTED_LEVEL });
    for disk in disks {
        let host = disk.host.clone();
        let is_running = disk.holdings.values().any(|holdings| holdings.running.is_some());
        fixture.harness.apply(Mutation::Enrol(disk));
        if is_running {
            // The fixture's hosts answer this by reporting that they are in service.
            fixture.harness.apply(Mutation::MarkSilent { host });
        }
    }
    fixture.run()
}

/// A fleet recovered from a log that ends before the push of `m`, and the newer disk of h1.
pub(super) fn outdated() -> (Fixture, Enrolment) {
    let mut fixture = Fixture::new();
    let copy = fixture.harness.fleet.clone();
    fixture.submit(WEB, push(plain_release("m")));
    fixture.submit(WEB, Request::Quarantine { release: plain_release("a").id });
    let disk = disk(&fixture, 1);
    fixture.harness.fleet = copy;
    recover(&mut fixture);
    (fixture, disk)
}

fn blocked() -> Fixture {
    let (mut fixture, disk) = outdated();
    fixture.harness.apply(Mutation::Enrol(disk));
    assert_eq!(fixture.run(), "");
    fixture.assert_held("disk_ahead");
    fixture
}

pub(super) fn choose(fixture: &mut Fixture, host: Option<u32>) -> Reply {
    fixture
        .harness
        .apply(Mutation::Choose { disk: host.map(h), by: Operator::new("ann", "checked") })
}

#[test]
fn newer_disk_blocks_only_its_service() {
    let mut fixture = blocked();
    fixture.expect_refusal(WEB, push(plain_release("b")));
    fixture.expect_refusal(WORKER, push_with(plain_release("b"), &[WEB], false));
    assert_eq!(fixture.enrol(4, WEB, false), "");
    assert_eq!(fixture.submit(WORKER, push(plain_release("b"))), "h3 b");
}

#[test]
fn chosen_disk_updates_the_other_hosts_without_migrating() {
    let mut fixture = blocked();
    assert_ne!(choose(&mut fixture, Some(2)), Reply::Done);
    assert_eq!(choose(&mut fixture, Some(1)), Reply::Done);
    assert_eq!(fixture.run(), "h2 m");
    assert_eq!(fixture.expect_refusal(WEB, push(plain_release("a"))).label(), "quarantined");
}

#[test]
fn chosen_log_takes_the_host_back() {
    let mut fixture = blocked();
    assert_eq!(choose(&mut fixture, None), Reply::Done);
    assert_eq!(fixture.run(), "h1 a");
}

#[test]
fn exclusion_ends_the_claim() {
    let mut fixture = blocked();
    fixture.submit(WEB, Request::Exclude { host: h(1) });
    assert_eq!(fixture.submit(WEB, push(plain_release("b"))), "h2 b");
    assert_eq!(fixture.submit(WEB, Request::Include { host: h(1) }), "h1 b");
}

#[test]
fn restored_backup_counts_as_the_choice() {
    let (mut fixture, disk) = outdated();
    fixture.harness.fleet.prefer_log();
    fixture.harness.apply(Mutation::Enrol(disk));
    fixture.report(1, Report::CurrentRelease { release: Some(plain_release("m")) });
    assert_eq!(fixture.run(), "h1 a");
}

#[test]
fn lagging_replica_is_ignored_without_a_question() {
    let mut fixture = Fixture::new();
    let mut lagging = fixture.harness.fleet.assignment(&h(1));
    fixture.submit(WEB, push(plain_release("b")));
    let holdings = disk(&fixture, 1).holdings.remove(&name(WEB)).unwrap();
    assert_eq!(
        saved(&fixture, 1).receive(&"c1-x".parse().unwrap(), &mut lagging),
        [name(WEB)].into()
    );
    assert!(lagging.services.is_empty());

    // The report may arrive at any later time, also after its milestone has left the trail.
    for number in 0..10 {
        fixture.submit(WEB, push(plain_release(&format!("c{number}"))));
        let before = fixture.harness.fleet.hosts.clone();
        fixture.report(1, Report::Disk(holdings.clone().into()));
        assert_eq!(fixture.harness.fleet.hosts, before);
    }
}

#[test]
fn adoption_keeps_quarantine_and_freeze() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, Request::Quarantine { release: plain_release("b").id });
    fixture.harness.apply(Mutation::Freeze { by: Operator::new("ann", "holidays") });
    lose_log(&mut fixture);
    assert_eq!(fixture.expect_refusal(WEB, push(plain_release("b"))).label(), "quarantined");
    assert_eq!(fixture.harness.fleet.freeze().unwrap().by.reason, "holidays");
}

#[test]
fn only_an_operator_ends_a_lost_downtime() {
    let mut fixture = Fixture::new();
    fixture.failing_action = "h1 m";
    fixture.submit(WEB, push_with(plain_release("m"), &[], true));
    assert_eq!(lose_log(&mut fixture), "");
    fixture.assert_held("database_migrated");
    fixture.expect_refusal(WEB, Request::Restart);

    fixture.failing_action = "h1 fix";
    assert_eq!(fixture.submit(WEB, push(plain_release("fix"))), "h1 fix");
    assert_eq!(fixture.submit(WEB, Request::Revert(Revert::default())), "h1 a, h2 a");
}

#[test]
fn checkpoint_outlasts_an_assignment_without_its_service() {
    let fixture = Fixture::new();
    let mut saved = saved(&fixture, 1);
    saved.receive(&"r2-x".parse().unwrap(), &mut fixture.harness.fleet.assignment(&h(3)));
    assert!(saved.services.contains_key(&name(WEB)));
}

#[test]
fn log_is_suggested_first_after_a_later_push() {
    let (mut fixture, disk) = outdated();
    fixture.wait(60);
    fixture.submit(WEB, push(plain_release("c")));
    fixture.harness.apply(Mutation::Enrol(disk));
    fixture.run();
    let advice = fixture.harness.holds[0].0.ends_when();
    assert_eq!(advice.remedies().next(), Some(&crate::advice::Remedy::Choose(None)));
}

#[test]
fn newer_disk_of_an_idle_host_blocks_the_old_release() {
    let (mut fixture, mut disk) = outdated();
    let checkpoint = disk.holdings.remove(&name(WEB)).unwrap().checkpoint;
    fixture.harness.apply(Mutation::Enrol(enrolment(4, WEB, false)));
    fixture.report(4, Report::Disk(Holdings { checkpoint, ..Holdings::default() }.into()));
    assert_eq!(fixture.run(), "");
    fixture.assert_held("disk_ahead");
}

#[test]
fn restore_keeps_a_quarantine_from_after_the_adoption() {
    let mut fixture = Fixture::new();
    let mut backup = fixture.harness.fleet.clone();
    let position = Fence { incarnation: backup.incarnation, revision: backup.revision };
    fixture.submit(WEB, push(plain_release("b")));
    lose_log(&mut fixture);
    fixture.submit(WEB, Request::Quarantine { release: plain_release("a").id });

    backup.keep_adopted(&fixture.harness.fleet, position);
    assert!(backup.services[&name(WEB)].quarantine().contains_key(&plain_release("a").id));
}

/// The backup, after a restore over a cluster that has adopted `web` and then removed it.
fn restore_over_removal(mut fixture: Fixture, mut backup: Fleet) -> Service {
    let position = Fence { incarnation: backup.incarnation, revision: backup.revision };
    lose_log(&mut fixture);
    for host in [1, 2] {
        let mut enrolment = enrolment(host, WEB, false);
        enrolment.declares.clear();
        fixture.harness.apply(Mutation::Enrol(enrolment));
    }
    fixture.submit(WEB, Request::Remove(RemovalRequest::default()));
    assert!(fixture.service(WEB).is_removed());

    backup.keep_adopted(&fixture.harness.fleet, position);
    backup.services[&name(WEB)].clone()
}

#[test]
fn restore_holds_the_old_release_of_a_service_removed_after_its_adoption() {
    let mut fixture = Fixture::new();
    let backup = fixture.harness.fleet.clone();
    fixture.submit(WEB, push_with(plain_release("m"), &[], true));

    let web = restore_over_removal(fixture, backup);
    assert_eq!(web.last_completed(), Some(&plain_release("a")));
    assert!(!web.fits(&plain_release("a")));
    assert!(!web.will_migrate(&plain_release("m")));
}

#[test]
fn restore_keeps_the_floor_of_a_service_removed_after_its_adoption() {
    let mut fixture = Fixture::new();
    let backup = fixture.harness.fleet.clone();
    fixture.submit(WEB, push_with(schema_release(2, 2), &[], true));
    assert_eq!(restore_over_removal(fixture, backup).database().floor.generation, 2);
}

#[test]
fn restore_over_a_state_without_a_release_keeps_its_policy_and_holds_the_old_release() {
    let mut fixture = Fixture::new();
    let mut backup = fixture.harness.fleet.clone();
    let position = Fence { incarnation: backup.incarnation, revision: backup.revision };
    fixture.submit(WEB, set_policy(|it| it.downtime = true));
    fixture.submit(WEB, push(plain_release("m")));

    // A service that was removed and declared again leaves such a disk.
    let mut enrolment = disk(&fixture, 1);
    let holdings = enrolment.holdings.get_mut(&name(WEB)).unwrap();
    holdings.checkpoint.summary.completed.clear();
    holdings.running = None;
    holdings.migrations.push((holdings.checkpoint.position(), plain_release("m")));
    let mut adopted = Harness::new();
    adopted.apply(Mutation::RaiseLevel { level: SUPPORTED_LEVEL });
    adopted.apply(Mutation::Enrol(enrolment));

    backup.keep_adopted(&adopted.fleet, position);
    let web = &backup.services[&name(WEB)];
    assert_eq!(web.last_completed(), Some(&plain_release("a")));
    assert!(!web.fits(&plain_release("a")));
    assert!(web.policy.downtime);
}

#[test]
fn up_to_date_backup_does_not_hold_a_service_removed_after_its_adoption() {
    let fixture = Fixture::new();
    let backup = fixture.harness.fleet.clone();
    assert!(restore_over_removal(fixture, backup).fits(&plain_release("a")));
}

#[test]
fn newer_backup_keeps_only_quarantines_from_after_the_adoption() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, Request::Quarantine { release: plain_release("b").id });
    let saved = fixture.harness.fleet.clone();
    fixture.submit(WEB, Request::ReleaseQuarantine { release: plain_release("b").id });
    fixture.harness.submit(&name(WEB), push(plain_release("c")));
    let mut backup = std::mem::replace(&mut fixture.harness.fleet, saved);
    let position = Fence { incarnation: backup.incarnation, revision: backup.revision };
    lose_log(&mut fixture);
    fixture.submit(WEB, Request::Quarantine { release: plain_release("c").id });

    backup.keep_adopted(&fixture.harness.fleet, position);
    let web = &backup.services[&name(WEB)];
    assert_eq!(Vec::from_iter(web.quarantine().keys()), [&plain_release("c").id]);
    assert_eq!(web.active_id(), None);
}

#[test]
fn restored_backup_overrules_an_idle_host() {
    let (mut fixture, mut disk) = outdated();
    fixture.harness.fleet.prefer_log();
    let checkpoint = disk.holdings.remove(&name(WEB)).unwrap().checkpoint;
    fixture.harness.apply(Mutation::Enrol(enrolment(4, WEB, false)));
    fixture.report(4, Report::Disk(Holdings { checkpoint, ..Holdings::default() }.into()));
    assert_eq!(fixture.run(), "h4 a");
}

#[test]
fn snapshot_of_a_restored_cluster_causes_the_question() {
    let (mut fixture, _) = outdated();
    fixture.harness.fleet.prefer_log();
    let snapshot = fixture.harness.fleet.clone();
    fixture.submit(WEB, push(plain_release("b")));
    let holdings = disk(&fixture, 1).holdings.remove(&name(WEB)).unwrap();
    fixture.harness.fleet = snapshot;

    // The first report raises the incarnation, which must not make the second one look old.
    for host in [1, 2] {
        fixture.report(host, Report::Disk(holdings.clone().into()));
        assert!(fixture.harness.fleet.hosts[&h(host)].services[&name(WEB)].claim().is_some());
    }
}
