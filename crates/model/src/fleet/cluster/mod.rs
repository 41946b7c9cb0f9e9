//! Changes to the cluster as a whole: upgrades and disaster recovery.

pub(super) mod adoption;
pub(super) mod checkpoint;
pub(super) mod disks;
pub(super) mod levels;
pub(super) mod mock_upgrade;
pub(super) mod origin;
pub(super) mod recovery;
mod replacement;
pub(super) mod saved;
pub(super) mod trail;
