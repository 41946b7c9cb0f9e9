use std::collections::{BTreeMap, BTreeSet};

use super::*;

const PORT: u16 = 8080;

/// Checks are due every second, with `fall` and `rise` of 2.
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

    fn check(&mut self, from: (Origin, Option<bool>), passes: bool, at: f64) {
        let failure = (!passes).then(|| "refused".to_owned());
        self.checkers.record(&self.settings, from, failure, Duration::from_secs_f64(at));
    }

    fn checks(&mut self, source: u8, passes: bool, times: &[f64]) {
        times.iter().for_each(|at| self.check((origin(source), None), passes, *at));
    }

    fn admitted(&self, at: f64) -> Progress {
        self.checkers.progress(&self.settings, PORT, true, Duration::from_secs_f64(at))
    }

    fn draining(&self, at: f64) -> Progress {
        self.checkers.progress(&self.settings, PORT, false, Duration::from_secs_f64(at))
    }

    fn coverage(&self, at: f64) -> Coverage {
        self.checkers.coverage(&self.settings, Duration::from_secs_f64(at))
    }
}

#[test]
fn state_changes_one_check_after_threshold() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.admitted(0.), Progress::Unchecked { admitted: true });
    fixture.checks(1, true, &[0., 1.]);
    assert_eq!(fixture.admitted(1.5), Progress::Rising);
    fixture.checks(1, true, &[2.]);
    assert_eq!(fixture.admitted(2.), Progress::InService);
    fixture.checks(1, false, &[3., 4.]);
    assert_eq!(fixture.draining(4.5), Progress::Falling);
    fixture.checks(1, false, &[5., 6.]);
    assert_eq!(fixture.draining(7.), Progress::Refused(Duration::from_secs(2)));
    fixture.checkers.restart(PORT);
    assert_eq!(fixture.admitted(7.), Progress::Rising);
    assert_eq!(fixture.draining(7.), Progress::Falling);
}

#[test]
fn single_failed_check_is_tolerated() {
    let mut fixture = Fixture::new();
    fixture.checks(1, true, &[0., 1., 2.]);
    fixture.checks(1, false, &[3.]);
    fixture.checks(1, true, &[4.]);
    assert_eq!(fixture.admitted(4.), Progress::InService);
    fixture.checks(1, false, &[5., 6.]);
    assert_eq!(fixture.admitted(6.), Progress::Unhealthy("refused".into()));
    fixture.checks(1, true, &[7.]);
    assert_eq!(fixture.admitted(7.), Progress::Rising);
}

#[test]
fn burst_of_checks_does_not_shorten_a_drain() {
    let mut fixture = Fixture::new();
    fixture.checks(1, false, &[0., 0.1, 0.2, 0.3, 1.9]);
    assert_eq!(fixture.draining(1.9), Progress::Falling);
    fixture.checks(1, false, &[2.]);
    assert_eq!(fixture.draining(2.), Progress::Refused(Duration::ZERO));
}

#[test]
fn drain_waits_for_slowest_active_balancer() {
    let mut fixture = Fixture::new();
    fixture.checks(2, true, &[0., 6.]);
    for second in 7..=40 {
        fixture.checks(1, false, &[f64::from(second)]);
        if second == 12 {
            fixture.checks(2, false, &[12.]);
        }
        let is_waiting = fixture.draining(f64::from(second)) == Progress::Falling;
        assert_eq!(is_waiting, second <= 12 + 4 * 6, "at {second} s");
    }
    assert_eq!(fixture.draining(49.), Progress::Unchecked { admitted: false });
}

#[test]
fn reported_balancer_state_overrides_count() {
    let mut fixture = Fixture::new();
    for at in [0., 1., 2., 3.] {
        fixture.check((origin(1), Some(true)), false, at);
    }
    assert_eq!(fixture.draining(3.), Progress::Falling, "its own `fall` is higher");
    fixture.check((origin(1), Some(false)), false, 4.);
    assert_eq!(fixture.draining(5.), Progress::Refused(Duration::from_secs(1)));
    fixture.check((origin(1), Some(true)), false, 5.);
    fixture.check((origin(1), Some(false)), false, 6.);
    assert_eq!(fixture.draining(6.), Progress::Refused(Duration::ZERO), "a reload restarts the drain");
    for at in [7., 8., 9., 10.] {
        fixture.check((origin(1), Some(false)), true, at);
    }
    assert_eq!(fixture.admitted(10.), Progress::Rising, "its own `rise` is higher");
}

#[test]
fn one_off_request_is_ignored() {
    let mut fixture = Fixture::new();
    fixture.checks(9, true, &[0.]);
    assert_eq!(fixture.coverage(0.), Coverage::default());
    fixture.checks(1, true, &[10., 11., 12.]);
    fixture.checks(9, true, &[12.5]);
    assert_eq!(fixture.admitted(12.5), Progress::InService);
}

#[test]
fn unlisted_clients_do_not_affect_a_drain() {
    let mut fixture = Fixture::new();
    let unlisted = |source| (Origin { listed: false, ..origin(source) }, None);
    for at in [0., 1., 2.] {
        (9..100).for_each(|source| fixture.check(unlisted(source), false, at));
    }
    assert_eq!(fixture.draining(2.), Progress::Unchecked { admitted: false });
    let coverage = fixture.coverage(2.);
    assert_eq!((coverage.ports.len(), coverage.unlisted.len()), (0, UNLISTED_LIMIT));
    fixture.checks(1, false, &[3., 4., 5.]);
    fixture.check(unlisted(9), true, 5.);
    assert_eq!(fixture.draining(5.), Progress::Refused(Duration::ZERO));
}

#[test]
fn only_consistently_slow_checks_are_reported() {
    let mut fixture = Fixture::new();
    fixture.checks(1, true, &[0., 1., 2., 3., 4., 5., 6., 7., 8., 11.]);
    assert_eq!(fixture.coverage(11.).slow, BTreeMap::new());
    fixture.checks(2, true, &[12., 15., 18., 21., 24., 27., 30., 33., 36.]);
    assert_eq!(fixture.coverage(36.).slow, [(ip(2), Duration::from_secs(3))].into());
}

#[test]
fn drain_waits_for_a_stalled_balancer_despite_fast_checks() {
    let mut fixture = Fixture::new();
    fixture.settings.interval = Duration::from_millis(200);
    fixture.checks(1, true, &[0.0, 0.2, 0.4]);
    fixture.checks(2, false, &[5.0, 5.2, 5.4, 5.6]);
    assert_eq!(fixture.draining(5.6), Progress::Falling);
    assert!(matches!(fixture.draining(9.0), Progress::Refused(_)));
}

#[test]
fn returning_balancer_does_not_undo_a_join() {
    let mut fixture = Fixture::new();
    fixture.checks(2, false, &[0.]);
    fixture.checkers.restart(PORT);
    fixture.checks(1, true, &[6., 7., 8., 9.]);
    assert_eq!(fixture.admitted(9.), Progress::InService);
    fixture.checks(2, true, &[9.5]);
    assert_eq!(fixture.admitted(9.5), Progress::InService);
}

#[test]
fn returning_balancer_is_drained_again() {
    let mut fixture = Fixture::new();
    fixture.checks(2, false, &[0., 1., 2.]);
    fixture.checks(1, false, &[8., 9., 10.]);
    fixture.checks(2, false, &[11.]);
    assert_eq!(fixture.draining(11.), Progress::Falling);
    fixture.checks(2, false, &[12., 13.]);
    assert_eq!(fixture.draining(13.), Progress::Refused(Duration::ZERO));
}
