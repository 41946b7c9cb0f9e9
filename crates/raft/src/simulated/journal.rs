//! The simulation's state machine: an append-only list. Each reply contains the command's position,
//! so the checker does not have to search for an order.

use std::{cell::RefCell, collections::BTreeMap};

use model::Revision;
use serde::{Deserialize, Serialize};

use crate::Machine;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Journal {
    pub(super) entries: Vec<u64>,
    pub(super) newest: Revision,
}

/// Appends a number that is unique within the run.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Append(pub(super) u64);

impl Machine for Journal {
    type Command = Append;
    type Reply = usize;

    fn apply(&mut self, revision: Revision, Append(number): &Append) -> usize {
        if revision <= self.newest {
            record_violation(format!("entry {revision} is applied after {}", self.newest));
        }
        self.newest = revision;
        self.entries.push(*number);
        let before = APPLIED.with_borrow_mut(|applied| applied.commands.insert(revision, *number));
        if let Some(before) = before.filter(|before| before != number) {
            record_violation(format!(
                "entry {revision} is {number} here, and was {before} elsewhere or before"
            ));
        }
        self.entries.len()
    }
}

/// The commands applied by any node. Thread-local, because each run uses one thread.
#[derive(Default)]
struct Applied {
    commands: BTreeMap<Revision, u64>,
    violation: Option<String>,
}

thread_local! {
    static APPLIED: RefCell<Applied> = RefCell::default();
}

/// Resets the state for a new run.
pub(super) fn begin() {
    APPLIED.take();
}

/// The first invariant violation of this run.
pub(super) fn violation() -> Option<String> {
    APPLIED.with_borrow(|applied| applied.violation.clone())
}

/// Records an invariant violation. Only the first one is kept.
pub(super) fn record_violation(description: String) {
    APPLIED.with_borrow_mut(|applied| {
        applied.violation.get_or_insert(description);
    });
}
