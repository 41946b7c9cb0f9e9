//! Rollbacks. A *revert* is a requested rollback. An *undo* is the rollback of a failed or aborted
//! rollout.

mod group;
pub(super) mod intent;
pub(super) mod plan;
mod revert;
mod undo;
