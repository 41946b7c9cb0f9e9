//! Deployinator's decision logic, as pure state machines.
//!
//! Three state machines live here: [`fleet`] is replicated and guards safety, [`planner`] runs on
//! the leader and chooses what to do next, [`host`] runs on every agent and changes one service. A
//! fourth, [`forming`], agrees on the members of a new cluster, and [`system`] changes a whole
//! host.
//!
//! Out of scope: I/O, clocks, randomness and async. Time is an argument, and random values arrive
//! in commands.

pub mod advice;
mod backoff;
pub mod definition;
pub mod distribution_tree;
pub mod excerpt;
pub mod fleet;
pub mod forming;
pub mod host;
pub mod ids;
pub mod key;
pub mod orphan_notice;
pub mod output;
pub mod planner;
pub mod policy;
pub mod release;
mod role;
pub mod secrets;
pub mod signature;
pub mod system;
pub mod termination;
#[cfg(test)]
mod test_log;
pub mod text;
pub mod time;

pub use backoff::Backoff;
pub use ids::{
    ApplicationName, ClusterId, Fence, HostId, Incarnation, JobName, Revision, RolloutId, SYSTEM,
    ServiceName,
};
pub use policy::Policy;
pub use release::{ContractDigest, Release, ReleaseId, Schema, StageProgress};
pub use role::Role;
pub use time::Timestamp;

/// Lets serde skip a field that has its default value, because older agents may not know the field.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
