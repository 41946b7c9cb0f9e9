//! Relays one host's logs to one caller, from local files or from the host's agent. Reconnects if
//! the stream is lost.

use std::{net::SocketAddr, time::Duration};

use api::v1::{self, LogHost, LogsRequest, agent_client::AgentClient, logs_response::Item};
use model::{ClusterId, HostId};
use tokio::{sync::mpsc, time::timeout};
use tonic::{Code, Status, Streaming};

use super::{Disconnected, HostCursor, Inlet, LocalLogs};
use crate::cluster::{connections::Connections, link::VERSION};

/// Time for a host to answer before it is reported as unreachable.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// The source of a host's logs.
pub(crate) enum Channel {
    /// This host's files.
    LocalLogs(LocalLogs),
    /// The agent at `address`, over a dedicated connection.
    Remote { connections: Connections, address: SocketAddr, cluster: ClusterId },
}

/// The relay of one host's logs to one caller.
pub(crate) struct HostRelay {
    pub(crate) host: HostId,
    pub(crate) channel: Channel,
    pub(crate) request: LogsRequest,
    /// The caller's position.
    pub(crate) cursor: HostCursor,
}

impl HostRelay {
    /// Forwards the host's logs, and reports when the host becomes unreachable or reachable again.
    /// Without `follow`, it returns when all is sent or the host is unreachable.
    pub(crate) async fn run(self, inlet: &Inlet) -> Result<(), Disconnected> {
        let mut unreachable = false;
        loop {
            let failure = match self.open().await {
                Ok(stream) => self.forward(stream, &mut unreachable, inlet).await?,
                Err(reason) => Some(reason),
            };
            let Some(reason) = failure else { return Ok(()) };
            if !unreachable {
                let host = LogHost { host: self.host.to_string(), reason, ..LogHost::default() };
                inlet.send(Item::Host(host)).await?;
            }
            if !self.request.follow {
                return Ok(());
            }
            unreachable = true;
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
    }

    /// Forwards one stream. Returns the reason if it ended early.
    async fn forward(
        &self,
        mut stream: Stream,
        unreachable: &mut bool,
        inlet: &Inlet,
    ) -> Result<Option<String>, Disconnected> {
        loop {
            let item = match stream.next().await {
                Ok(Some(item)) => item,
                Ok(None) if self.request.follow => {
                    return Ok(Some("its agent ended the stream".into()));
                }
                Ok(None) => return Ok(None),
                Err(status) => return Ok(Some(describe(&status))),
            };
            *unreachable = false;
            // Advance the position only after sending, so that undelivered items are requested
            // again.
            let sent = item.clone();
            inlet.send(item).await?;
            self.cursor.advance(&sent);
        }
    }

    async fn open(&self) -> Result<Stream, String> {
        let request = LogsRequest { after: self.cursor.all(), ..self.request.clone() };
        match &self.channel {
            Channel::LocalLogs(logs) => {
                let (sender, receiver) = mpsc::channel(1);
                tokio::spawn(logs.clone().send(request, sender));
                Ok(Stream::LocalLogs(receiver))
            }
            Channel::Remote { connections, address, cluster } => {
                let request = v1::HostLogsRequest {
                    version: VERSION,
                    cluster: cluster.to_string(),
                    host: self.host.to_string(),
                    request: Some(request),
                };
                let mut client = AgentClient::new(connections.dedicated(*address))
                    .max_decoding_message_size(api::MESSAGE_LIMIT_BYTES);
                match timeout(OPEN_TIMEOUT, client.host_logs(request)).await {
                    Ok(Ok(stream)) => Ok(Stream::Remote(Box::new(stream.into_inner()))),
                    Ok(Err(status)) => Err(describe(&status)),
                    Err(_) => {
                        Err(format!("its agent did not answer within {} s", OPEN_TIMEOUT.as_secs()))
                    }
                }
            }
        }
    }
}

enum Stream {
    LocalLogs(mpsc::Receiver<Result<Item, Status>>),
    Remote(Box<Streaming<v1::LogsResponse>>),
}

impl Stream {
    async fn next(&mut self) -> Result<Option<Item>, Status> {
        match self {
            Self::LocalLogs(receiver) => receiver.recv().await.transpose(),
            Self::Remote(stream) => loop {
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
