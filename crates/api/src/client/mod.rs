//! The typed client. It fails over between agents, and resumes interrupted streams.

mod address;
mod agents;
mod calls;
mod data;
mod error;
mod hedging;
mod logs;
mod patience;
mod queries;
mod recovery;
mod runs;
mod secrets;
mod source;
mod stream;
mod system;
#[cfg(test)]
mod tests;
mod uploads;

use std::{sync::Arc, time::Duration};

use tls::Credentials;

pub use self::{
    address::{Address, DEFAULT_PORT, InvalidAddress},
    data::DataStream,
    error::{AUTHENTICATION_HINT, Attempt, ClientError},
    logs::Logs,
    patience::Patience,
    runs::RunOutput,
    stream::{Events, Step, WaitNotice, Watch},
    uploads::Download,
};
use self::{agents::Agents, patience::Retries};
use crate::Texts;

/// The client's timeouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timeouts {
    /// The timeout for connecting to one agent, and separately for the handshake.
    pub connect: Duration,
    /// The timeout for reaching an agent, which is long enough to detect a missing quorum. Once
    /// connected, a call may take as long as its [`Call`](crate::Call) rules allow.
    pub call: Duration,
    /// The timeout for opening a stream if no agent has responded yet. It also limits how long a
    /// stream stays with an agent that has no quorum before it tries another.
    pub stream: Duration,
    /// The timeout for resuming a stream at an agent that has a quorum.
    pub quorum: Duration,
    /// The time that the voters may need to notice a lost leader, and to elect another.
    pub election: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(2),
            call: Duration::from_secs(5),
            stream: Duration::from_secs(5),
            quorum: Duration::from_secs(60),
            election: Duration::from_secs(12),
        }
    }
}

/// A client of one cluster. Cheap to clone; clones share connections.
#[derive(Clone)]
pub struct Client {
    agents: Arc<Agents>,
    sanitizes_responses: bool,
    is_brief: bool,
    retries: Retries,
}

impl Client {
    /// Creates a client that connects on first use. One reachable agent is enough.
    #[must_use]
    pub fn new(addresses: Vec<Address>) -> Self {
        Self::with_timeouts(addresses, Timeouts::default())
    }

    /// Like [`Self::new`], with custom timeouts.
    #[must_use]
    pub fn with_timeouts(addresses: Vec<Address>, timeouts: Timeouts) -> Self {
        Self {
            agents: Arc::new(Agents::new(addresses, timeouts, None)),
            sanitizes_responses: false,
            is_brief: false,
            retries: Retries::default(),
        }
    }

    /// Creates a client that authenticates with `credentials`, and accepts only agents of the same
    /// fleet.
    #[must_use]
    pub fn over_tls(addresses: Vec<Address>, credentials: Credentials) -> Self {
        Self {
            agents: Arc::new(Agents::new(addresses, Timeouts::default(), Some(credentials))),
            sanitizes_responses: false,
            is_brief: false,
            retries: Retries::default(),
        }
    }

    /// Asks for [brief](crate::brief) statuses, and for histories without the hosts' parts.
    #[must_use]
    pub fn brief(self) -> Self {
        Self { is_brief: true, ..self }
    }

    /// Makes all responses [safe to print](Texts::sanitize).
    #[must_use]
    pub fn for_printing(self) -> Self {
        Self { sanitizes_responses: true, ..self }
    }

    /// A client that does not sanitize responses, so that their values can be used in later
    /// requests.
    #[must_use]
    pub fn verbatim(self) -> Self {
        Self { sanitizes_responses: false, ..self }
    }

    /// The earliest certificate expiry among the agents that this client has called, with its host.
    /// `None` unless it is soon.
    #[must_use]
    pub fn expiring_agent(&self) -> Option<(tls::Expiry, model::HostId)> {
        self.agents.tls.as_ref()?.expiring_agent()
    }

    fn sanitize_response<M: Texts>(&self, mut message: M) -> M {
        if self.sanitizes_responses {
            message.sanitize();
        }
        message
    }
}
