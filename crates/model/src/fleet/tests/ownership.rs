//! A service accepts only the releases of its own application.

use super::*;
use crate::definition::{Definition, ServiceDefinition};

fn app_release(id: &str, application: &str) -> Release {
    let service = ServiceDefinition {
        name: web(),
        line: 1,
        keys: BTreeMap::new(),
        soak: std::time::Duration::ZERO,
    };
    let name = Some(application.parse().unwrap());
    let definition = Definition { name, services: vec![service], ..Definition::default() };
    Release { definition: Some(Arc::new(definition)), ..release(id) }
}

fn push(fixture: &mut Fixture, release: Release, rename_from: Option<&str>) -> Reply {
    let rename_from = rename_from.map(|name| name.parse().unwrap());
    let options = PushOptions { rename_from, ..PushOptions::default() };
    fixture.submit(Request::Push {
        release,
        policy: None,
        provenance: Provenance::default(),
        options,
    })
}

fn deploy(fixture: &mut Fixture, release: &Release, rename_from: Option<&str>) -> RolloutId {
    let reply = push(fixture, release.clone(), rename_from);
    let Reply::Accepted(rollout) = reply else { panic!("{reply:?}") };
    fixture.report_staged(release.id.as_str());
    fixture.step(Step::EndStaging { rollout, dropped: Vec::new() }).unwrap();
    fixture.finish_rollout();
    rollout
}

pub(super) fn shop() -> Fixture {
    let mut fixture = Fixture::at_newest_level(1);
    deploy(&mut fixture, &app_release("b", "shop"), None);
    fixture
}

fn is_wrong_application(reply: &Reply) -> bool {
    matches!(reply, Reply::Refused(Refusal::Rejected(Rejection::OtherApplication { .. })))
}

#[test]
fn other_application_is_refused() {
    let mut fixture = shop();
    assert!(is_wrong_application(&push(&mut fixture, app_release("c", "wiki"), None)));
    assert!(is_wrong_application(&push(&mut fixture, app_release("c", "wiki"), Some("blog"))));
    deploy(&mut fixture, &app_release("d", "shop"), None);
}

#[test]
fn first_of_two_racing_pushes_wins() {
    let mut fixture = Fixture::at_newest_level(1);
    assert!(matches!(push(&mut fixture, app_release("b", "shop"), None), Reply::Accepted(_)));
    assert!(is_wrong_application(&push(&mut fixture, app_release("c", "wiki"), None)));
}

#[test]
fn channel_records_the_refusal() {
    let mut fixture = shop();
    let content = ResolvedContent::Release {
        release: app_release("c", "wiki"),
        provenance: Provenance::default(),
    };
    fixture.submit(Request::Follow(ChannelReading {
        channel: "s3://a/b".into(),
        before: None,
        fingerprint: "c".into(),
        content,
    }));
    assert_eq!(fixture.service().active_id(), None);
    assert!(
        fixture.service().channels()["s3://a/b"]
            .refused
            .as_ref()
            .unwrap()
            .contains("application shop")
    );
}

#[test]
fn rollback_undoes_a_rename() {
    let mut fixture = shop();
    deploy(&mut fixture, &app_release("c", "store"), Some("shop"));
    assert!(is_wrong_application(&push(&mut fixture, app_release("d", "shop"), None)));
    assert!(matches!(fixture.submit(Request::Rollback), Reply::Accepted(_)));
    assert!(is_wrong_application(&push(&mut fixture, app_release("e", "store"), None)));
}

#[test]
fn adding_or_dropping_a_name_warns() {
    let mut fixture = Fixture::at_newest_level(1);
    let added = deploy(&mut fixture, &app_release("b", "shop"), None);
    assert!(matches!(fixture.rollout(added).warnings[..], [Warning::FirstName { .. }]));
    let same_name = deploy(&mut fixture, &app_release("c", "shop"), None);
    assert_eq!(fixture.rollout(same_name).warnings, []);
    let dropped = deploy(&mut fixture, &release("d"), None);
    assert!(matches!(fixture.rollout(dropped).warnings[..], [Warning::NameDropped { .. }]));
}

