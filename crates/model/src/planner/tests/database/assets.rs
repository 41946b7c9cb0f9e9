//! The first wave waits until hosts offer the new assets.

use super::*;

fn report_shared(fixture: &mut Fixture, release: &str) {
    let shared = [release.parse().unwrap()].into();
    fixture.harness.sightings.record_assets(&name(WEB), &h(2), Some(&shared));
}

fn waiting_push() -> Fixture {
    let mut fixture = Fixture::partners();
    report_shared(&mut fixture, "a");
    fixture.submit(WEB, push_with(plain_release("b"), &[WORKER], false));
    assert_eq!(fixture.service(WEB).active().unwrap().waves, 0);
    fixture
}

#[test]
fn first_wave_waits_for_assets() {
    let mut fixture = waiting_push();
    report_shared(&mut fixture, "b");
    fixture.run();
    assert!(fixture.service(WEB).active().is_none());
}

#[test]
fn wait_for_assets_has_a_deadline() {
    let mut fixture = waiting_push();
    fixture.harness.sightings.time_holds(&fixture.harness.holds, fixture.harness.now);
    for _ in 0..31 {
        fixture.wait(1);
    }
    assert!(fixture.service(WEB).active().is_none());
}
