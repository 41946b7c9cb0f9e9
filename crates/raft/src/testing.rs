//! A machine for this crate's own tests.

use model::Revision;
use serde::{Deserialize, Serialize};

use crate::Machine;

/// A running sum.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Tally(u64);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum TallyCommand {
    Add(u64),
}

impl Machine for Tally {
    type Command = TallyCommand;
    type Reply = u64;
    fn apply(&mut self, _: Revision, TallyCommand::Add(amount): &TallyCommand) -> u64 {
        self.0 += amount;
        self.0
    }
}
