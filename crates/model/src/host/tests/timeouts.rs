//! Time-outs count against a release only if they last.

use super::*;
use crate::{
    fleet::{Cause, Report},
    host::ProbeError,
};

fn time_out_for(world: &mut World, length: Duration) {
    world.probe_error = Some(ProbeError::TimedOut("no answer".into()));
    world.run(length);
    world.probe_error = None;
    world.run(secs(120));
}

#[test]
fn soak_survives_a_slow_request_but_not_a_hang() {
    for (length, release) in [(secs(10), "b"), (secs(20), "a")] {
        let mut world = serving(WITH_BALANCER, Some("a"));
        world.change(Some("a"), Some("b"));
        assert!(world.run_until(secs(300), |world| world.host.sighting(world.now).phase
            == PhaseKind::Soaking));
        time_out_for(&mut world, length);
        assert_eq!(world.running(), Some(release), "{length:?}");
    }
}

#[test]
fn busy_host_is_out_before_its_release_is_blamed() {
    for (length, expected) in [
        (secs(10), &[Cause::Infrastructure][..]),
        (secs(40), &[Cause::Infrastructure, Cause::Release]),
    ] {
        let mut world = serving(WITH_BALANCER, Some("a"));
        world.run(secs(5));
        time_out_for(&mut world, length);
        let causes = world.reports.iter().filter_map(|report| match report {
            Report::Availability { availability: Availability::Out, cause, .. } => Some(*cause),
            _ => None,
        });
        assert_eq!(causes.collect::<Vec<_>>(), expected);
    }
}
