//! Draws gates, alarms, percentages and the order by zone.

use std::time::Duration;

use model::{
    Policy,
    policy::{Alarm, AlarmAction, AlarmSource, CHANGED, Gate, GatePoint, HostOrder, UNCHANGED, Window},
};

use crate::Chance;

/// Adds them to a policy. All policies use the same names, so a new one can redefine a gate during a rollout.
pub(crate) fn add_gates(chance: &mut Chance, policy: &mut Policy) {
    policy.gates =
        ["first", "second", "third"].iter().take(chance.index(4)).map(|name| gate(chance, name)).collect();
    policy.alarms =
        ["errors", "latency"].iter().take(chance.index(3)).map(|name| alarm(chance, name)).collect();
    let mut percent = || chance.one_in(3).then(|| *chance.pick(&[1, 25, 34, 50, 67, 100]));
    (policy.max_unavailable_percent, policy.wave_percent) = (percent(), percent());
    if chance.one_in(3) {
        policy.order = HostOrder::Zone;
    }
}

fn gate(chance: &mut Chance, name: &str) -> Gate {
    let approvals = *chance.pick(&[0, 0, 1, 1, 2]);
    let has_window = approvals == 0 || chance.one_in(5);
    Gate {
        name: name.into(),
        at: *chance.pick(&[GatePoint::Start, GatePoint::Wave, GatePoint::Done]),
        approvals,
        self_approval: approvals > 0 && chance.one_in(4),
        window: has_window.then(|| Window { open: vec![source_seed(chance)], ..Window::default() }),
    }
}

fn alarm(chance: &mut Chance, name: &str) -> Alarm {
    let query = if chance.one_in(4) { format!("{CHANGED} > {UNCHANGED}") } else { "errors".into() };
    Alarm {
        name: name.into(),
        source: AlarmSource::Prometheus { url: source_seed(chance), query },
        lasting: Duration::from_secs(*chance.pick(&[0, 2, 5])),
        then: *chance.pick(&[AlarmAction::Halt, AlarmAction::Rollback, AlarmAction::Rollback]),
    }
}

/// The model parses neither hours nor addresses, so their text is the seed of the source's behaviour.
fn source_seed(chance: &mut Chance) -> String {
    chance.below(1 << 32).to_string()
}
