//! Enrolment, departure and fleet levels.

use super::*;

/// A fleet level that this build does not support.
const NEXT_LEVEL: u32 = SUPPORTED_LEVEL + 1;

#[test]
fn same_name_with_another_state_directory_is_refused() {
    let mut fixture = Fixture::serving(2);
    assert_refused(&fixture.apply(Mutation::Enrol(enrolment(1, "a clone"))), "another host");
    assert_eq!(fixture.host_service(1).current_id(), Some(&id("a")));
}

#[test]
fn reenrolment_keeps_state_and_updates_declarations() {
    let mut fixture = Fixture::serving(1);
    let mut updated = enrolment(1, "state-1");
    updated.address = "10.9.9.9:1".parse().unwrap();
    updated.declares.get_mut(&web()).unwrap().port = 81;
    assert_eq!(fixture.apply(Mutation::Enrol(updated.clone())), Reply::Done);
    assert_eq!(fixture.fleet.hosts[&h(1)].address, updated.address);
    assert_eq!(fixture.host_service(1).declaration.port, 81);
    assert_eq!(fixture.host_service(1).current_id(), Some(&id("a")));
    assert!(fixture.host_service(1).counted);
}

#[test]
fn late_enrolment_of_an_earlier_run_is_detected() {
    let mut fixture = Fixture::serving(1);
    let mut enrol = |run: &str, port| {
        let mut enrolment = enrolment(1, "state-1");
        enrolment.declares.values_mut().for_each(|declaration| declaration.port = port);
        let revision = Revision(fixture.fleet.revision.0 + 1);
        let command = Command {
            proposer: run.into(),
            sequence: 1,
            at: WallTime(0),
            mutation: Mutation::Enrol(enrolment),
        };
        assert_eq!(fixture.fleet.apply(revision, &command), Reply::Done);
        fixture.fleet.assignment(&h(1))
    };
    let assignment = enrol("h1/second", 80);
    let since = assignment.revision;
    assert!(!assignment.needs_enrolment("h1/second", since));
    assert!(
        !Assignment::default().needs_enrolment("h1/second", since),
        "an older assignment is ignored"
    );
    assert!(
        enrol("h1/first", 81).needs_enrolment("h1/second", since),
        "the fleet has the old port"
    );
    assert!(!enrol("h1/third", 80).needs_enrolment("h1/third", since));
}

#[test]
fn departed_host_reenrols_as_new() {
    let mut fixture = Fixture::serving(2);
    fixture.terminate(2);
    assert_eq!(fixture.apply(Mutation::Enrol(enrolment(2, "another state"))), Reply::Done);
    let host_service = fixture.host_service(2);
    assert_eq!(
        (host_service.current_id(), host_service.counted, host_service.staged.len()),
        (None, false, 0)
    );
}

#[test]
fn terminated_host_cannot_reenrol() {
    let mut fixture = Fixture::serving(2);
    fixture.terminate(2);
    assert_refused(&fixture.apply(Mutation::Enrol(enrolment(2, "state-2"))), "terminated");
    assert_eq!(
        fixture.fleet.hosts[&h(2)].departed,
        Some(Evidence::Terminated),
        "the departure stays recorded"
    );
    let rollout = fixture.push_accepted("b");
    assert!(!fixture.rollout(rollout).parts.contains_key(&h(2)), "no rollout waits for it");
    // An operator may remove a live host by mistake. It then enrols as a new host.
    fixture.apply(Mutation::Depart { host: h(1), evidence: Evidence::Removed(by("it burns")) });
    assert_eq!(fixture.apply(Mutation::Enrol(enrolment(1, "state-1"))), Reply::Done);
    assert_eq!(
        (fixture.host_service(1).current_id(), fixture.host_service(1).counted),
        (None, false)
    );
}

#[test]
fn removal_needs_a_reason_and_stays_recorded() {
    let mut fixture = Fixture::serving(3);
    let removed = |reason| Mutation::Depart { host: h(1), evidence: Evidence::Removed(by(reason)) };
    assert_refused(&fixture.apply(removed(" ")), "reason missing");
    assert_eq!(fixture.apply(removed("it burns")), Reply::Done);
    assert_eq!(fixture.terminate(1), Reply::Done, "the first evidence stays");
    assert_eq!(fixture.fleet.hosts[&h(1)].departed, Some(Evidence::Removed(by("it burns"))));
    assert_eq!(fixture.fleet.hosts_declaring(&web()).count(), 2);
    assert_refused(&fixture.mark_silent(1), "unknown host");
    assert_refused(&fixture.report(1, Report::CurrentRelease { release: None }), "unknown host");
    assert_refused(&fixture.terminate(9), "unknown host");
}

