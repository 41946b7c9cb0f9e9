//! A cluster that has replaced one that was lost with all its hosts.

use super::*;

/// The fixture's commands have the time 1000.
const FIRST_HOUR: WallTime = WallTime(3_600_000);
const LATER: WallTime = WallTime(3_601_000);

/// Enrols a host with `web` and one more service.
fn enrol_with(fixture: &mut Fixture, host: u32, service: &str) {
    let mut enrolment = enrolment(host, &format!("state-{host}"));
    enrolment.declares.insert(service.parse().unwrap(), Declaration { port: 81, ..declaration() });
    assert_eq!(fixture.apply(Mutation::Enrol(enrolment)), Reply::Done);
}

fn raise_level(fixture: &mut Fixture) {
    assert_eq!(fixture.apply(Mutation::RaiseLevel { level: SUPPORTED_LEVEL }), Reply::Done);
}

fn set_origin(fixture: &mut Fixture, origin: Origin) {
    raise_level(fixture);
    assert_eq!(fixture.apply(Mutation::SetOrigin { origin }), Reply::Done);
}

fn possibly_lost(fixture: &Fixture) -> Vec<&str> {
    fixture.fleet.possibly_lost_services().into_iter().map(ServiceName::as_str).collect()
}

#[test]
fn origin_needs_its_fleet_level() {
    let mut fixture = Fixture::undeployed(1);
    let reply = fixture.apply(Mutation::SetOrigin { origin: Origin::Replacement });
    assert!(matches!(reply, Reply::Refused(Refusal::NotNow(_))), "{reply:?}");
    assert_eq!(fixture.fleet.origin, Origin::Unknown);
}

#[test]
fn loss_is_reported_until_each_service_is_deployed_or_stopped() {
    let mut fixture = Fixture::undeployed(0);
    enrol_with(&mut fixture, 1, "api");
    set_origin(&mut fixture, Origin::Replacement);
    assert_eq!(possibly_lost(&fixture), ["api", "web"]);

    enrol_with(&mut fixture, 2, "api");
    fixture.deploy("a");
    fixture.terminate(1);
    assert_eq!(possibly_lost(&fixture), ["api"]);
    assert_eq!(fixture.fleet.oldest_host(), Some(&h(2)));
    assert!(!fixture.fleet.may_establish(LATER));

    let service = "api".parse().unwrap();
    let stop = Mutation::Request { service, by: by("unused"), request: Request::Stop };
    assert_eq!(fixture.apply(stop), Reply::Done);
    assert!(fixture.fleet.may_establish(LATER));
}

#[test]
fn hosts_of_another_group_may_bring_lost_services_in_the_first_hour() {
    let mut fixture = Fixture::undeployed(1);
    set_origin(&mut fixture, Origin::Replacement);
    fixture.deploy("a");
    assert!(!fixture.fleet.may_establish(FIRST_HOUR));
    enrol_with(&mut fixture, 2, "mail");
    assert_eq!(possibly_lost(&fixture), ["mail"]);
}

#[test]
fn clouds_answer_is_needed_while_a_service_may_be_lost() {
    let mut fixture = Fixture::undeployed(0);
    enrol_with(&mut fixture, 1, "api");
    fixture.deploy("a");
    assert!(fixture.fleet.needs_origin(FIRST_HOUR) && fixture.fleet.needs_origin(LATER));

    set_origin(&mut fixture, Origin::Established);
    assert!(!fixture.fleet.needs_origin(LATER) && !fixture.fleet.may_establish(LATER));
}

#[test]
fn older_group_may_still_arrive_while_a_service_has_no_release() {
    let mut fixture = Fixture::undeployed(1);
    raise_level(&mut fixture);
    assert_eq!(fixture.fleet.origin_for(false, LATER), None);
    assert_eq!(fixture.fleet.origin_for(true, LATER), Some(Origin::Replacement));

    fixture.deploy("a");
    assert_eq!(fixture.fleet.origin_for(false, FIRST_HOUR), None);
    assert_eq!(fixture.fleet.origin_for(false, LATER), Some(Origin::Established));
}

#[test]
fn first_answer_is_final_for_a_fleet_of_unknown_age() {
    let mut fixture = Fixture::undeployed(1);
    fixture.fleet.last_evicted = Revision(1);
    raise_level(&mut fixture);
    assert_eq!(fixture.fleet.origin_for(false, LATER), Some(Origin::Established));
}

#[test]
fn group_is_older_if_both_the_cluster_and_its_oldest_host_began_an_hour_later() {
    let mut fleet = Fixture::undeployed(1).fleet;
    fleet.formed = Some(WallTime(10_000_000));
    assert!(fleet.is_older_group(6399, 20_000));
    assert!(!fleet.is_older_group(6400, 20_000));
    assert!(!fleet.is_older_group(6399, 9999));
}

#[test]
fn clouds_answer_is_still_needed_after_the_first_event_is_evicted() {
    let mut fixture = Fixture::undeployed(0);
    enrol_with(&mut fixture, 1, "api");
    raise_level(&mut fixture);
    fixture.deploy("a");
    fixture.fleet.last_evicted = Revision(1);
    assert!(fixture.fleet.needs_origin(LATER) && !fixture.fleet.may_establish(LATER));
    assert_eq!(fixture.fleet.formed_at(), Some(WallTime(1000)));
}

#[test]
fn upgraded_fleet_of_unknown_age_reports_no_loss_once_it_is_in_use() {
    let mut fixture = Fixture::undeployed(0);
    enrol_with(&mut fixture, 1, "api");
    fixture.fleet.last_evicted = Revision(1);
    raise_level(&mut fixture);
    assert!(fixture.fleet.needs_origin(LATER));
    fixture.deploy("a");
    assert!(!fixture.fleet.needs_origin(LATER) && fixture.fleet.may_establish(LATER));
}

#[test]
fn upgrade_establishes_a_fleet_that_misses_no_service() {
    let mut fixture = Fixture::undeployed(1);
    fixture.deploy("a");
    let mutation = Mutation::RaiseLevel { level: SUPPORTED_LEVEL };
    fixture.send(&Command { proposer: "leader".into(), sequence: 1, at: LATER, mutation });
    assert_eq!(fixture.fleet.origin, Origin::Established);
}
