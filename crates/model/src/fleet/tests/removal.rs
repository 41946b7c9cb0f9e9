//! Removal of a service from hosts, and from the fleet.

use super::*;

fn undeclare(fixture: &mut Fixture, host: u32) {
    let mut enrolment = enrolment(host, &format!("state-{host}"));
    enrolment.declares.clear();
    assert_eq!(fixture.apply(Mutation::Enrol(enrolment)), Reply::Done);
}

fn remove(fixture: &mut Fixture, hosts: &[u32]) -> Reply {
    let hosts = hosts.iter().copied().map(h).collect();
    fixture.submit(Request::Remove(RemovalRequest { hosts, deletes_data: true }))
}

fn has_pending_removal(fixture: &Fixture, host: u32) -> bool {
    !fixture.fleet.assignment(&h(host)).removals.is_empty()
}

#[test]
fn removal_needs_level_5() {
    let mut fixture = Fixture::serving(1);
    undeclare(&mut fixture, 1);
    assert!(matches!(remove(&mut fixture, &[]), Reply::Refused(Refusal::NotNow(_))));
}

#[test]
fn removal_is_refused_while_declared_or_rolling_out() {
    let mut fixture = Fixture::at_newest_level(2);
    undeclare(&mut fixture, 1);
    let declared = Rejection::StillDeclared { service: web(), host: h(2) };
    assert_eq!(remove(&mut fixture, &[]), Reply::Refused(declared.into()));
    fixture.push_accepted("b");
    assert!(matches!(remove(&mut fixture, &[1]), Reply::Refused(Refusal::Busy { .. })));
    assert!(!has_pending_removal(&fixture, 1));
}

#[test]
fn removal_from_one_host_keeps_the_service() {
    let mut fixture = Fixture::at_newest_level(2);
    undeclare(&mut fixture, 1);
    assert_eq!(remove(&mut fixture, &[1]), Reply::Done);
    assert_eq!(fixture.fleet.assignment(&h(1)).removals[&web()].releases, [id("a")].into());
    assert!(!has_pending_removal(&fixture, 2));
    assert_eq!(fixture.service().last_completed(), Some(&release("a")));
}

#[test]
fn removal_keeps_floor_migrations_quarantines_and_policy() {
    let mut fixture = Fixture::at_newest_level(1);
    fixture.deploy("m1");
    fixture.submit(Request::Quarantine { release: id("a") });
    fixture.submit(Request::SetPolicy { policy: policy(3) });
    undeclare(&mut fixture, 1);
    fixture.fleet.services.get_mut(&web()).unwrap().edit(|web| web.database.floor.generation = 2);
    let before = fixture.service().clone();
    assert!(!before.migrations().is_empty() && !before.quarantine().is_empty());

    assert_eq!(remove(&mut fixture, &[]), Reply::Done);
    assert_eq!(fixture.fleet.listed_services().count(), 0);
    fixture.enrol(1);
    let after = fixture.service();
    assert!(!after.is_removed() && after.stopped().is_none() && after.completed().is_empty());
    assert_eq!(after.database(), before.database());
    assert_eq!(after.migrations(), before.migrations());
    assert_eq!(after.quarantine(), before.quarantine());
    assert_eq!(after.policy, before.policy);
}

#[test]
fn declaring_the_service_again_cancels_the_deletion() {
    let mut fixture = Fixture::at_newest_level(1);
    undeclare(&mut fixture, 1);
    remove(&mut fixture, &[]);
    assert!(has_pending_removal(&fixture, 1));
    fixture.enrol(1);
    undeclare(&mut fixture, 1);
    assert!(!has_pending_removal(&fixture, 1));
}

#[test]
fn report_ends_only_its_own_removal() {
    let mut fixture = Fixture::at_newest_level(1);
    undeclare(&mut fixture, 1);
    let requests = [(); 2].map(|()| {
        remove(&mut fixture, &[]);
        fixture.fleet.revision
    });
    for id in requests {
        assert!(has_pending_removal(&fixture, 1));
        fixture.report(1, Report::Removal { id, state: RemovalState::Done { kept: Vec::new() } });
    }
    assert!(fixture.service().removals().is_empty());
}

/// Removes the service from all hosts. Only `h1` finishes, and keeps a folder.
pub(super) fn remove_leaving_data(fixture: &mut Fixture) {
    remove_leaving(fixture, vec!["uploads".into()]);
}

pub(super) fn remove_leaving_nothing(fixture: &mut Fixture) {
    remove_leaving(fixture, Vec::new());
}

fn remove_leaving(fixture: &mut Fixture, kept: Vec<String>) {
    undeclare(fixture, 1);
    assert_eq!(remove(fixture, &[]), Reply::Done);
    let state = RemovalState::Done { kept };
    fixture.report(1, Report::Removal { id: fixture.fleet.revision, state });
}

#[test]
fn recovery_keeps_only_finished_removals() {
    let mut fixture = Fixture::at_newest_level(2);
    undeclare(&mut fixture, 2);
    remove_leaving_data(&mut fixture);
    assert!(has_pending_removal(&fixture, 2));
    rebuild::rebuild_cluster(&mut fixture);
    assert!(!has_pending_removal(&fixture, 2));
    assert!(fixture.service().removals()[&h(1)].is_done());
}
