//! Sends the forming machine's questions to other hosts and feeds the answers back to it.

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
    forming::{Event, RequestMessage},
};
use tls::ConnectError;
use tokio::time::timeout;
use tonic::{Code, Status};
use tracing::warn;

use super::Driver;
use crate::cluster::link::VERSION;

/// Timeout of one question. It is long, because a host responds slowly if many ask at once.
/// Connecting to a dead host fails sooner.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(10);

/// A serialized question. It is cached because, with a roster of hundreds of hosts, serializing
/// takes longer than sending.
pub(super) struct EncodedQuestion {
    question: RequestMessage,
    hash: u64,
    json: Vec<u8>,
}

impl EncodedQuestion {
    fn new(question: RequestMessage) -> Option<Self> {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&question);
        let json = serde_json::to_vec(&question).ok()?;
        Some(Self { question, hash, json })
    }
}

impl Driver {
    /// Asks a host, unless the same question to it is still in flight: repeating it would only add
    /// load.
    pub(super) fn ask(&mut self, to: HostId, address: SocketAddr, question: RequestMessage) {
        if self
            .last_question
            .as_ref()
            .is_none_or(|last_question| last_question.question != question)
        {
            self.last_question = EncodedQuestion::new(question);
        }
        let Some(EncodedQuestion { hash, json, .. }) = &self.last_question else { return };
        let hash = *hash;
        if lock(&self.in_flight).insert(to.clone(), hash) == Some(hash) {
            return;
        }
        let context = self.handle.context();
        let name = context.settings.cluster.name.to_string();
        let request =
            FormRequest { version: VERSION, name, question: json.clone(), wants_list: false };
        let channel = context.connections.get(address);
        let inbox = self.inbox.0.clone();
        let refusals = self.refusals.clone();
        let in_flight = self.in_flight.clone();
        tokio::spawn(async move {
            let response = timeout(QUESTION_TIMEOUT, AgentClient::new(channel).form(request)).await;
            let mut in_flight = lock(&in_flight);
            if in_flight.get(&to) == Some(&hash) {
                in_flight.remove(&to);
            }
            drop(in_flight);
            match response {
                Ok(Ok(answer)) => {
                    if let Ok(answer) = serde_json::from_slice(&answer.into_inner().answer) {
                        let _ = inbox.send(Event::Response { to, response: answer });
                    }
                }
                // The host is up but refuses, as it has another cluster or version. Retrying will
                // not help.
                Ok(Err(status))
                    if matches!(
                        status.code(),
                        Code::PermissionDenied | Code::FailedPrecondition
                    ) =>
                {
                    let why = status.message().to_owned();
                    if lock(&refusals)
                        .insert(to.clone(), why.clone())
                        .is_none_or(|before| before != why)
                    {
                        warn!(host = %to, %address, %why, "a host refuses to form a cluster with this one");
                    }
                }
                Ok(Err(status)) => {
                    tracing::debug!(%to, %address, status = status.message(), "forming request failed");
                    // This may be temporary: STS did not answer, or EC2 does not list one of the
                    // hosts yet.
                    if let Some(why) = authentication_error(&status)
                        && lock(&refusals)
                            .insert(to.clone(), why.clone())
                            .is_none_or(|before| before != why)
                    {
                        warn!(host = %to, %address, %why, "this host and its peer cannot authenticate each other yet");
                    }
                }
                Err(_) => tracing::debug!(%to, %address, "no answer"),
            }
        });
    }
}

/// The reason the two hosts could not authenticate each other, if that caused the failure.
pub(crate) fn authentication_error(status: &Status) -> Option<String> {
    let mut cause = status.source();
    while let Some(error) = cause {
        if let Some(error @ (ConnectError::Unproven(_) | ConnectError::TrustError(_))) =
            error.downcast_ref()
        {
            return Some(error.to_string());
        }
        cause = error.source();
    }
    None
}

fn lock<T>(shared: &Mutex<BTreeMap<HostId, T>>) -> MutexGuard<'_, BTreeMap<HostId, T>> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
