//! What programs wrote, followed from agent to agent: the client knows its place at each spot.

use tonic::{Status, Streaming};

use super::{
    Client, ClientError, Step,
    source::{Quorum, Source},
    stream::Resuming,
};
use crate::{
    Signing,
    logs::LogPlaces,
    v1::{self, deployinator_client::DeployinatorClient as Wire, logs_response::Item},
};

/// What programs wrote, host by host or merged by time.
pub struct Logs(Resuming<LogsSource>);

impl Client {
    /// What the programs of a service wrote; with `follow`, what they write next as well.
    #[must_use]
    pub fn logs(&self, request: v1::LogsRequest) -> Logs {
        let mut places = LogPlaces::default();
        request.after.iter().for_each(|place| places.go_to(place));
        Logs(Resuming::new(self.clone(), LogsSource { request, places }))
    }
}

impl Logs {
    /// The next message; none after the last one, unless the stream follows.
    ///
    /// # Errors
    /// Refused, or no agent takes the stream up. Nothing follows an error.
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
    places: LogPlaces,
}

impl LogsSource {
    fn continuation(&self) -> v1::LogsRequest {
        v1::LogsRequest { after: self.places.all(), ..self.request.clone() }
    }
}

impl Source for LogsSource {
    type Message = v1::LogsResponse;
    type Item = Item;

    fn attempted(&self) -> String {
        format!("logs of {}", self.request.service)
    }

    async fn open(&self, mut wire: Wire<Signing>) -> Result<Streaming<Self::Message>, Status> {
        Ok(wire.logs(self.continuation()).await?.into_inner())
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

    fn note(&mut self, mut item: Item) -> Option<Item> {
        match &mut item {
            // A spot that is not known yet begins here; at the others the client knows better.
            Item::Host(host) => {
                for place in &host.places {
                    if self.places.at(&place.spot()).is_none() {
                        self.places.go_to(place);
                    }
                }
            }
            Item::Lines(lines) => {
                let (known, attempt) = (self.places.at(&lines.spot()), lines.attempt);
                lines.lines.retain(|line| known.is_none_or(|known| known < (attempt, line.next)));
                if lines.lines.is_empty() {
                    return None;
                }
            }
            Item::Gap(_) => (),
        }
        self.places.pass(&item);
        Some(item)
    }

    fn quorum(_: &Item) -> Quorum {
        Quorum::NotSaid
    }
}

#[cfg(test)]
mod tests;
