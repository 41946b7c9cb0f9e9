//! Probes a service once: over HTTP, TCP or gRPC, or with a program.
//!
//! Each probe opens a new connection, so that it reaches the process that is currently listening,
//! and finishes within its timeout. Error messages are written for operators. They may quote the
//! service's output, so callers must first mask secrets in them and then truncate them.
//!
//! Out of scope: retries, redirects and TLS. `model` decides how many failures make a host
//! unhealthy.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, sync::Arc};

use ports::{ProbeSpec, Prober, prober::ProbeFailure, supervisor::Account};

mod command;
mod errors;
mod grpc;
mod network;

pub use network::{header_advice, http, tcp};

/// The execution context of a command probe.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CommandContext {
    /// The complete environment. No other variables are inherited.
    pub environment: BTreeMap<String, String>,
    /// The account to run as. Defaults to that of this process.
    pub account: Option<Account>,
    /// Defaults to `/`.
    pub working_directory: Option<PathBuf>,
    pub launcher: Option<Launcher>,
}

/// A program that runs the command, for example in a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Launcher {
    pub program: PathBuf,
    /// The launcher's first argument, which the probe's command follows.
    pub argument: &'static str,
    /// How the launcher signals that it could not start the command: its exit code, and the prefix
    /// of its last line of output.
    pub start_failure: (u8, &'static str),
}

/// Resolves a command probe's context, or returns an error message. May block.
type ResolveContext = dyn Fn() -> Result<CommandContext, String> + Send + Sync;

/// Probes one service, or one instance of it.
pub struct ServiceProber {
    command: command::Runner,
}

impl ServiceProber {
    /// Creates a prober that calls `context` on a blocking thread before each command probe.
    pub fn new(
        context: impl Fn() -> Result<CommandContext, String> + Send + Sync + 'static,
    ) -> Self {
        Self { command: command::Runner::new(Arc::new(context)) }
    }
}

#[ports::async_trait]
impl Prober for ServiceProber {
    async fn probe(&self, spec: &ProbeSpec, address: SocketAddr) -> Result<(), ProbeFailure> {
        match spec {
            ProbeSpec::Tcp { timeout } => network::tcp(*timeout, address).await,
            ProbeSpec::Http { path, status, lenient, headers, timeout, .. } => {
                network::http(path, (!lenient).then_some(*status), headers, *timeout, address).await
            }
            ProbeSpec::Grpc { service, timeout } => {
                grpc::check(service.as_deref(), *timeout, address).await
            }
            ProbeSpec::Command { argv, timeout } => self.command.run(argv, *timeout).await,
        }
    }
}

#[cfg(test)]
mod tests;
