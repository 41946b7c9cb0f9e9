//! Relays one host's logs to one caller, from local files or from the host's agent. Reconnects if the stream is lost.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use api::v1::{self, LogHost, LogsRequest, agent_client::AgentClient, logs_response::Item};
use model::{ClusterId, HostId};
use tokio::{sync::mpsc, time::timeout};
use tonic::{Code, Status, Streaming};

use super::{Gone, HostCursor, LocalLogs, Sender, send};
use crate::cluster::{connections::Connections, link::VERSION};

/// Time for a host to answer before it is reported as unreachable.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// Longest wait for another host to finish sending its backlog.
const TURN_TIMEOUT: Duration = Duration::from_secs(1);

/// The source of a host's logs.
pub(crate) enum Channel {
    /// This host's files.
    LocalLogs(LocalLogs),
    /// The agent at `address`, over a dedicated connection.
    Other { connections: Connections, address: SocketAddr, cluster: ClusterId },
}

/// The relay of one host's logs to one caller.
pub(crate) struct Host {
    pub(crate) host: HostId,
    pub(crate) channel: Channel,
    pub(crate) request: LogsRequest,
    /// The caller's position.
    pub(crate) places: HostCursor,
    pub(crate) turns: BacklogLock,
}

/// Hosts send their backlogs one at a time, to keep the output readable. Later lines are sent as they arrive.
pub(crate) type BacklogLock = Arc<tokio::sync::Mutex<()>>;

impl Host {
    /// Forwards the host's logs, and reports when the host becomes unreachable or reachable again. Returns when all is sent
    /// or the caller disconnects; without `follow`, also when the host is unreachable.
    pub(crate) async fn run(self, to: &Sender) -> Result<(), Gone> {
        let (mut unreachable, mut in_backlog) = (false, true);
        loop {
            let lost = match self.open().await {
                Ok(stream) => self.forward(stream, &mut unreachable, &mut in_backlog, to).await?,
                Err(reason) => Some(reason),
            };
            let Some(reason) = lost else { return Ok(()) };
            if !unreachable {
                let host = LogHost { host: self.host.to_string(), reason, ..LogHost::default() };
                send(to, Item::Host(host)).await?;
            }
            if !self.request.follow {
                return Ok(());
            }
            (unreachable, in_backlog) = (true, false);
            tokio::select! {
                () = to.closed() => return Err(Gone),
                () = tokio::time::sleep(RECONNECT_DELAY) => (),
            }
        }
    }

    /// Forwards one stream, waiting for this host's turn to send the backlog. Returns the reason if the stream ended early.
    async fn forward(
        &self,
        mut stream: Stream,
        unreachable: &mut bool,
        in_backlog: &mut bool,
        to: &Sender,
    ) -> Result<Option<String>, Gone> {
        let mut turn = None;
        loop {
            let next = tokio::select! {
                () = to.closed() => return Err(Gone),
                next = stream.next() => next,
            };
            let item = match next {
                Ok(Some(item)) => item,
                Ok(None) if self.request.follow => return Ok(Some("its agent ended the stream".into())),
                Ok(None) => return Ok(None),
                Err(status) => return Ok(Some(describe(&status))),
            };
            *unreachable = false;
            match &item {
                Item::Host(host) if host.current => (*in_backlog, turn) = (false, None),
                Item::Host(_) => (),
                Item::Lines(_) | Item::Gap(_) if *in_backlog && turn.is_none() => {
                    turn = timeout(TURN_TIMEOUT, self.turns.lock()).await.ok();
                    // A stalled host must not delay the others for long.
                    *in_backlog = turn.is_some();
                }
                Item::Lines(_) | Item::Gap(_) => (),
            }
            // Advance the position only after sending, so that undelivered items are requested again.
            let sent = item.clone();
            send(to, item).await?;
            self.places.note(&sent);
        }
    }

    async fn open(&self) -> Result<Stream, String> {
        let request = LogsRequest { after: self.places.all(), ..self.request.clone() };
        match &self.channel {
            Channel::LocalLogs(own) => {
                let (sender, receiver) = mpsc::channel(1);
                tokio::spawn(own.clone().send(request, sender));
                Ok(Stream::LocalLogs(receiver))
            }
            Channel::Other { connections, address, cluster } => {
                let request = v1::HostLogsRequest {
                    version: VERSION,
                    cluster: cluster.to_string(),
                    host: self.host.to_string(),
                    request: Some(request),
                };
                let mut client = AgentClient::new(connections.alone(*address))
                    .max_decoding_message_size(api::MESSAGE_LIMIT_BYTES);
                match timeout(OPEN_TIMEOUT, client.host_logs(request)).await {
                    Ok(Ok(stream)) => Ok(Stream::Other(Box::new(stream.into_inner()))),
                    Ok(Err(status)) => Err(describe(&status)),
                    Err(_) => Err(format!("its agent did not answer within {} s", OPEN_TIMEOUT.as_secs())),
                }
            }
        }
    }
}

enum Stream {
    LocalLogs(mpsc::Receiver<Result<Item, Status>>),
    Other(Box<Streaming<v1::LogsResponse>>),
}

impl Stream {
    async fn next(&mut self) -> Result<Option<Item>, Status> {
        match self {
            Self::LocalLogs(receiver) => receiver.recv().await.transpose(),
            Self::Other(stream) => loop {
                match stream.message().await? {
                    // Skip a kind of item that only newer agents know.
                    Some(message) if message.item.is_none() => (),
                    message => return Ok(message.and_then(|message| message.item)),
                }
            },
        }
    }
}

/// A readable reason why a host is unreachable.
fn describe(status: &Status) -> String {
    if status.code() == Code::Unimplemented {
        return "its agent is too old to show logs; upgrade it".into();
    }
    let mut source = std::error::Error::source(status);
    let mut text = status.message().to_owned();
    while let Some(cause) = source {
        text = cause.to_string();
        source = cause.source();
    }
    text
}