#[test]
fn silent_host_keeps_its_slot() {
    let mut fixture = Fixture::serving(2);
    fixture.push_and_stage("b");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    let fence = fixture.fence(1);
    fixture.mark_silent(1);
    assert_eq!(fixture.host_service(1).availability, Availability::Unknown);
    assert_eq!(fixture.fence(1), fence, "the slot stays with its holder");
    assert_eq!(fixture.report(1, Report::Changed { fence }), Reply::Done);
    assert_eq!(fixture.host_service(1).availability, Availability::In);
}

#[test]
fn undeclared_service_leaves_the_rollout() {
    let mut fixture = Fixture::serving(2);
    let rollout = fixture.push_accepted("b");
    let no_services = Enrolment { declares: BTreeMap::new(), ..enrolment(2, "state-2") };
    fixture.apply(Mutation::Enrol(no_services));
    assert_eq!(fixture.part(rollout, 2), PartState::Dropped);
    fixture.report_staged("b");
    assert_eq!(fixture.step(Step::EndStaging { rollout, dropped: Vec::new() }), Ok(()));
}

#[test]
fn undeclared_service_finishes_change_and_migration() {
    let mut fixture = Fixture::serving(2);
    fixture.push_and_stage("m1");
    fixture.grant_migration(2, "m1").unwrap();
    let no_services = Enrolment { declares: BTreeMap::new(), ..enrolment(2, "state-2") };
    fixture.apply(Mutation::Enrol(no_services.clone()));
    assert_eq!(fixture.end_migration(2, MigrationEnd::Succeeded), Reply::Done);
    let rollout = fixture.active();
    fixture.step(Step::EndMigrating { rollout }).unwrap();
    fixture.start_wave(&[2]);
    fixture.grant(2).unwrap();
    fixture.begin_change(2);
    fixture.apply(Mutation::Enrol(no_services));
    fixture.finish_change(2);
}

#[test]
fn departed_hosts_are_remembered_up_to_a_limit() {
    let mut fixture = Fixture::undeployed(0);
    for host in 1..=255 {
        fixture.enrol(host);
        fixture.terminate(host);
    }
    for host in 1..=255 {
        let mut renamed = enrolment(host, "again");
        renamed.host = format!("x{host}").parse().unwrap();
        fixture.apply(Mutation::Enrol(renamed.clone()));
        fixture.apply(Mutation::Depart { host: renamed.host, evidence: Evidence::Terminated });
    }
    assert_eq!(fixture.fleet.hosts.len(), 256);
    assert!(!fixture.fleet.hosts.contains_key(&h(1)), "the oldest is forgotten first");
}

#[test]
fn level_is_raised_only_if_all_hosts_support_it() {
    let mut fixture = Fixture::undeployed(1);
    assert_eq!(fixture.fleet.level, 1);
    fixture.apply(Mutation::Enrol(Enrolment { level: NEXT_LEVEL + 1, ..enrolment(2, "state-2") }));
    assert_refused(&fixture.apply(Mutation::RaiseLevel { level: NEXT_LEVEL }), "not now");
    fixture.apply(Mutation::Enrol(Enrolment { level: NEXT_LEVEL, ..enrolment(1, "state-1") }));
    assert_eq!(fixture.apply(Mutation::RaiseLevel { level: NEXT_LEVEL }), Reply::Done);
    assert_eq!(fixture.apply(Mutation::RaiseLevel { level: 1 }), Reply::Done);
    assert_eq!(fixture.fleet.level, NEXT_LEVEL, "the level should never decrease");
}