#[test]
fn name_needs_level_5() {
    let mut fixture = Fixture::serving(1);
    fixture.apply(Mutation::RaiseLevel { level: LEVEL_4 });
    let Reply::Refused(refusal) = push(&mut fixture, app_release("b", "shop"), None) else {
        panic!("accepted")
    };
    let text = refusal.to_string();
    assert!(text.contains("the key \"name\"") && text.contains("delete the key"), "{text}");
}

/// A new cluster, to which h1 brings the record that it has saved from `old`.
fn after_lost_log(old: &Fixture, is_declared: bool, level: u32) -> Fixture {
    let mut saved = Checkpoints::default();
    saved.receive(&"c1".parse().unwrap(), &mut old.fleet.assignment(&h(1)));
    saved.list_kept_folders(|_| vec!["uploads".into()]);
    let mut enrolment = Enrolment { kept_data: saved.kept_data, ..enrolment(1, "state-1") };
    enrolment.declares.retain(|_, _| is_declared);

    let mut new = Fixture::undeployed(0);
    new.apply(Mutation::RaiseLevel { level });
    assert_eq!(new.apply(Mutation::Enrol(enrolment)), Reply::Done);
    new
}

#[test]
fn kept_data_stays_protected_through_lost_logs() {
    let mut old = Fixture::at_newest_level(1);
    old.deploy("m1");
    deploy(&mut old, &app_release("b", "shop"), None);
    old.submit(Request::Quarantine { release: id("a") });
    removal::remove_leaving_data(&mut old);
    old.fleet.services.get_mut(&web()).unwrap().edit(|web| web.database.floor.generation = 2);
    assert_eq!(after_lost_log(&old, true, LEVEL_6).service().data_owner(), None);

    for is_declared in [false, true] {
        let first = after_lost_log(&old, is_declared, LEVEL_7);
        let mut new = after_lost_log(&first, is_declared, LEVEL_7);
        assert_eq!(new.service().is_removed(), !is_declared);

        new.enrol(2);
        assert!(is_wrong_application(&push(&mut new, app_release("c", "wiki"), None)));
        assert_eq!(new.service().database().floor.generation, 2);
        assert!(new.service().quarantine().contains_key(&id("a")));
        assert!(!new.service().will_migrate(&release("m1")));
    }
}

#[test]
fn deleting_adopted_data_frees_the_name() {
    let mut old = shop();
    removal::remove_leaving_data(&mut old);
    let mut new = after_lost_log(&old, false, LEVEL_7);
    new.submit(Request::Remove(RemovalRequest { deletes_data: true, ..Default::default() }));
    let state = RemovalState::Done { kept: Vec::new() };
    new.report(1, Report::Removal { id: new.fleet.revision, state });

    new.enrol(1);
    deploy(&mut new, &app_release("c", "wiki"), None);
}

/// Lets `host` enrol without the service, after it has saved the assignments of these clusters.
fn bring_record(new: &mut Fixture, host: u32, clusters: &[&Fixture]) {
    let mut saved = Checkpoints::default();
    for old in clusters {
        saved.receive(&"c1".parse().unwrap(), &mut old.fleet.assignment(&h(1)));
    }
    saved.list_kept_folders(|_| vec!["uploads".into()]);
    let base = enrolment(host, &format!("state-{host}"));
    let enrolment = Enrolment { kept_data: saved.kept_data, declares: BTreeMap::new(), ..base };
    assert_eq!(new.apply(Mutation::Enrol(enrolment)), Reply::Done);
}

/// The same service after a first and after a second removal, with a migration in between.
fn removed_twice() -> (Fixture, Fixture) {
    let mut first = shop();
    first.submit(Request::Quarantine { release: id("d") });
    removal::remove_leaving_data(&mut first);

    let mut second = first.clone();
    second.enrol(1);
    second.submit(Request::ReleaseQuarantine { release: id("d") });
    second.deploy("m1");
    removal::remove_leaving_data(&mut second);
    second.fleet.services.get_mut(&web()).unwrap().edit(|web| web.database.floor.generation = 2);
    (first, second)
}

