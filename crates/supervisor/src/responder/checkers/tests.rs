use std::collections::{BTreeMap, BTreeSet};

use super::*;

const PORT: u16 = 8080;

/// Checks are due every second, with `fall` and `rise` of 2.
struct Run {
    settings: Settings,
    checkers: Checkers,
}

fn ip(source: u8) -> IpAddr {
    IpAddr::from([10, 0, 0, source])
}

fn origin(source: u8) -> Origin {
    Origin { source: ip(source), listed: true, name: String::new(), port: Some(PORT) }
}

impl Run {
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
fn a_state_is_certain_one_check_after_the_threshold() {
    let mut run = Run::new();
    assert_eq!(run.admitted(0.), Progress::Unchecked { admitted: true });
    run.checks(1, true, &[0., 1.]);
    assert_eq!(run.admitted(1.5), Progress::Rising);
    run.checks(1, true, &[2.]);
    assert_eq!(run.admitted(2.), Progress::InService);
    run.checks(1, false, &[3., 4.]);
    assert_eq!(run.draining(4.5), Progress::Falling);
    run.checks(1, false, &[5., 6.]);
    assert_eq!(run.draining(7.), Progress::Refused(Duration::from_secs(2)));
    run.checkers.restart(PORT);
    assert_eq!(run.admitted(7.), Progress::Rising);
    assert_eq!(run.draining(7.), Progress::Falling);
}

#[test]
fn one_failed_check_is_tolerated_as_the_balancer_tolerates_it() {
    let mut run = Run::new();
    run.checks(1, true, &[0., 1., 2.]);
    run.checks(1, false, &[3.]);
    run.checks(1, true, &[4.]);
    assert_eq!(run.admitted(4.), Progress::InService);
    run.checks(1, false, &[5., 6.]);
    assert_eq!(run.admitted(6.), Progress::Unhealthy("refused".into()));
    run.checks(1, true, &[7.]);
    assert_eq!(run.admitted(7.), Progress::Rising);
}

#[test]
fn a_burst_of_checks_does_not_shorten_a_drain() {
    let mut run = Run::new();
    run.checks(1, false, &[0., 0.1, 0.2, 0.3, 1.9]);
    assert_eq!(run.draining(1.9), Progress::Falling);
    run.checks(1, false, &[2.]);
    assert_eq!(run.draining(2.), Progress::Refused(Duration::ZERO));
}

#[test]
fn a_drain_waits_for_the_slowest_balancer_until_it_falls_silent() {
    let mut run = Run::new();
    run.checks(2, true, &[0., 6.]);
    for second in 7..=40 {
        run.checks(1, false, &[f64::from(second)]);
        if second == 12 {
            run.checks(2, false, &[12.]);
        }
        let is_waiting = run.draining(f64::from(second)) == Progress::Falling;
        assert_eq!(is_waiting, second <= 12 + 4 * 6, "at {second} s");
    }
    assert_eq!(run.draining(49.), Progress::Unchecked { admitted: false });
}

#[test]
fn a_balancer_that_tells_its_view_is_believed_over_the_count() {
    let mut run = Run::new();
    for at in [0., 1., 2., 3.] {
        run.check((origin(1), Some(true)), false, at);
    }
    assert_eq!(run.draining(3.), Progress::Falling, "its own `fall` is higher");
    run.check((origin(1), Some(false)), false, 4.);
    assert_eq!(run.draining(5.), Progress::Refused(Duration::from_secs(1)));
    run.check((origin(1), Some(true)), false, 5.);
    run.check((origin(1), Some(false)), false, 6.);
    assert_eq!(run.draining(6.), Progress::Refused(Duration::ZERO), "a reload restarts the drain");
    for at in [7., 8., 9., 10.] {
        run.check((origin(1), Some(false)), true, at);
    }
    assert_eq!(run.admitted(10.), Progress::Rising, "its own `rise` is higher");
}

#[test]
fn a_single_request_is_no_balancer_and_disturbs_none() {
    let mut run = Run::new();
    run.checks(9, true, &[0.]);
    assert_eq!(run.coverage(0.), Coverage::default());
    run.checks(1, true, &[10., 11., 12.]);
    run.checks(9, true, &[12.5]);
    assert_eq!(run.admitted(12.5), Progress::InService);
}

#[test]
fn unlisted_clients_are_reported_but_neither_end_nor_delay_a_drain() {
    let mut run = Run::new();
    let unlisted = |source| (Origin { listed: false, ..origin(source) }, None);
    for at in [0., 1., 2.] {
        (9..100).for_each(|source| run.check(unlisted(source), false, at));
    }
    assert_eq!(run.draining(2.), Progress::Unchecked { admitted: false });
    let coverage = run.coverage(2.);
    assert_eq!((coverage.ports.len(), coverage.unlisted.len()), (0, UNLISTED_LIMIT));
    run.checks(1, false, &[3., 4., 5.]);
    run.check(unlisted(9), true, 5.);
    assert_eq!(run.draining(5.), Progress::Refused(Duration::ZERO));
}

#[test]
fn only_a_lasting_slower_interval_is_reported() {
    let mut run = Run::new();
    run.checks(1, true, &[0., 1., 2., 3., 4., 5., 6., 7., 8., 11.]);
    assert_eq!(run.coverage(11.).slow, BTreeMap::new());
    run.checks(2, true, &[12., 15., 18., 21., 24., 27., 30., 33., 36.]);
    assert_eq!(run.coverage(36.).slow, [(ip(2), Duration::from_secs(3))].into());
}

#[test]
fn a_drain_waits_for_a_stalled_balancer_despite_fast_checks() {
    let mut run = Run::new();
    run.settings.interval = Duration::from_millis(200);
    run.checks(1, true, &[0.0, 0.2, 0.4]);
    run.checks(2, false, &[5.0, 5.2, 5.4, 5.6]);
    assert_eq!(run.draining(5.6), Progress::Falling);
    assert!(matches!(run.draining(9.0), Progress::Refused(_)));
}

#[test]
fn returning_balancer_does_not_undo_a_join() {
    let mut run = Run::new();
    run.checks(2, false, &[0.]);
    run.checkers.restart(PORT);
    run.checks(1, true, &[6., 7., 8., 9.]);
    assert_eq!(run.admitted(9.), Progress::InService);
    run.checks(2, true, &[9.5]);
    assert_eq!(run.admitted(9.5), Progress::InService);
}

#[test]
fn returning_balancer_is_drained_again() {
    let mut run = Run::new();
    run.checks(2, false, &[0., 1., 2.]);
    run.checks(1, false, &[8., 9., 10.]);
    run.checks(2, false, &[11.]);
    assert_eq!(run.draining(11.), Progress::Falling);
    run.checks(2, false, &[12., 13.]);
    assert_eq!(run.draining(13.), Progress::Refused(Duration::ZERO));
}