#[test]
fn agent_below_the_fleet_level_is_refused() {
    let mut fixture = Fixture::undeployed(2);
    for (host, level) in [(1, NEXT_LEVEL), (2, NEXT_LEVEL + 1)] {
        fixture.apply(Mutation::Enrol(Enrolment {
            level,
            ..enrolment(host, &format!("state-{host}"))
        }));
    }
    assert_eq!(fixture.fleet.check_supported(), Ok(()));
    assert_eq!(fixture.apply(Mutation::RaiseLevel { level: NEXT_LEVEL }), Reply::Done);
    let before = fixture.fleet.clone();
    for old in [enrolment(1, "state-1"), enrolment(3, "state-3")] {
        let refusal =
            Refusal::AgentTooOld { host: old.host.clone(), supported: 1, current: NEXT_LEVEL };
        assert_eq!(
            fixture.apply(Mutation::Enrol(Enrolment { level: 1, ..old })),
            Reply::Refused(refusal)
        );
    }
    assert_eq!(fixture.fleet.hosts, before.hosts);
    assert_eq!(fixture.fleet.events, before.events);
    // This build does not support the new level, so it must stop applying entries.
    assert_eq!(
        fixture.fleet.check_supported(),
        Err(UnsupportedLevel { supported: SUPPORTED_LEVEL, current: NEXT_LEVEL })
    );
    fixture.apply(Mutation::Enrol(Enrolment { level: NEXT_LEVEL, ..enrolment(3, "state-3") }));
    assert!(fixture.fleet.hosts.contains_key(&h(3)));
}

#[test]
fn assignment_is_the_hosts_own_view() {
    let mut fixture = Fixture::serving(2);
    let unenrolled = Assignment { revision: fixture.fleet.revision, ..Assignment::default() };
    assert_eq!(fixture.fleet.assignment(&h(9)), unenrolled, "empty, at the fleet's revision");
    let rollout = fixture.push_and_stage("m1");
    fixture.grant_migration(1, "m1").unwrap();
    let view = fixture.fleet.assignment(&h(1)).services.remove(&web()).unwrap();
    assert_eq!(view.stage, [release("m1"), release("a")]);
    let lock = fixture.service().migration_lock().cloned().unwrap();
    assert_eq!(
        view.migrate,
        Some(MigrationGrant {
            fence: lock.fence,
            release: release("m1"),
            started: false,
            step: Default::default()
        })
    );
    assert_eq!(fixture.fleet.assignment(&h(2)).services[&web()].migrate, None);
    fixture.end_migration(1, MigrationEnd::Succeeded);
    fixture.step(Step::EndMigrating { rollout }).unwrap();
    fixture.start_wave(&[2]);
    fixture.grant(2).unwrap();
    let view = fixture.fleet.assignment(&h(2)).services.remove(&web()).unwrap();
    let change = ChangeGrant {
        order: Default::default(),
        fence: fixture.fence(2),
        rollout: Some(rollout),
        to: Some(release("m1")),
        from: Some(release("a")),
        fallback: true,
        park: false,
        revert: false,
        phase: PhaseKind::Granted,
        first_overlap: false,
        together: false,
        compares_ports: false,
        rejoin_soak: None,
        is_known_release: false,
    };
    assert_eq!(view.change, Some(change));
    assert_eq!(view.keep, [id("a"), id("m1")].into());
    assert_eq!((view.current, view.availability), (Some(release("a")), Availability::In));
    fixture.terminate(2);
    assert!(!fixture.fleet.assignment(&h(2)).enrolled);
    fixture.submit(Request::Exclude { host: h(1) });
    fixture.submit(Request::Drain { host: h(1) });
    let view = fixture.fleet.assignment(&h(1)).services.remove(&web()).unwrap();
    assert_eq!([view.excluded_by, view.parked_by], [Some(by("because")), Some(by("because"))]);
}

#[test]
fn collectable_release_no_longer_counts_as_staged() {
    let mut fixture = Fixture::serving(1);
    fixture.deploy("b");
    fixture.deploy("c");
    assert_eq!(fixture.host_service(1).staged, [id("c")].into());
    let Reply::Accepted(rollout) = fixture.submit(Request::Rollback) else { panic!("refused") };
    assert_step_refused(
        &fixture.step(Step::EndStaging { rollout, dropped: Vec::new() }),
        "not staged",
    );
    fixture.report_staged("b");
    assert_eq!(fixture.step(Step::EndStaging { rollout, dropped: Vec::new() }), Ok(()));
}