#[test]
fn newest_record_of_kept_data_wins_in_any_order() {
    let (first, second) = removed_twice();
    for order in [[&first, &second], [&second, &first]] {
        let mut new = Fixture::undeployed(0);
        new.apply(Mutation::RaiseLevel { level: LEVEL_7 });
        (1..).zip(order).for_each(|(host, old)| bring_record(&mut new, host, &[old]));

        assert_eq!(new.service().database().floor.generation, 2);
        assert!(new.service().quarantine().is_empty());
        assert_eq!(new.service().removals().len(), 2);
    }
}

#[test]
fn older_backup_gets_the_safeguards_of_kept_data() {
    let (first, second) = removed_twice();
    for mut backup in [shop(), first] {
        rebuild::rebuild_cluster(&mut backup);
        let restored = backup.clone();
        bring_record(&mut backup, 1, &[&second, &restored]);

        assert_eq!(backup.service().database().floor.generation, 2);
        assert!(!backup.service().will_migrate(&release("m1")));
    }
}

#[test]
fn older_backup_holds_its_release_only_if_the_kept_data_has_migrated_since() {
    let (first, second) = removed_twice();
    for (removed, fits) in [(first, true), (second, false)] {
        let mut backup = shop();
        rebuild::rebuild_cluster(&mut backup);
        bring_record(&mut backup, 1, &[&removed]);
        assert_eq!(backup.service().fits(backup.service().last_completed().unwrap()), fits);
    }
}

/// The enrolment of a host that has saved the assignment of `old`, and has kept these `folders`.
fn with_folders(old: &Fixture, host: u32, folders: &[&str]) -> Enrolment {
    let mut saved = Checkpoints::default();
    saved.receive(&"c1".parse().unwrap(), &mut old.fleet.assignment(&h(1)));
    saved.list_kept_folders(|_| folders.iter().map(ToString::to_string).collect());
    Enrolment { kept_data: saved.kept_data, ..enrolment(host, &format!("state-{host}")) }
}

fn migrated_shop() -> Fixture {
    let mut fixture = shop();
    fixture.deploy("m1");
    deploy(&mut fixture, &app_release("e", "shop"), None);
    fixture
}

fn removed_without_files() -> Fixture {
    let mut fixture = migrated_shop();
    removal::remove_leaving_nothing(&mut fixture);
    fixture
}

fn empty_cluster() -> Fixture {
    let mut fixture = Fixture::undeployed(0);
    fixture.apply(Mutation::RaiseLevel { level: SUPPORTED_LEVEL });
    fixture
}

#[test]
fn older_backup_gets_the_migrations_of_a_service_without_files() {
    let mut backup = shop();
    rebuild::rebuild_cluster(&mut backup);
    backup.apply(Mutation::Enrol(with_folders(&removed_without_files(), 1, &[])));
    assert!(!backup.service().will_migrate(&release("m1")));
    assert!(!backup.service().fits(backup.service().last_completed().unwrap()));
}

#[test]
fn record_without_files_protects_the_database_and_leaves_the_name_free() {
    let mut new = empty_cluster();
    let enrolment = with_folders(&removed_without_files(), 1, &[]);
    new.apply(Mutation::Enrol(Enrolment { declares: BTreeMap::new(), ..enrolment }));
    assert!(new.service().is_removed() && new.service().removals().is_empty());
    assert!(!new.service().will_migrate(&release("m1")));

    new.enrol(1);
    assert_eq!(new.service().former_owner(), Some(&"shop".parse().unwrap()));
    deploy(&mut new, &app_release("c", "wiki"), None);
}

#[test]
fn files_stay_protected_if_a_host_without_files_arrives_first() {
    let mut old = migrated_shop();
    removal::remove_leaving_data(&mut old);
    let mut new = empty_cluster();
    new.apply(Mutation::Enrol(with_folders(&old, 1, &[])));
    new.apply(Mutation::Enrol(with_folders(&old, 2, &["uploads"])));
    assert!(is_wrong_application(&push(&mut new, app_release("c", "wiki"), None)));
}

