//! Random walks, for clusters that are too large for an exhaustive search.

use super::{
    node::Input,
    report::{Counterexample, Explored, StopReason},
    scenario::Scenario,
    search::{Action, Search},
    trace,
};
use crate::Rng;

/// The maximum length of a walk.
const MAX_EVENTS: usize = 200;
/// The number of walks without `--full`.
const WALK_COUNT: u64 = 100;
const FULL_FACTOR: u64 = 100;

/// Runs each walk until no action is enabled, and checks safety and liveness in every state.
pub(super) fn walk(scenario: Scenario, is_full: bool) -> Explored {
    let mut search = Search::new(scenario);
    let mut explored =
        Explored { states: 0, depth: 0, stop_reason: StopReason::Sampled, counterexample: None };
    for seed in 0..WALK_COUNT * if is_full { FULL_FACTOR } else { 1 } {
        let mut rng = Rng::new(seed, 7);
        let mut state = search.first();
        let mut path = Vec::new();
        while path.len() < MAX_EVENTS {
            let actions = search.actions(&state);
            let Some(action) = draw(&mut rng, &actions) else { break };
            let Some(successor) = search.successor(&state, action) else { break };
            state = successor;
            path.push(action);
            explored.states += 1;
            explored.depth = explored.depth.max(path.len());
            if let Some(text) = search.find_violation(&state) {
                let steps = trace::describe(&mut search, &path);
                explored.counterexample = Some(Counterexample { text, steps });
                return explored;
            }
        }
    }
    explored
}

/// Picks a kind of action first, so that the many messages do not crowd out rare actions.
fn draw(rng: &mut Rng, actions: &[Action]) -> Option<Action> {
    let kind = |action: &Action| match action.input {
        _ if action.crash_point > 0 => 3,
        Input::Deliver(_) => 0,
        Input::Timeout | Input::Started => 1,
        Input::Listed { .. } => 2,
        _ => 3,
    };
    let wanted = match rng.below(100) {
        0..70 => 0,
        70..85 => 1,
        85..96 => 2,
        _ => 3,
    };
    let of_kind: Vec<&Action> = actions.iter().filter(|action| kind(action) == wanted).collect();
    match (of_kind.is_empty(), actions.is_empty()) {
        (_, true) => None,
        (true, false) => Some(*rng.pick(actions)),
        (false, false) => Some(**rng.pick(&of_kind)),
    }
}
