use std::collections::{BTreeMap, BTreeSet};

use super::*;

const PORT: u16 = 8080;

/// Health checks are due every second. Two failures in a row (`fall`) take a target out of service,
/// and two passes (`rise`) bring it back.
struct Fixture {
    settings: Settings,
    checkers: Checkers,
}

fn ip(source: u8) -> IpAddr {
    IpAddr::from([10, 0, 0, source])
}

fn origin(source: u8) -> Origin {
    Origin { source: ip(source), listed: true, name: String::new(), port: Some(PORT) }
}

impl Fixture {
    fn new() -> Self {
        let settings = Settings {
            listen: (ip(100), 8079).into(),
            service_ip: ip(100),
            ports: [PORT].into(),
            serving: BTreeSet::new(),
            probe: None,
            interval: Duration::from_secs(1),
            fall: 2,
            rise: 2,
            from: Vec::new(),
        };
        Self { settings, checkers: Checkers::default() }
    }

    fn record_check(&mut self, from: (Origin, Option<bool>), passes: bool, at: f64) {
        let failure = (!passes).then(|| "refused".to_owned());
        self.checkers.record(&self.settings, from, failure, Duration::from_secs_f64(at));
    }

    fn record_checks(&mut self, source: u8, passes: bool, times: &[f64]) {
        times.iter().for_each(|at| self.record_check((origin(source), None), passes, *at));
    }

    fn join_progress(&self, at: f64) -> TargetState {
        self.checkers.progress(&self.settings, PORT, true, Duration::from_secs_f64(at))
    }

    fn drain_progress(&self, at: f64) -> TargetState {
        self.checkers.progress(&self.settings, PORT, false, Duration::from_secs_f64(at))
    }

    fn coverage(&self, at: f64) -> Coverage {
        self.checkers.coverage(&self.settings, Duration::from_secs_f64(at))
    }
}

#[test]
fn state_changes_one_check_after_threshold() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.join_progress(0.), TargetState::Unchecked { admitted: true });
    fixture.record_checks(1, true, &[0., 1.]);
    assert_eq!(fixture.join_progress(1.5), TargetState::Rising);
    fixture.record_checks(1, true, &[2.]);
    assert_eq!(fixture.join_progress(2.), TargetState::InService);
    fixture.record_checks(1, false, &[3., 4.]);
    assert_eq!(fixture.drain_progress(4.5), TargetState::Falling);
    fixture.record_checks(1, false, &[5., 6.]);
    assert_eq!(fixture.drain_progress(7.), TargetState::Refused(Duration::from_secs(2)));
    fixture.checkers.restart(PORT);
    assert_eq!(fixture.join_progress(7.), TargetState::Rising);
    assert_eq!(fixture.drain_progress(7.), TargetState::Falling);
}

#[test]
fn slightly_early_check_counts() {
    let mut fixture = Fixture::new();
    fixture.record_checks(1, true, &[0., 1., 1.95]);
    assert_eq!(fixture.join_progress(1.95), TargetState::InService);
    fixture.record_checks(1, false, &[3., 4., 4.95]);
    assert_eq!(fixture.drain_progress(4.95), TargetState::Refused(Duration::ZERO));
}

#[test]
fn single_failed_check_is_tolerated() {
    let mut fixture = Fixture::new();
    fixture.record_checks(1, true, &[0., 1., 2.]);
    fixture.record_checks(1, false, &[3.]);
    fixture.record_checks(1, true, &[4.]);
    assert_eq!(fixture.join_progress(4.), TargetState::InService);
    fixture.record_checks(1, false, &[5., 6.]);
    assert_eq!(fixture.join_progress(6.), TargetState::Unhealthy("refused".into()));
    fixture.record_checks(1, true, &[7.]);
    assert_eq!(fixture.join_progress(7.), TargetState::Rising);
}

#[test]
fn burst_of_checks_does_not_shorten_a_drain() {
    let mut fixture = Fixture::new();
    fixture.record_checks(1, false, &[0., 0.1, 0.2, 0.3, 1.9]);
    assert_eq!(fixture.drain_progress(1.9), TargetState::Falling);
    fixture.record_checks(1, false, &[2.]);
    assert_eq!(fixture.drain_progress(2.), TargetState::Refused(Duration::ZERO));
}

#[test]
fn drain_waits_for_slowest_active_balancer() {
    let mut fixture = Fixture::new();
    fixture.record_checks(2, true, &[0., 6.]);
    for second in 7..=40 {
        fixture.record_checks(1, false, &[f64::from(second)]);
        if second == 12 {
            fixture.record_checks(2, false, &[12.]);
        }
        let is_waiting = fixture.drain_progress(f64::from(second)) == TargetState::Falling;
        assert_eq!(is_waiting, second <= 12 + 4 * 6, "at {second} s");
    }
    assert_eq!(fixture.drain_progress(49.), TargetState::Unchecked { admitted: false });
}

