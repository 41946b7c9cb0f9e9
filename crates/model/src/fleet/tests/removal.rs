//! Removal of a service from hosts, and from the fleet.

use super::*;

fn undeclare(lab: &mut Lab, host: u32) {
    let mut enrolment = enrolment(host, &format!("state-{host}"));
    enrolment.declares.clear();
    assert_eq!(lab.apply(Act::Enrol(enrolment)), Reply::Done);
}

fn remove(lab: &mut Lab, hosts: &[u32]) -> Reply {
    let hosts = hosts.iter().copied().map(h).collect();
    lab.ask(Request::Remove(RemovalRequest { hosts, deletes_data: true }))
}

fn is_due(lab: &Lab, host: u32) -> bool {
    !lab.fleet.assignment(&h(host)).removals.is_empty()
}

#[test]
fn removal_needs_level_5() {
    let mut lab = Lab::serving(1);
    undeclare(&mut lab, 1);
    assert!(matches!(remove(&mut lab, &[]), Reply::Refused(Refusal::NotNow(_))));
}

#[test]
fn removal_is_refused_while_declared_or_rolling_out() {
    let mut lab = Lab::newest(2);
    undeclare(&mut lab, 1);
    let declared = Rejection::StillDeclared { service: web(), host: h(2) };
    assert_eq!(remove(&mut lab, &[]), Reply::Refused(declared.into()));
    lab.pushed("b");
    assert!(matches!(remove(&mut lab, &[1]), Reply::Refused(Refusal::Busy { .. })));
    assert!(!is_due(&lab, 1));
}

#[test]
fn removal_from_one_host_keeps_the_service() {
    let mut lab = Lab::newest(2);
    undeclare(&mut lab, 1);
    assert_eq!(remove(&mut lab, &[1]), Reply::Done);
    assert_eq!(lab.fleet.assignment(&h(1)).removals[&web()].releases, [id("a")].into());
    assert!(!is_due(&lab, 2));
    assert_eq!(lab.service().last_completed(), Some(&release("a")));
}

#[test]
fn removal_keeps_floor_migrations_quarantines_and_policy() {
    let mut lab = Lab::newest(1);
    lab.completes("m1");
    lab.ask(Request::Quarantine { release: id("a") });
    lab.ask(Request::SetPolicy { policy: policy(3) });
    undeclare(&mut lab, 1);
    lab.fleet.services.get_mut(&web()).unwrap().database.floor.generation = 2;
    let before = lab.service().clone();
    assert!(!before.migrations.is_empty() && !before.quarantine.is_empty());

    assert_eq!(remove(&mut lab, &[]), Reply::Done);
    assert_eq!(lab.fleet.listed_services().count(), 0);
    lab.enrol(1);
    let after = lab.service();
    assert!(!after.is_removed && after.stopped.is_none() && after.completed.is_empty());
    assert_eq!(after.database, before.database);
    assert_eq!(after.migrations, before.migrations);
    assert_eq!(after.quarantine, before.quarantine);
    assert_eq!(after.policy, before.policy);
}

#[test]
fn declaring_the_service_again_cancels_the_deletion() {
    let mut lab = Lab::newest(1);
    undeclare(&mut lab, 1);
    remove(&mut lab, &[]);
    assert!(is_due(&lab, 1));
    lab.enrol(1);
    undeclare(&mut lab, 1);
    assert!(!is_due(&lab, 1));
}

#[test]
fn report_ends_only_its_own_removal() {
    let mut lab = Lab::newest(1);
    undeclare(&mut lab, 1);
    let requests = [(); 2].map(|()| {
        remove(&mut lab, &[]);
        lab.fleet.revision
    });
    for id in requests {
        assert!(is_due(&lab, 1));
        lab.report(1, Report::Removal { id, state: RemovalState::Done { kept: Vec::new() } });
    }
    assert!(lab.service().removals.is_empty());
}

/// Removes the service from all hosts. Only `h1` finishes, and keeps a folder.
pub(super) fn remove_leaving_data(lab: &mut Lab) {
    undeclare(lab, 1);
    assert_eq!(remove(lab, &[]), Reply::Done);
    let state = RemovalState::Done { kept: vec!["uploads".into()] };
    lab.report(1, Report::Removal { id: lab.fleet.revision, state });
}

#[test]
fn recovery_keeps_only_finished_removals() {
    let mut lab = Lab::newest(2);
    undeclare(&mut lab, 2);
    remove_leaving_data(&mut lab);
    assert!(is_due(&lab, 2));
    rebuild::rebuilt(&mut lab);
    assert!(!is_due(&lab, 2));
    assert!(lab.service().removals[&h(1)].is_done());
}
