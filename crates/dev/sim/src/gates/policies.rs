//! Generates random gates, alarms, percentages and host orders.

use std::time::Duration;

use model::{
    Policy,
    policy::{
        Alarm, AlarmAction, AlarmSource, CHANGED, Gate, GatePoint, HostOrder, UNCHANGED, Window,
    },
};

use crate::Rng;

/// Gives a policy random gates, alarms, percentages and a host order. All policies use the same
/// gate names, so a new policy can redefine a gate during a rollout.
pub(crate) fn add_gates(rng: &mut Rng, policy: &mut Policy) {
    policy.gates = ["first", "second", "third"]
        .iter()
        .take(rng.index(4))
        .map(|name| random_gate(rng, name))
        .collect();
    policy.alarms = ["errors", "latency"]
        .iter()
        .take(rng.index(3))
        .map(|name| random_alarm(rng, name))
        .collect();
    let mut percent = || rng.one_in(3).then(|| *rng.pick(&[1, 25, 34, 50, 67, 100]));
    policy.max_unavailable_percent = percent();
    policy.wave_percent = percent();
    if rng.one_in(3) {
        policy.order = HostOrder::Zone;
    }
}

fn random_gate(rng: &mut Rng, name: &str) -> Gate {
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

fn random_alarm(rng: &mut Rng, name: &str) -> Alarm {
    let query = if rng.one_in(4) { format!("{CHANGED} > {UNCHANGED}") } else { "errors".into() };
    Alarm {
        name: name.into(),
        source: AlarmSource::Prometheus { url: source_seed(rng), query },
        lasting: Duration::from_secs(*rng.pick(&[0, 2, 5])),
        then: *rng.pick(&[AlarmAction::Halt, AlarmAction::Rollback, AlarmAction::Rollback]),
    }
}

/// A seed that determines how a window or an alarm behaves. It is stored in place of the window's
/// opening hours or the alarm's URL, neither of which the model parses.
fn source_seed(rng: &mut Rng) -> String {
    rng.below(1 << 32).to_string()
}
