//! The typed client: knows several agents, asks them in turn, and follows a stream from one to the next.

mod address;
mod agents;
mod around;
mod calls;
mod error;
mod logs;
mod reading;
mod recovery;
mod runs;
mod source;
mod stream;
mod system;
#[cfg(test)]
mod tests;
mod uploads;

use std::{sync::Arc, time::Duration};

use tls::Credentials;

use self::agents::Agents;
pub use self::{
    address::{Address, DEFAULT_PORT, InvalidAddress},
    error::{Attempt, ClientError, SHOW_WHO_YOU_ARE},
    logs::Logs,
    runs::RunOutput,
    stream::{Events, Step, Waits, Watch},
};
use crate::Texts;

/// How long a client waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Patience {
    /// For one agent to accept a connection, and then for its handshake.
    pub connect: Duration,
    /// For any agent that answers a call. Within it, a caller knows that there is no quorum; one that is there may take as long as [`Call`](crate::Call)
    /// allows.
    pub call: Duration,
    /// For any agent that takes a stream up while none has ever answered, and for one that sends it without a quorum before another one is asked.
    pub stream: Duration,
    /// For an agent with a quorum that takes a stream up again.
    pub quorum: Duration,
}

impl Default for Patience {
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(2),
            call: Duration::from_secs(5),
            stream: Duration::from_secs(5),
            quorum: Duration::from_secs(60),
        }
    }
}

/// A client of one cluster. Cheap to clone; clones share connections.
#[derive(Clone)]
pub struct Client {
    agents: Arc<Agents>,
    neutralizes: bool,
}

impl Client {
    /// A client that knows these agents. Any one that is up is enough. Connects when it is used first.
    #[must_use]
    pub fn new(addresses: Vec<Address>) -> Self {
        Self::with_patience(addresses, Patience::default())
    }

    /// The same with another patience.
    #[must_use]
    pub fn with_patience(addresses: Vec<Address>, patience: Patience) -> Self {
        Self { agents: Arc::new(Agents::new(addresses, patience, None)), neutralizes: false }
    }

    /// A client that shows these credentials, and speaks only to agents of their fleet.
    #[must_use]
    pub fn over_tls(addresses: Vec<Address>, credentials: Credentials) -> Self {
        Self {
            agents: Arc::new(Agents::new(addresses, Patience::default(), Some(credentials))),
            neutralizes: false,
        }
    }

    /// The same client, whose answers are [safe to print](Texts::neutralize).
    #[must_use]
    pub fn for_printing(self) -> Self {
        Self { neutralizes: true, ..self }
    }

    fn received<M: Texts>(&self, mut message: M) -> M {
        if self.neutralizes {
            message.neutralize();
        }
        message
    }
}
