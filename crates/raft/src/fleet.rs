//! Adapts the fleet state machine for replication.

use model::{
    Revision,
    fleet::{Command, Fleet, Reply, since},
};

use crate::Machine;

impl Machine for Fleet {
    type Command = Command;
    type Reply = Reply;

    fn apply(&mut self, revision: Revision, command: &Command) -> Reply {
        Fleet::apply(self, revision, command)
    }

    fn unsupported_reason(&self) -> Option<String> {
        self.check_supported().err().map(|error| error.to_string())
    }

    fn allows_compression(&self) -> bool {
        self.level >= since::COMPRESSED_SNAPSHOTS
    }
}
