//! Reports of restored data, and of a restart after a hang.

use std::time::Duration;

use super::*;

fn restore(error: Option<&str>) -> DataRestore {
    DataRestore { by: "ann".into(), content: "empty folders".into(), error: error.map(Into::into) }
}

/// Sends the report, and returns the events that it adds.
fn events_of(fixture: &mut Fixture, host: u32, report: Report) -> Vec<EventKind> {
    let before = fixture.fleet.events.len();
    assert_eq!(fixture.report(host, report), Reply::Done);
    fixture.fleet.events.iter().skip(before).map(|event| event.kind.clone()).collect()
}

#[test]
fn only_a_successful_restore_allows_another_start() {
    let mut fixture = Fixture::at_newest_level(1);
    fixture.enrol(2);
    fixture.report_staged("a");
    for error in [None, Some("no space")] {
        fixture.step(Step::Converge { host: h(2) }).unwrap();
        fixture.begin_change(2);
        fixture.report_failed(2);
        fixture.report_reverted(2);
        assert!(fixture.host_service(2).failed.is_some());

        let events = events_of(&mut fixture, 2, Report::DataRestore(restore(error)));
        assert_eq!(events, [EventKind::DataRestore { restore: restore(error) }]);
        assert_eq!(fixture.host_service(2).failed.is_some(), error.is_some());
    }
}

#[test]
fn copy_to_a_standby_host_is_no_restore() {
    let mut fixture = Fixture::undeployed(2);
    fixture.apply(Mutation::RaiseLevel { level: SUPPORTED_LEVEL });
    let keys = serde_json::json!({ "data": "\"exclusive\"" });
    let definition =
        serde_json::json!({ "services": [{ "name": "web", "line": 1, "keys": keys }] });
    fixture.submit(Request::Push {
        release: Release {
            definition: serde_json::from_value(definition).unwrap(),
            ..release("a")
        },
        policy: None,
        provenance: Default::default(),
        options: Default::default(),
    });
    assert!(fixture.host_service(2).stands_by);

    assert_eq!(events_of(&mut fixture, 2, Report::DataRestore(restore(None))), []);
}

#[test]
fn restart_after_a_hang_is_recorded() {
    let mut fixture = Fixture::at_newest_level(1);
    let report = Report::Hung { unanswered_for: Duration::from_secs(60) };
    assert_eq!(events_of(&mut fixture, 1, report), [EventKind::HangRestart { seconds: 60 }]);
}
