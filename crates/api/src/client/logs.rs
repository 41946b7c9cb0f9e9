//! Log streams. The client tracks its position in each log, so that it can resume at another agent.

use tonic::{Status, Streaming};

use super::{
    Client, ClientError, Step,
    source::{Quorum, Source},
    stream::Resuming,
};
use crate::{
    Signing,
    logs::LogPositions,
    v1::{self, deployinator_client::DeployinatorClient as Stub, logs_response::Item},
};

/// A stream of program output, grouped by host or merged by time.
pub struct Logs(Resuming<LogsSource>);

impl Client {
    /// Streams a service's logs. With `follow`, the stream stays open for new output.
    #[must_use]
    pub fn logs(&self, request: v1::LogsRequest) -> Logs {
        let mut positions = LogPositions::default();
        request.after.iter().for_each(|position| positions.seek(position));
        Logs(Resuming::new(self.clone(), LogsSource { request, positions }))
    }
}

impl Logs {
    /// Returns the next message, or `None` at the end of a stream without `follow`.
    ///
    /// # Errors
    /// Fails if the request is refused, or no agent can resume the stream. An error ends the
    /// stream.
    pub async fn next(&mut self) -> Result<Option<Step<Item>>, ClientError> {
        self.0.next().await
    }

    /// The request that continues after the messages returned so far.
    #[must_use]
    pub fn continuation(&self) -> v1::LogsRequest {
        self.0.source.continuation()
    }
}

struct LogsSource {
    request: v1::LogsRequest,
    positions: LogPositions,
}

impl LogsSource {
    fn continuation(&self) -> v1::LogsRequest {
        v1::LogsRequest { after: self.positions.all(), ..self.request.clone() }
    }
}

impl Source for LogsSource {
    type Message = v1::LogsResponse;
    type Item = Item;

    fn action(&self) -> String {
        format!("logs of {}", self.request.service)
    }

    async fn open(&self, mut stub: Stub<Signing>) -> Result<Streaming<Self::Message>, Status> {
        Ok(stub.logs(self.continuation()).await?.into_inner())
    }

    fn item(message: Self::Message) -> Option<Item> {
        message.item
    }

    fn may_end(&self) -> bool {
        !self.request.follow
    }

    fn is_last(_: &Item) -> bool {
        false
    }

    fn advance(&mut self, mut item: Item) -> Option<Item> {
        match &mut item {
            // Use the agent's starting position only for logs that the client is not tracking yet.
            Item::Host(host) => {
                for position in &host.places {
                    if self.positions.at(&position.log_key()).is_none() {
                        self.positions.seek(position);
                    }
                }
            }
            Item::Lines(lines) => {
                let known = self.positions.at(&lines.log_key());
                let attempt = lines.attempt;
                lines.lines.retain(|line| known.is_none_or(|known| known < (attempt, line.next)));
                if lines.lines.is_empty() {
                    return None;
                }
            }
            Item::Gap(_) => (),
        }
        self.positions.advance(&item);
        Some(item)
    }

    fn quorum(_: &Item) -> Quorum {
        Quorum::Unreported
    }
}

#[cfg(test)]
mod tests;
