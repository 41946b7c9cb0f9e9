//! Minimises the items of a failing scenario.

use crate::{
    scenario::Scenario,
    world::{RunResult, run},
};

/// Returns the indexes of the items that are needed to break the promise, and the result of a run with only those.
pub(crate) fn shrink(scenario: &Scenario, promise: &'static str) -> (Vec<usize>, RunResult) {
    let breaks = |items: &[usize]| {
        let result = run(&scenario.only(items), false);
        result.violation.as_ref().is_some_and(|violation| violation.promise == promise).then_some(result)
    };
    let mut items: Vec<usize> = (0..scenario.items.len()).collect();
    let mut last = run(scenario, false);
    let mut size = items.len().div_ceil(2).max(1);
    loop {
        let mut at = 0;
        let mut smaller = false;
        while at < items.len() {
            let mut fewer = items.clone();
            fewer.drain(at..(at + size).min(items.len()));
            if let Some(result) = breaks(&fewer) {
                items = fewer;
                last = result;
                smaller = true;
            } else {
                at += size;
            }
        }
        if size == 1 && !smaller {
            return (items, last);
        }
        size = (size / 2).max(1);
    }
}