#[test]
fn reported_balancer_state_overrides_count() {
    let mut fixture = Fixture::new();
    for at in [0., 1., 2., 3.] {
        fixture.record_check((origin(1), Some(true)), false, at);
    }
    assert_eq!(
        fixture.drain_progress(3.),
        TargetState::Falling,
        "the balancer still reports the target as up"
    );
    fixture.record_check((origin(1), Some(false)), false, 4.);
    assert_eq!(fixture.drain_progress(5.), TargetState::Refused(Duration::from_secs(1)));
    fixture.record_check((origin(1), Some(true)), false, 5.);
    fixture.record_check((origin(1), Some(false)), false, 6.);
    assert_eq!(
        fixture.drain_progress(6.),
        TargetState::Refused(Duration::ZERO),
        "a reload restarts the drain"
    );
    for at in [7., 8., 9., 10.] {
        fixture.record_check((origin(1), Some(false)), true, at);
    }
    assert_eq!(
        fixture.join_progress(10.),
        TargetState::Rising,
        "the balancer still reports the target as down"
    );
}

#[test]
fn one_off_request_is_ignored() {
    let mut fixture = Fixture::new();
    fixture.record_checks(9, true, &[0.]);
    assert_eq!(fixture.coverage(0.), Coverage::default());
    fixture.record_checks(1, true, &[10., 11., 12.]);
    fixture.record_checks(9, true, &[12.5]);
    assert_eq!(fixture.join_progress(12.5), TargetState::InService);
}

#[test]
fn unlisted_clients_do_not_affect_a_drain() {
    let mut fixture = Fixture::new();
    let unlisted = |source| (Origin { listed: false, ..origin(source) }, None);
    for at in [0., 1., 2.] {
        (9..100).for_each(|source| fixture.record_check(unlisted(source), false, at));
    }
    assert_eq!(fixture.drain_progress(2.), TargetState::Unchecked { admitted: false });
    let coverage = fixture.coverage(2.);
    assert_eq!((coverage.ports.len(), coverage.unlisted.len()), (0, UNLISTED_LIMIT));
    fixture.record_checks(1, false, &[3., 4., 5.]);
    fixture.record_check(unlisted(9), true, 5.);
    assert_eq!(fixture.drain_progress(5.), TargetState::Refused(Duration::ZERO));
}

#[test]
fn only_consistently_slow_checks_are_reported() {
    let mut fixture = Fixture::new();
    fixture.record_checks(1, true, &[0., 1., 2., 3., 4., 5., 6., 7., 8., 11.]);
    assert_eq!(fixture.coverage(11.).slow, BTreeMap::new());
    fixture.record_checks(2, true, &[12., 15., 18., 21., 24., 27., 30., 33., 36.]);
    assert_eq!(fixture.coverage(36.).slow, [(ip(2), Duration::from_secs(3))].into());
}

#[test]
fn drain_waits_for_a_stalled_balancer_despite_fast_checks() {
    let mut fixture = Fixture::new();
    fixture.settings.interval = Duration::from_millis(200);
    fixture.record_checks(1, true, &[0.0, 0.2, 0.4]);
    fixture.record_checks(2, false, &[5.0, 5.2, 5.4, 5.6]);
    assert_eq!(fixture.drain_progress(5.6), TargetState::Falling);
    assert!(matches!(fixture.drain_progress(9.0), TargetState::Refused(_)));
}

#[test]
fn returning_balancer_does_not_undo_a_join() {
    let mut fixture = Fixture::new();
    fixture.record_checks(2, false, &[0.]);
    fixture.checkers.restart(PORT);
    fixture.record_checks(1, true, &[6., 7., 8., 9.]);
    assert_eq!(fixture.join_progress(9.), TargetState::InService);
    fixture.record_checks(2, true, &[9.5]);
    assert_eq!(fixture.join_progress(9.5), TargetState::InService);
}

#[test]
fn returning_balancer_is_drained_again() {
    let mut fixture = Fixture::new();
    fixture.record_checks(2, false, &[0., 1., 2.]);
    fixture.record_checks(1, false, &[8., 9., 10.]);
    fixture.record_checks(2, false, &[11.]);
    assert_eq!(fixture.drain_progress(11.), TargetState::Falling);
    fixture.record_checks(2, false, &[12., 13.]);
    assert_eq!(fixture.drain_progress(13.), TargetState::Refused(Duration::ZERO));
}
