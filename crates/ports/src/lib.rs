//! The traits for external systems: balancer, inventory, release store, archive origin, supervisor,
//! prober, release channel, secret source, release transfer between hosts, and termination notices.
//!
//! Each trait is named after its role, never after a vendor. [`Balancer`], [`Inventory`],
//! [`Prober`], [`ReleaseStore`] and [`Supervisor`] come with a fake that supports fault injection.
//! The balancer and the store also have a contract test, which both the fake and the adapters pass.
//!
//! Adapters make no decisions: an adapter classifies a fault, and `model` decides what follows.

pub mod alarm;
pub mod balancer;
pub mod channel;
pub mod fault;
pub mod format;
pub mod fuzz;
pub mod inventory;
pub mod lifecycle;
pub mod origin;
pub mod parcels;
pub mod prober;
pub mod secret;
pub mod store;
pub mod supervisor;
pub mod text;

pub use async_trait::async_trait;
pub use balancer::{Balancer, BalancerGroups, Target, TargetHealth};
pub use channel::Channel;
pub use fault::{Fault, FaultKind};
pub use inventory::{Inventory, ListedHost, ListedState};
pub use lifecycle::Lifecycle;
pub use origin::Origin;
pub use parcels::Parcels;
pub use prober::{ProbeSpec, Prober};
pub use secret::{Secret, SecretSource};
pub use store::ReleaseStore;
pub use supervisor::Supervisor;
