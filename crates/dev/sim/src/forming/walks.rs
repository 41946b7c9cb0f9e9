//! Random walks, for clusters that are too large for an exhaustive search.

use super::{
    node::Input,
    report::{Counterexample, Exploration, StopReason},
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
pub(super) fn walk(scenario: Scenario, is_full: bool) -> Exploration {
    let mut search = Search::new(scenario);
    let mut exploration =
        Exploration { states: 0, depth: 0, stop_reason: StopReason::Sampled, counterexample: None };
    for seed in 0..WALK_COUNT * if is_full { FULL_FACTOR } else { 1 } {
        let mut rng = Rng::new(seed, 7);
        let mut state = search.initial_state();
        let mut path = Vec::new();
        while path.len() < MAX_EVENTS {
            let actions = search.actions(&state);
            let Some(action) = pick_action(&mut rng, &actions) else { break };
            let Some(successor) = search.successor(&state, action) else { break };
            state = successor;
            path.push(action);
            exploration.states += 1;
            exploration.depth = exploration.depth.max(path.len());
            if let Some(text) = search.find_violation(&state) {
                let steps = trace::describe(&mut search, &path);
                exploration.counterexample = Some(Counterexample { text, steps });
                return exploration;
            }
        }
    }
    exploration
}

/// Picks a kind of action first, so that the many messages do not crowd out rare actions.
fn pick_action(rng: &mut Rng, actions: &[Action]) -> Option<Action> {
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
    let candidates: Vec<&Action> = actions.iter().filter(|action| kind(action) == wanted).collect();
    match (candidates.is_empty(), actions.is_empty()) {
        (_, true) => None,
        (true, false) => Some(*rng.pick(actions)),
        (false, false) => Some(**rng.pick(&candidates)),
    }
}