#[test]
fn host_saves_nothing_of_a_service_without_files_or_database() {
    let mut old = shop();
    removal::remove_leaving_nothing(&mut old);
    assert!(with_folders(&old, 1, &[]).kept_data.is_empty());
}

#[test]
fn record_ends_once_the_service_is_deployed_on_other_hosts() {
    let mut fixture = removed_without_files();
    let mut saved = Checkpoints::default();
    let mut has_record = |fixture: &Fixture| {
        saved.receive(&"c1".parse().unwrap(), &mut fixture.fleet.assignment(&h(1)));
        saved.list_kept_folders(|_| Vec::new());
        saved.kept_data.contains_key(&web())
    };
    assert!(has_record(&fixture));
    fixture.enrol(2);
    assert!(has_record(&fixture));

    fixture.deploy("c");
    // All of the fixture's commands have the same time.
    fixture.fleet.services.get_mut(&web()).unwrap().edit(|web| {
        let last = web.rollouts.values_mut().next_back().unwrap();
        Arc::make_mut(last).ended = Some(WallTime(2000));
    });
    assert!(!has_record(&fixture));
}

#[test]
fn record_outlasts_an_assignment_of_a_lower_level() {
    let mut saved = Checkpoints::default();
    saved.receive(&"c1".parse().unwrap(), &mut removed_without_files().fleet.assignment(&h(1)));
    saved.receive(&"c2".parse().unwrap(), &mut Assignment { level: LEVEL_7, ..Default::default() });
    saved.list_kept_folders(|_| Vec::new());
    assert!(saved.kept_data.contains_key(&web()));
}

#[test]
fn record_of_another_fleet_does_not_hold_a_deployed_service() {
    let mut other = shop();
    other.fleet.services.get_mut(&web()).unwrap().trail = Trail::default();
    other.apply(Mutation::Enrol(with_folders(&removed_without_files(), 2, &[])));
    assert!(other.service().fits(other.service().last_completed().unwrap()));
    assert!(other.service().will_migrate(&release("m1")));
}

#[test]
fn log_from_a_snapshot_takes_the_record_of_its_own_fleet() {
    let mut snapshot = shop();
    snapshot.apply(Mutation::Enrol(with_folders(&removed_without_files(), 2, &[])));
    assert!(!snapshot.service().fits(snapshot.service().last_completed().unwrap()));
    assert!(!snapshot.service().will_migrate(&release("m1")));
}

#[test]
fn old_snapshot_takes_a_record_that_has_dropped_its_milestones() {
    let mut later = migrated_shop();
    for number in 0..16 {
        deploy(&mut later, &app_release(&format!("v{number}"), "shop"), None);
    }
    removal::remove_leaving_nothing(&mut later);

    let mut snapshot = shop();
    snapshot.apply(Mutation::Enrol(with_folders(&later, 2, &[])));
    assert!(!snapshot.service().will_migrate(&release("m1")));
}

#[test]
fn restore_holds_the_release_before_any_host_offers_its_record() {
    let mut replaced = empty_cluster();
    replaced.apply(Mutation::Enrol(with_folders(&removed_without_files(), 1, &[])));
    let mut backup = shop();
    backup.fleet.level = LEVEL_7;
    let position = Fence { incarnation: backup.fleet.incarnation, revision: backup.fleet.revision };
    backup.fleet.keep_adopted(&replaced.fleet, position);
    assert!(!backup.service().will_migrate(&release("m1")));
    assert!(!backup.service().fits(backup.service().last_completed().unwrap()));
}

#[test]
fn old_record_does_not_make_the_new_owner_start_over_again() {
    let mut old = removed_without_files();
    let record = with_folders(&old, 2, &[]);
    old.enrol(1);
    push(&mut old, app_release("c", "wiki"), None);
    let holdings = Holdings { is_parked: true, ..adoption::holdings_of(&old, 1) };
    let disk = Enrolment { holdings: [(web(), holdings)].into(), ..enrolment(1, "state-1") };

    for order in [[&record, &disk], [&disk, &record]] {
        let mut new = empty_cluster();
        for enrolment in order {
            new.apply(Mutation::Enrol(enrolment.clone()));
        }
        assert_eq!(new.service().former_owner(), None);
    }
}
