//! Minimises the items of a failing scenario.

use crate::{
    scenario::Scenario,
    world::{RunResult, run},
};

/// Returns the indexes of the items that are needed to break the promise, and the result of a run
/// with only those.
pub(crate) fn shrink(scenario: &Scenario, promise: &'static str) -> (Vec<usize>, RunResult) {
    let reproduce = |items: &[usize]| {
        let result = run(&scenario.with_only_items(items), false);
        result
            .violation
            .as_ref()
            .is_some_and(|violation| violation.promise == promise)
            .then_some(result)
    };
    let mut items: Vec<usize> = (0..scenario.items.len()).collect();
    let mut last = run(scenario, false);
    let mut size = items.len().div_ceil(2).max(1);
    loop {
        let mut start = 0;
        let mut has_shrunk = false;
        while start < items.len() {
            let mut candidate = items.clone();
            candidate.drain(start..(start + size).min(items.len()));
            if let Some(result) = reproduce(&candidate) {
                items = candidate;
                last = result;
                has_shrunk = true;
            } else {
                start += size;
            }
        }
        if size == 1 && !has_shrunk {
            return (items, last);
        }
        size = (size / 2).max(1);
    }
}
