//! Calls that agents make of each other all the time, on streams that are kept open.
//!
//! A call of its own costs both ends headers, tasks and several writes. On a kept stream it is one frame each way.
//!
//! Promise: a message has the effect that its own call would have, and gets the same answer or refusal. A stream carries one message at a
//! time, and is used again only after that was answered, so no caller gets another one's answer. An agent that has no streams gets calls.

use std::{
    fmt::Debug,
    pin::Pin,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::{FutureExt as _, Stream, StreamExt as _};
use tokio::{sync::mpsc, time::Instant};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Response, Status, Streaming, transport::Channel};

use crate::{
    MESSAGE_LIMIT_BYTES, PEER_LIMIT_BYTES,
    v1::{
        PeerRequest, PeerResponse, ProposeRequest, ProposeResponse, SightRequest, SightResponse,
        agent_client::AgentClient, peer_client::PeerClient,
    },
};

/// Largest message on a kept stream, whose buffers never shrink.
const SMALL_BYTES: usize = 8 << 10;
/// Most streams that wait for their next message: a heartbeat may be under way beside entries.
const IDLE_STREAMS: usize = 2;
/// How long an agent that has no streams is not asked for one. It may be upgraded meanwhile.
const ASK_AGAIN: Duration = Duration::from_secs(60);

/// A message that has a call of its own, and a stream.
pub trait Repeated: prost::Message + Debug + Clone + 'static {
    /// What it is answered with.
    type Answer: prost::Message + Debug;

    /// Makes the call.
    fn call(self, channel: Channel) -> impl Future<Output = Result<Response<Self::Answer>, Status>> + Send;

    /// Opens the stream.
    fn open(
        messages: ReceiverStream<Self>,
        channel: Channel,
    ) -> impl Future<Output = Result<Response<Streaming<Self::Answer>>, Status>> + Send;
}

macro_rules! repeated {
    ($message:ty => $answer:ty, $client:ident::{$call:ident, $open:ident}, $limit:expr) => {
        impl Repeated for $message {
            type Answer = $answer;

            async fn call(self, channel: Channel) -> Result<Response<$answer>, Status> {
                let client = $client::new(channel).max_encoding_message_size($limit);
                client.max_decoding_message_size($limit).$call(self).await
            }

            async fn open(
                messages: ReceiverStream<Self>,
                channel: Channel,
            ) -> Result<Response<Streaming<$answer>>, Status> {
                $client::new(channel).$open(messages).await
            }
        }
    };
}

repeated!(PeerRequest => PeerResponse, PeerClient::{exchange, exchange_each}, PEER_LIMIT_BYTES);
repeated!(SightRequest => SightResponse, AgentClient::{sight, sight_each}, MESSAGE_LIMIT_BYTES);
repeated!(ProposeRequest => ProposeResponse, AgentClient::{propose, propose_each}, MESSAGE_LIMIT_BYTES);

/// The streams to one agent for one kind of message. They end when this is dropped.
#[derive(Debug)]
pub struct KeptStreams<M: Repeated> {
    channel: Channel,
    known: Mutex<Known<M>>,
}

#[derive(Debug)]
struct Known<M: Repeated> {
    is_wanted: bool,
    idle: Vec<Open<M>>,
    /// The agent has no streams, and is not asked for one before this.
    ask_again: Option<Instant>,
}

#[derive(Debug)]
struct Open<M: Repeated> {
    messages: mpsc::Sender<M>,
    answers: Streaming<M::Answer>,
}

impl<M: Repeated> KeptStreams<M> {
    /// None is opened before the first message.
    #[must_use]
    pub fn new(channel: Channel) -> Self {
        Self { channel, known: Mutex::new(Known { is_wanted: true, idle: Vec::new(), ask_again: None }) }
    }

    /// Sends a message and waits for its answer, without a deadline.
    ///
    /// # Errors
    /// As the message's own call.
    pub async fn call(&self, message: M) -> Result<M::Answer, Status> {
        let has_none = self.known().ask_again.is_some_and(|at| Instant::now() < at);
        if has_none || !self.known().is_wanted || SMALL_BYTES < message.encoded_len() {
            return self.call_alone(message).await;
        }
        let mut open = match self.take_idle() {
            Some(open) => {
                // If it has ended just now, its answers say why.
                let _ = open.messages.try_send(message);
                open
            }
            None => match self.open_with(message.clone()).await {
                Err(status) if status.code() == Code::Unimplemented => {
                    self.known().ask_again = Some(Instant::now() + ASK_AGAIN);
                    return self.call_alone(message).await;
                }
                opened => opened?,
            },
        };
        // An agent that stops ends its streams between two messages: it has not read this one.
        let answer = open.answers.message().await?.ok_or_else(|| Status::unavailable("it is stopping"))?;
        let mut known = self.known();
        if known.is_wanted && known.idle.len() < IDLE_STREAMS {
            known.idle.push(open);
        }
        Ok(answer)
    }

    /// Sends a message in a call of its own.
    ///
    /// # Errors
    /// As that call.
    pub async fn call_alone(&self, message: M) -> Result<M::Answer, Status> {
        message.call(self.channel.clone()).await.map(Response::into_inner)
    }

    /// Says whether streams are wanted. If not, those that are open end, and each message gets a call of its own.
    pub fn keep(&self, is_wanted: bool) {
        let mut known = self.known();
        known.is_wanted = is_wanted;
        known.idle.retain(|_| is_wanted);
    }

    /// The first message goes out with the headers, so a new stream takes no longer than a call.
    async fn open_with(&self, first: M) -> Result<Open<M>, Status> {
        let (messages, sent) = mpsc::channel(1);
        let _ = messages.try_send(first);
        let answers = M::open(ReceiverStream::new(sent), self.channel.clone()).await?.into_inner();
        Ok(Open { messages, answers })
    }

    /// An idle stream on which anything has come has ended.
    fn take_idle(&self) -> Option<Open<M>> {
        let mut known = self.known();
        std::iter::from_fn(|| known.idle.pop())
            .find_map(|mut open| open.answers.next().now_or_never().is_none().then_some(open))
    }

    fn known(&self) -> MutexGuard<'_, Known<M>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The answers on a kept stream. The first refusal ends it.
pub type Answers<A> = Pin<Box<dyn Stream<Item = Result<A, Status>> + Send>>;

/// Answers the messages of a kept stream, one after the other, until it ends or `stop` has come.
pub fn answer_each<M, A, F>(
    messages: Streaming<M>,
    stop: impl Future<Output = ()> + Send + 'static,
    mut answer: impl FnMut(M) -> F + Send + 'static,
) -> Response<Answers<A>>
where
    M: Send + 'static,
    F: Future<Output = Result<Response<A>, Status>> + Send + 'static,
{
    let answers = messages.take_until(stop).then(move |message| {
        let answer = message.map(&mut answer);
        async move { answer?.await.map(Response::into_inner) }
    });
    Response::new(Box::pin(answers))
}

#[cfg(test)]
mod tests;
