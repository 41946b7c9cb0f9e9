//! Services that give no answer, or only errors.

use super::*;
use crate::{
    fleet::Report,
    host::{ProbeError, Symptom},
};

fn failing(error: ProbeError) -> World {
    let mut world = serving(PROBE_ONLY, Some("a"));
    world.host.set_hang_limit(Some(secs(20)));
    world.probe_error = Some(error);
    world
}

fn restart_limits(world: &World) -> Vec<u64> {
    let limit = |report: &Report| match report {
        Report::Hung { unanswered_for } => Some(unanswered_for.as_secs()),
        _ => None,
    };
    world.reports.iter().filter_map(limit).collect()
}

#[test]
fn restart_ends_the_hang_but_not_its_symptom() {
    let mut world = failing(ProbeError::TimedOut("no answer".into()));
    let pid = world.pid;
    assert!(world.run_until(secs(25), |world| world.pid != pid));

    world.probe_error = None;
    world.run(secs(30));
    assert_eq!(restart_limits(&world), [20]);
    let sighting = world.host.sighting(world.now);
    assert_eq!(sighting.availability, Availability::In);
    assert_eq!(sighting.health.symptom, Some(Symptom::Hang));
    assert!(world.keep_running);
}

#[test]
fn restarts_back_off_and_leave_time_to_start() {
    let mut world = failing(ProbeError::Unreachable("refused".into()));
    world.run(secs(1000));
    assert_eq!(restart_limits(&world), [20, 60, 80, 160, 320, 320]);
}

#[test]
fn errors_and_drains_cause_no_restart() {
    let mut drained = failing(ProbeError::TimedOut("no answer".into()));
    drained.grant(ChangeGrant { park: true, ..grant(5, Some("a"), Some("a")) });
    for mut world in [failing(ProbeError::Service("503".into())), drained] {
        world.run(secs(300));
        assert!(restart_limits(&world).is_empty());
    }
}

#[test]
fn server_errors_fail_only_a_new_release() {
    for (is_known_release, expected) in [(false, "a"), (true, "b")] {
        let mut world = failing(ProbeError::ServerError("500".into()));
        world.grant(ChangeGrant { is_known_release, ..grant(5, Some("a"), Some("b")) });
        world.run(secs(300));
        assert_eq!(world.running(), Some(expected));
        assert_eq!(world.host.sighting(world.now).availability, Availability::In);
    }
}

#[test]
fn planned_exits_do_not_hide_a_hang() {
    let mut world = serving(PROBE_ONLY, Some("a"));
    world.probe_error = Some(ProbeError::Unreachable("refused".into()));
    for _ in 0..35 {
        if let crate::host::Process::Running { pid, .. } = &mut world.process {
            *pid += 1;
        }
        world.feed(crate::host::Event::ProcessChanged(world.observed()));
        world.run(secs(2));
    }
    assert_eq!(world.host.sighting(world.now).health.symptom, Some(Symptom::Hang));
}
