//! Draws gates, alarms, percentages and the order by zone.

use std::time::Duration;

use model::{
    Policy,
    policy::{Alarm, AlarmAction, AlarmSource, CHANGED, Gate, GatePoint, HostOrder, UNCHANGED, Window},
};

use crate::Rng;

/// Adds them to a policy. All policies use the same names, so a new one can redefine a gate during a rollout.
pub(crate) fn add_gates(rng: &mut Rng, policy: &mut Policy) {
    policy.gates =
        ["first", "second", "third"].iter().take(rng.index(4)).map(|name| gate(rng, name)).collect();
    policy.alarms = ["errors", "latency"].iter().take(rng.index(3)).map(|name| alarm(rng, name)).collect();
    let mut percent = || rng.one_in(3).then(|| *rng.pick(&[1, 25, 34, 50, 67, 100]));
    policy.max_unavailable_percent = percent();
    policy.wave_percent = percent();
    if rng.one_in(3) {
        policy.order = HostOrder::Zone;
    }
}

fn gate(rng: &mut Rng, name: &str) -> Gate {
    let approvals = *rng.pick(&[0, 0, 1, 1, 2]);
    let has_window = approvals == 0 || rng.one_in(5);
    Gate {
        name: name.into(),
        at: *rng.pick(&[GatePoint::Start, GatePoint::Wave, GatePoint::Done]),
        approvals,
        self_approval: approvals > 0 && rng.one_in(4),
        window: has_window.then(|| Window { open: vec![source_seed(rng)], ..Window::default() }),
    }
}

fn alarm(rng: &mut Rng, name: &str) -> Alarm {
    let query = if rng.one_in(4) { format!("{CHANGED} > {UNCHANGED}") } else { "errors".into() };
    Alarm {
        name: name.into(),
        source: AlarmSource::Prometheus { url: source_seed(rng), query },
        lasting: Duration::from_secs(*rng.pick(&[0, 2, 5])),
        then: *rng.pick(&[AlarmAction::Halt, AlarmAction::Rollback, AlarmAction::Rollback]),
    }
}

/// The model parses neither hours nor addresses, so their text is the seed of the source's behaviour.
fn source_seed(rng: &mut Rng) -> String {
    rng.below(1 << 32).to_string()
}
