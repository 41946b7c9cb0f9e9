//! Runs several instances of a service on one host, each with its own keeper, port and balancer
//! target.
//!
//! [`Supervisors`], [`Probers`] and [`Balancers`] each implement a trait of the `ports` crate by
//! combining the instances: all of them, or the [`Selection`] that an effect of the host machine
//! names. Instance 0 has the service's own port and directory, and runs its migrations. Instance
//! *n* has that port plus *n*, and the directory `instances/n`.
//!
//! # Instance count
//!
//! [`Count`] is stored before the first instance starts, and applies until all are stopped: a
//! service started with three instances is probed, drained and stopped with three, whatever the
//! configuration says by then. The configured count takes effect at the next start that finds
//! nothing running. So restarting the agent with another count disturbs nothing and leaves no
//! process unmonitored. The new count arrives with the next change, under that change's slot.
//!
//! # Merged state
//!
//! - The probe passes if all pass.
//! - The target is absent if all are, in service if all are, and never healthier than the worst.
//! - [`model::host::merge_observations`] merges the processes.
//!
//! If some instances run and others are stopped, an agent died between two calls. The fences tell
//! which operation was interrupted, because a start carries the newest fence, and a stop either
//! brings a newer one or rolls back that start.
//!
//! - If the running instances were started under the newest fence that any keeper has seen, a start
//!   is incomplete. The process counts as *stopped* and is started again, which does not affect the
//!   running instances.
//! - If a keeper has seen a newer fence, a stop is incomplete. The process counts as *running* and
//!   is stopped again.
//! - A stop during a rollback carries the fence of the start. It does not depend on the
//!   observation: the ledger causes it to be repeated.
//!
//! # Starting
//!
//! All instances are observed first. None is started while one runs another release, or runs under
//! an older fence than any keeper has seen. Instances that run the release under the newest fence
//! are left alone, and the missing ones are started under *their* fence.
//!
//! This module does not retry, and does not order instances: it starts, stops, probes and drains
//! the selected ones concurrently. The host machine chooses the batches of `instances_at_once`.

mod balancer;
mod count;
mod last_checks;
mod latest;
mod prober;
mod selection;
mod sides;
mod supervisor;

pub use self::balancer::Balancers;
pub use self::count::Count;
pub use self::last_checks::LastChecks;
pub use self::prober::Probers;
pub use self::selection::Selection;
pub use self::sides::{SideSupervisor, beside_dir};
pub use self::supervisor::Supervisors;
pub(crate) use self::supervisor::reported_tail;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::{Path, PathBuf},
};

/// The environment variable that gives an instance its number, from 0.
pub const INSTANCE_VARIABLE: &str = "DEPLOYINATOR_INSTANCE";

/// The keeper's directory of an instance, below the service's own.
#[must_use]
pub fn dir_of(service: &Path, instance: usize) -> PathBuf {
    if instance == 0 {
        service.to_owned()
    } else {
        service.join("instances").join(instance.to_string())
    }
}

/// All keeper directories in a service's directory, including those of removed instances.
#[must_use]
pub fn dirs_in(service: &Path) -> BTreeMap<u32, PathBuf> {
    let below = std::fs::read_dir(service.join("instances")).into_iter().flatten().flatten();
    let numbered =
        below.filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path())));
    std::iter::once((0, service.to_owned())).chain(numbered).collect()
}

/// The listen address of an instance, given that of the first.
#[must_use]
pub fn address_of(first: SocketAddr, instance: usize) -> SocketAddr {
    let offset = u16::try_from(instance).unwrap_or(u16::MAX);
    SocketAddr::new(first.ip(), first.port().saturating_add(offset))
}

#[cfg(test)]
mod tests;
