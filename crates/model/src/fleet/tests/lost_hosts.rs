//! A host that was removed as lost stays out until it is taken back.

use super::*;

fn set_lost(fixture: &mut Fixture, host: u32, is_lost: bool) -> Reply {
    fixture.apply(Mutation::SetLost { host: h(host), is_lost, by: by("recover") })
}

#[test]
fn needs_level_7() {
    let mut fixture = Fixture::serving(2);
    fixture.apply(Mutation::RaiseLevel { level: LEVEL_6 });
    assert!(matches!(set_lost(&mut fixture, 2, true), Reply::Refused(_)));
}

#[test]
fn lost_host_enrols_only_once_it_is_taken_back() {
    // The cluster has no record of h3.
    for host in [2, 3] {
        let mut fixture = Fixture::at_newest_level(2);
        assert_eq!(set_lost(&mut fixture, host, true), Reply::Done);
        rebuild::rebuild_cluster(&mut fixture);

        let refused = Reply::Refused(Rejection::HostLost { host: h(host) }.into());
        assert_eq!(fixture.enrol(host), refused);
        let former_states = vec![format!("state-{host}")];
        let reset = Enrolment { former_states, ..enrolment(host, "reset") };
        assert_eq!(fixture.apply(Mutation::Enrol(reset)), refused);
        assert!(!fixture.fleet.assignment(&h(host)).enrolled);

        set_lost(&mut fixture, host, false);
        assert_eq!(fixture.enrol(host), Reply::Done);
    }
}

#[test]
fn new_machine_can_take_the_name() {
    let mut fixture = Fixture::at_newest_level(2);
    set_lost(&mut fixture, 2, true);
    assert_eq!(fixture.apply(Mutation::Enrol(enrolment(2, "new"))), Reply::Done);
    assert_eq!(fixture.fleet.lost_hosts().count(), 0);
    assert!(matches!(fixture.enrol(2), Reply::Refused(Refusal::AnotherHost { .. })));
}

#[test]
fn snapshot_from_before_a_reset_stays_out() {
    let mut fixture = Fixture::at_newest_level(1);
    let reset = Enrolment { former_states: vec!["state-2".into()], ..enrolment(2, "reset") };
    fixture.apply(Mutation::Enrol(reset));
    set_lost(&mut fixture, 2, true);
    assert_eq!(fixture.enrol(2), Reply::Refused(Rejection::HostLost { host: h(2) }.into()));
}
