//! When a release's assets are withheld.

use super::{
    windows_and_freezes::{closed, office_hours},
    *,
};

/// Pushes the release `b`, which has assets.
fn push_assets(fixture: &mut Fixture) {
    let definition = r#"{"services": [{"name": "web", "line": 1, "keys": {"assets": "public"}}]}"#;
    let mut request = push("b", None);
    if let Request::Push { release, .. } = &mut request {
        release.definition = serde_json::from_str(definition).unwrap();
    }
    assert!(matches!(fixture.submit_as_operator(request), Reply::Accepted(_)));
}

fn is_withheld(fixture: &Fixture) -> bool {
    let assignment = fixture.harness.fleet.assignment(&"h1".parse().unwrap());
    assignment.withheld_assets[&web()].contains(&release("b").id)
}

/// Keeps the first wave waiting for `h1` to offer the assets, with the rollout past staging.
fn push_until_published(fixture: &mut Fixture) {
    let shared = [release("a").id].into();
    fixture.harness.sightings.record_assets(&web(), &"h1".parse().unwrap(), Some(&shared));
    push_assets(fixture);
    wait_until_published(fixture);
}

fn wait_until_published(fixture: &mut Fixture) {
    for _ in 0..120 {
        if !is_withheld(fixture) {
            assert!(fixture.service().active().unwrap().has_changed_no_host());
            return;
        }
        fixture.wait(1);
    }
    panic!("the assets are still withheld");
}

#[test]
fn closed_window_withholds_assets() {
    let mut fixture = office_hours();
    push_until_published(&mut fixture);
    fixture.window = Some(closed());
    assert_eq!(fixture.wait(5), "aaa");
    assert!(is_withheld(&fixture));

    fixture.window = Some(OPEN);
    wait_until_published(&mut fixture);
}

#[test]
fn firing_alarm_withholds_assets() {
    let mut fixture = Fixture::new(1, |it| it.alarms = vec![alarm("up", AlarmAction::Halt)]);
    push_until_published(&mut fixture);
    fixture.alarm = Some(AlarmReading::Firing);
    assert_eq!(fixture.wait(5), "a");
    assert!(is_withheld(&fixture));

    fixture.alarm = Some(AlarmReading::Quiet);
    wait_until_published(&mut fixture);
}

#[test]
fn rollback_withholds_assets_at_once_if_it_quarantines() {
    for quarantine in [false, true] {
        let mut fixture = Fixture::new(1, |_| ());
        push_assets(&mut fixture);
        assert_eq!(fixture.wait(60), "b");

        fixture.submit_as_operator(Request::Revert(Revert { quarantine, ..Revert::default() }));
        assert_eq!(is_withheld(&fixture), quarantine);
        assert_eq!(fixture.wait(60), "a");
        assert_eq!(is_withheld(&fixture), quarantine);
    }
}
