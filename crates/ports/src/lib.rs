//! The traits for everything outside: balancer, inventory, release store and where archives come from, supervisor, probes and channels. Each is
//! named by its role, never by a vendor. All but `channel` and `origin` ship with a fake that can fail. Balancer and store have a
//! contract too, which fake and adapters both pass.
//!
//! Absent on purpose: decisions. An adapter classifies a fault, and `model` decides what follows.

pub mod balancer;
pub mod channel;
pub mod fault;
pub mod fuzz;
pub mod inventory;
pub mod lifecycle;
pub mod origin;
pub mod prober;
pub mod secret;
pub mod store;
pub mod supervisor;

pub use async_trait::async_trait;
pub use balancer::{Balancer, BalancerGroups, Target, TargetHealth};
pub use channel::Channel;
pub use fault::{Fault, FaultKind};
pub use inventory::{Inventory, Listed, ListedState};
pub use lifecycle::Lifecycle;
pub use origin::Origin;
pub use prober::{ProbeSpec, Prober};
pub use secret::{Secret, SecretSource};
pub use store::ReleaseStore;
pub use supervisor::Supervisor;
