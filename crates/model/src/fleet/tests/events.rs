//! Order and retention of events.

use super::*;
use crate::fleet::since;

fn texts(fixture: &Fixture, from: Revision) -> Vec<String> {
    let new = fixture.fleet.events.iter().filter(|event| from < event.revision);
    new.map(|event| match &event.host {
        Some(host) => format!("{host} {}", event.kind),
        None => event.kind.to_string(),
    })
    .collect()
}

#[test]
fn events_are_recorded_in_order() {
    let mut fixture = Fixture::serving(1);
    let from = fixture.fleet.revision;
    let rollout = fixture.push_and_stage("b");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    fixture.report_failed(1);
    fixture.report_reverted(1);
    let rollback = fixture.active();
    fixture.step(Step::Complete { rollout: rollback }).unwrap();
    let expected = [
        "push of b, by ann: because".to_owned(),
        "h1 staged b".into(),
        "rolling".into(),
        "wave 1: h1".into(),
        "h1 cleared to proceed with b".into(),
        "h1 granted → draining".into(),
        "h1 b failed while probing: probe answered 503".into(),
        "b quarantined: failed on h1: probe answered 503".into(),
        format!("rollback of {rollout} to a"),
        format!("rolling back with {rollback}"),
        "h1 rolled back to a".into(),
        "completed".into(),
        "rolled back".into(),
    ];
    assert_eq!(texts(&fixture, from), expected);
    let failed =
        fixture.fleet.events.iter().find(|event| event.kind.name() == "host_failed").unwrap();
    assert_eq!(
        (failed.kind.tail(), failed.rollout, &failed.service),
        ("oops", Some(rollout), &Some(web()))
    );
}

#[test]
fn events_of_one_entry_are_numbered() {
    let mut fixture = Fixture::serving(1);
    fixture.push_accepted("b");
    fixture.push_accepted("c");
    let revision = fixture.push_accepted("d").0;
    let events = fixture.fleet.events.iter().filter(|event| event.revision.0 == revision);
    let indexes: Vec<u32> = events.map(|event| event.index).collect();
    assert_eq!(indexes, [0, 1], "d began, c was superseded");
}

#[test]
fn refusal_records_no_event() {
    let mut fixture = Fixture::serving(1);
    let count = fixture.fleet.events.len();
    assert_refused(&fixture.submit(Request::Resume), "no rollout");
    assert_eq!(fixture.fleet.events.len(), count);
}

#[test]
fn oldest_events_are_evicted_and_the_gap_recorded() {
    let mut fixture = Fixture::undeployed(1);
    assert_eq!(fixture.fleet.last_evicted, Revision(0));
    for _ in 0..EVENTS_KEPT + 10 {
        fixture.submit(Request::Exclude { host: h(1) });
    }
    assert_eq!(fixture.fleet.events.len(), EVENTS_KEPT);
    let oldest = fixture.fleet.events.front().unwrap().revision;
    assert_eq!(fixture.fleet.last_evicted.0 + 1, oldest.0);
}

#[test]
fn decisions_outlast_the_steps_of_hosts() {
    for level in [since::KEPT_DECISIONS - 1, since::KEPT_DECISIONS] {
        let mut fixture = Fixture::at_newest_level(5);
        fixture.fleet.level = level;
        let from = fixture.fleet.revision;
        let push = fixture.deploy("b");
        while fixture.fleet.last_evicted.0 <= push.0 + 10 {
            fixture.deploy(&format!("r{}", fixture.fleet.revision));
        }

        let has_push = texts(&fixture, from).iter().any(|it| it.starts_with("push of b, by ann"));
        assert_eq!(has_push, level == since::KEPT_DECISIONS);
        let fleet = &fixture.fleet;
        let first = fleet.first_recent_event().unwrap();
        let recent = fleet.events.iter().skip_while(|event| event.as_ref() != first);
        assert_eq!(recent.count(), EVENTS_KEPT);
    }
}

#[test]
fn kept_decisions_are_bounded() {
    let mut fixture = Fixture::at_newest_level(1);
    for _ in 0..2 * EVENTS_KEPT {
        fixture.submit(Request::Exclude { host: h(1) });
    }
    assert_eq!(fixture.fleet.events.len(), EVENTS_KEPT + 1000);
}

#[test]
fn rollout_and_release_history_is_bounded() {
    let mut fixture = Fixture::serving(1);
    for n in 0..60 {
        fixture.deploy(&format!("r{n}"));
    }
    assert_eq!(fixture.service().rollouts().len(), ROLLOUTS_KEPT);
    assert_eq!(fixture.service().completed().len(), COMPLETED_KEPT);
    assert_eq!(fixture.service().last_completed(), Some(&release("r59")));
}

#[test]
fn events_include_the_output_tail() {
    let mut fixture = Fixture::serving(2);
    fixture.push_and_stage("m1");
    fixture.run_migration(1, "m1", MigrationEnd::Unknown { reason: "nobody saw".into() });
    let tails = fixture.fleet.events.iter().map(|event| event.kind.tail());
    assert_eq!(tails.filter(|tail| *tail == "log").count(), 1);
    let availability = Availability::Out;
    let cause = Cause::Infrastructure;
    let reason = "exit code 1".to_owned();
    fixture.report(
        2,
        Report::Availability { availability, cause, reason, tail: "oops".into(), release: None },
    );
    assert_eq!(fixture.fleet.events.back().unwrap().kind.tail(), "oops");
}

#[test]
fn event_texts_omit_misleading_details() {
    use crate::fleet::{Availability, EventKind, Operator};

    let reason = "it is healthy and in service".into();
    let recovered =
        EventKind::Availability { availability: Availability::In, reason, tail: "".into() };
    assert_eq!(recovered.to_string(), "in service");
    let broken =
        EventKind::LockBroken { lock: "slot of h1 (fence 1.44)".into(), by: Operator::default() };
    assert_eq!(broken.to_string(), "slot of h1 force-released");
}
