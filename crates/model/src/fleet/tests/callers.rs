//! Recording of callers, and checks on proposers.

use super::*;

fn caller() -> Caller {
    Caller::from_address([10, 0, 0, 9].into())
}

/// Pauses a rollout at this fleet level, and returns the recorded caller.
fn recorded_caller(level: u32) -> (Option<Caller>, String) {
    let mut fixture = Fixture::serving(2);
    fixture.apply(Mutation::RaiseLevel { level });
    fixture.push("b");
    let by = Operator { caller: Some(Box::new(caller())), ..by("too fast") };
    fixture.apply(Mutation::Request { service: web(), by, request: Request::Pause });
    let paused = fixture.service().active().unwrap().paused.clone().unwrap();
    (paused.caller.map(|caller| *caller), fixture.fleet.events.back().unwrap().kind.to_string())
}

#[test]
fn caller_is_recorded_from_level_2() {
    assert_eq!(recorded_caller(1), (None, "paused, by ann: too fast".into()));
    assert_eq!(
        recorded_caller(2),
        (Some(caller()), "paused, by 10.0.0.9 (as ann): too fast".into())
    );
}

#[test]
fn follower_proposes_only_for_itself_or_named_callers() {
    let mut fixture = Fixture::serving(2);
    let service = web();
    let pause = |by| Mutation::Request { service: service.clone(), by, request: Request::Pause };
    let report = |host| Mutation::Report {
        host,
        service: service.clone(),
        report: Report::Staged { release: id("b") },
    };
    let table = [
        (Mutation::Enrol(enrolment(1, "state-1")), true),
        (Mutation::Enrol(enrolment(2, "state-2")), false),
        (report(h(1)), true),
        (report(h(2)), false),
        (pause(by("")), false),
        (pause(by("")).with_default_caller(caller), true),
        (Mutation::Depart { host: h(2), evidence: Evidence::Removed(by("gone")) }, false),
        (
            Mutation::Depart { host: h(2), evidence: Evidence::Removed(by("gone")) }
                .with_default_caller(caller),
            true,
        ),
        (Mutation::Depart { host: h(2), evidence: Evidence::Terminated }, false),
        (Mutation::MarkSilent { host: h(2) }, false),
        (
            Mutation::Plan { service: service.clone(), planned_at: Revision(1), steps: Vec::new() },
            false,
        ),
    ];
    for level in [1, 2] {
        fixture.apply(Mutation::RaiseLevel { level });
        for (mutation, expected) in &table {
            let command = Command {
                proposer: "h1/run".into(),
                sequence: 1,
                at: WallTime(1),
                mutation: mutation.clone(),
            };
            let is_allowed = fixture.fleet.check_proposer(&command).is_ok();
            assert_eq!(is_allowed, *expected || level == 1, "{mutation:?} at level {level}");
        }
    }
}
