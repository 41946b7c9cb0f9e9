//! Probes a service once: over HTTP, TCP or gRPC, or with a program.
//!
//! Each probe opens its own connection, so it meets the process that listens now, and ends within its time-out. Its
//! errors are written for operators.
//!
//! Absent on purpose: retries, redirects and TLS. `model` decides how many failures make a host unhealthy.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, sync::Arc};

use ports::{ProbeSpec, Prober, prober::ProbeFailure, supervisor::Account};

mod command;
mod grpc;
mod network;
mod words;

pub use network::{http, tcp};

/// What a program that probes a service is given.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Surroundings {
    /// Its whole environment; nothing is inherited but what stands here.
    pub environment: BTreeMap<String, String>,
    /// As whom it runs; none: as this process.
    pub account: Option<Account>,
    /// Where it runs; none: at the root.
    pub working_directory: Option<PathBuf>,
}

/// Finds what a program is to be given, or says in words why it cannot be. May take its time.
type Find = dyn Fn() -> Result<Surroundings, String> + Send + Sync;

/// Probes one service, or one instance of it.
pub struct ServiceProber {
    command: command::Runner,
}

impl ServiceProber {
    /// A prober whose programs run in what `surroundings` finds, each time anew and where it may block.
    pub fn new(surroundings: impl Fn() -> Result<Surroundings, String> + Send + Sync + 'static) -> Self {
        Self { command: command::Runner::new(Arc::new(surroundings)) }
    }
}

#[ports::async_trait]
impl Prober for ServiceProber {
    async fn probe(&self, spec: &ProbeSpec, address: SocketAddr) -> Result<(), ProbeFailure> {
        match spec {
            ProbeSpec::Tcp { timeout } => network::tcp(*timeout, address).await,
            ProbeSpec::Http { path, status, headers, timeout } => {
                network::http(path, *status, headers, *timeout, address).await
            }
            ProbeSpec::Grpc { service, timeout } => grpc::check(service.as_deref(), *timeout, address).await,
            ProbeSpec::Command { argv, timeout } => self.command.run(argv, *timeout).await,
        }
    }
}

#[cfg(test)]
mod tests;
