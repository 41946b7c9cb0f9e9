//! The result of exploring a scenario.

use super::trace::Step;

pub(super) struct Exploration {
    pub(super) states: usize,
    /// The number of events to the deepest state.
    pub(super) depth: usize,
    pub(super) stop_reason: StopReason,
    pub(super) counterexample: Option<Counterexample>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StopReason {
    /// All states were visited.
    Exhausted,
    /// All states were visited, except those with rosters of later rounds.
    RoundLimit,
    /// The state limit was reached.
    StateLimit,
    /// Only random walks were run.
    Sampled,
}

/// A violation, and the events that lead to it.
pub(super) struct Counterexample {
    pub(super) text: String,
    pub(super) steps: Vec<Step>,
}

impl Exploration {
    pub(super) fn summary(&self) -> String {
        let suffix = match (&self.counterexample, self.stop_reason) {
            (Some(_), _) => "",
            (None, StopReason::Exhausted) => ", exhaustive",
            (None, StopReason::RoundLimit) => ", exhaustive up to the round limit",
            (None, StopReason::StateLimit) => ", stopped at the state limit",
            (None, StopReason::Sampled) => ", random walks",
        };
        format!("{} states, up to {} events{suffix}", self.states, self.depth)
    }

    /// The counterexample, with a line for each event. Empty if there is none.
    pub(super) fn trace(&self) -> String {
        let Some(counterexample) = &self.counterexample else { return String::new() };
        let mut text =
            format!("  {}, after {} events:\n", counterexample.text, counterexample.steps.len());
        for (number, step) in counterexample.steps.iter().enumerate() {
            text.push_str(&format!("  {:>3}. {step}\n", number + 1));
        }
        text
    }
}
