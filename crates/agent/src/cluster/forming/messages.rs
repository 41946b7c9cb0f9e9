//! How a question travels to another host, and its answer back to the machine.

use std::{
    collections::BTreeMap,
    error::Error as _,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    net::SocketAddr,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use api::v1::{FormRequest, agent_client::AgentClient};
use model::{
    HostId,
    forming::{Ask, Event},
};
use tls::ConnectError;
use tokio::time::timeout;
use tonic::{Code, Status};
use tracing::warn;

use super::Driver;
use crate::cluster::link::VERSION;

/// Longest wait for the answer to a question. A host that many ask at once takes its time; one that is gone breaks the connection sooner.
const ANSWER: Duration = Duration::from_secs(10);

/// A question as it travels. With a roster of hundreds of hosts it takes longer to write than to send.
pub(super) struct Written {
    ask: Ask,
    hash: u64,
    text: Vec<u8>,
}

impl Written {
    fn new(ask: Ask) -> Option<Self> {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&ask);
        let text = serde_json::to_vec(&ask).ok()?;
        Some(Self { ask, hash, text })
    }
}

impl Driver {
    /// Asks a host, unless it is about to answer the same question: to ask again would only add to what it has to do.
    pub(super) fn ask(&mut self, to: HostId, address: SocketAddr, ask: Ask) {
        if self.written.as_ref().is_none_or(|written| written.ask != ask) {
            self.written = Written::new(ask);
        }
        let Some(Written { hash, text, .. }) = &self.written else { return };
        let hash = *hash;
        if lock(&self.underway).insert(to.clone(), hash) == Some(hash) {
            return;
        }
        let context = self.handle.context();
        let name = context.settings.cluster.name.to_string();
        let request = FormRequest { version: VERSION, name, question: text.clone(), wants_list: false };
        let (channel, inbox) = (context.connections.to(address), self.inbox.0.clone());
        let (refusals, underway) = (self.refusals.clone(), self.underway.clone());
        tokio::spawn(async move {
            let answered = timeout(ANSWER, AgentClient::new(channel).form(request)).await;
            let mut underway = lock(&underway);
            if underway.get(&to) == Some(&hash) {
                underway.remove(&to);
            }
            drop(underway);
            match answered {
                Ok(Ok(answer)) => {
                    if let Ok(answer) = serde_json::from_slice(&answer.into_inner().answer) {
                        let _ = inbox.send(Event::Answered { to, answer });
                    }
                }
                // It is there, and does not want to: another cluster, another version. Asking again will not help.
                Ok(Err(status))
                    if matches!(status.code(), Code::PermissionDenied | Code::FailedPrecondition) =>
                {
                    let why = status.message().to_owned();
                    if lock(&refusals).insert(to.clone(), why.clone()).is_none_or(|before| before != why) {
                        warn!(host = %to, %address, %why, "a host refuses to form a cluster with this one");
                    }
                }
                Ok(Err(status)) => {
                    tracing::debug!(%to, %address, status = status.message(), "ask");
                    // It may be asked again: STS was silent, or EC2 does not list somebody yet.
                    if let Some(why) = unproven(&status)
                        && lock(&refusals).insert(to.clone(), why.clone()).is_none_or(|before| before != why)
                    {
                        warn!(host = %to, %address, %why, "this host and another one do not get to know each other yet");
                    }
                }
                Err(_) => tracing::debug!(%to, %address, "no answer"),
            }
        });
    }
}

/// Why two hosts do not know who the other one is.
fn unproven(status: &Status) -> Option<String> {
    let mut cause = status.source();
    while let Some(error) = cause {
        if let Some(error @ (ConnectError::Unproven(_) | ConnectError::Distrust(_))) = error.downcast_ref() {
            return Some(error.to_string());
        }
        cause = error.source();
    }
    None
}

fn lock<T>(shared: &Mutex<BTreeMap<HostId, T>>) -> MutexGuard<'_, BTreeMap<HostId, T>> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
