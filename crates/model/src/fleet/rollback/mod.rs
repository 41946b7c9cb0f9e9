//! Rollbacks. A *revert* is a requested rollback. An *undo* returns the hosts of a failed or aborted rollout.

pub(super) mod intent;
pub(super) mod lineage;
pub(super) mod plan;
mod revert;
mod undo;
