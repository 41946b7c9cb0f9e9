//! The trait for replicated state machines.

use std::fmt::Debug;

use model::Revision;
use serde::{Serialize, de::DeserializeOwned};

/// A deterministic machine. Every node applies the same commands in the same order, and so has the
/// same state.
pub trait Machine: Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// A proposed change. Its serialized form is stored on disk, and sent to peers that may run
    /// other releases.
    type Command: Clone + Serialize + DeserializeOwned + Send + Sync + Debug + 'static;
    /// The result of a command, which may be a rejection.
    type Reply: Clone + Serialize + DeserializeOwned + Send + Sync + Debug + 'static;

    /// Applies a committed command. Must not fail, and must give the same result on every node and
    /// on replay.
    ///
    /// `revision` is the index of the log entry. Revisions increase but have gaps, because the log
    /// also contains Raft's internal entries.
    fn apply(&mut self, revision: Revision, command: &Self::Command) -> Self::Reply;

    /// Returns a reason if this state requires a newer release, which stops the node. Checked after
    /// each command, and before each snapshot is installed.
    fn unsupported_reason(&self) -> Option<String> {
        None
    }

    /// Whether this state rules out a return to releases that cannot read a compressed snapshot.
    fn allows_compression(&self) -> bool {
        true
    }
}
