//! What differs between the streams.

use model::{RolloutId, ServiceName};
use tonic::{Status, Streaming};

use crate::{
    Signing,
    answers::{Dated as _, Stale},
    v1::{
        self, Cursor, Event, deployinator_client::DeployinatorClient as Wire, events_response, watch_response,
    },
};

/// One kind of stream: what is asked for, and where in it the client is.
pub(super) trait Source {
    type Message: crate::Texts + 'static;
    type Item;

    fn attempted(&self) -> String;
    /// Whether the agents may reboot, or try out other roles, while the stream lasts.
    fn spans_system_change(&self) -> bool {
        false
    }
    /// Asks for what comes after the last item that was noted.
    async fn open(&self, wire: Wire<Signing>) -> Result<Streaming<Self::Message>, Status>;
    /// What a message says; nothing where only a newer agent knows what that is.
    fn item(message: Self::Message) -> Option<Self::Item>;
    /// Whether an agent may end the stream without a last message.
    fn may_end(&self) -> bool;
    fn is_last(item: &Self::Item) -> bool;
    /// Takes note of where the client is now. What it has seen before is left out of the item, or the whole item is.
    fn note(&mut self, item: Self::Item) -> Option<Self::Item>;
    /// What the item says about the quorum.
    fn quorum(item: &Self::Item) -> Quorum;
}

/// Whether a client that has seen everything up to `after` has not seen this, and now has.
fn is_new(after: &mut Option<Cursor>, event: &Event) -> bool {
    let cursor = event.cursor.unwrap_or_default();
    let is_new = after.is_none_or(|after| after < cursor);
    if is_new {
        *after = Some(cursor);
    }
    is_new
}

pub(super) struct WatchSource {
    pub(super) service: ServiceName,
    pub(super) rollout: Option<RolloutId>,
    pub(super) after: Option<Cursor>,
}

impl Source for WatchSource {
    type Message = v1::WatchResponse;
    type Item = watch_response::Item;

    fn spans_system_change(&self) -> bool {
        self.service.is_system()
    }

    fn attempted(&self) -> String {
        match self.rollout {
            Some(rollout) => format!("watch {rollout} of {}", self.service),
            None => format!("watch {}", self.service),
        }
    }

    async fn open(&self, mut wire: Wire<Signing>) -> Result<Streaming<Self::Message>, Status> {
        let (rollout, after) = (self.rollout.map(|rollout| rollout.0), self.after);
        let request = v1::WatchRequest { service: self.service.to_string(), rollout, after };
        Ok(wire.watch(request).await?.into_inner())
    }

    fn item(message: Self::Message) -> Option<Self::Item> {
        message.item
    }

    fn may_end(&self) -> bool {
        false
    }

    fn is_last(item: &Self::Item) -> bool {
        matches!(item, watch_response::Item::Ended(_))
    }

    fn note(&mut self, item: Self::Item) -> Option<Self::Item> {
        // "The one under way" must not become another one with the next agent.
        if let (None, watch_response::Item::Picture(status)) = (self.rollout, &item) {
            let here = status.service(self.service.as_str());
            self.rollout = here.and_then(|here| here.active.as_ref()).map(v1::Rollout::followed);
        }
        let is_new = match &item {
            watch_response::Item::Event(event) => is_new(&mut self.after, event),
            _ => true,
        };
        is_new.then_some(item)
    }

    fn quorum(item: &Self::Item) -> Quorum {
        match item {
            watch_response::Item::Picture(status) => {
                status.why_stale().map_or(Quorum::There, Quorum::Missing)
            }
            _ => Quorum::NotSaid,
        }
    }
}

pub(super) struct EventsSource {
    pub(super) service: Option<ServiceName>,
    pub(super) follow: bool,
    pub(super) after: Option<Cursor>,
}

impl Source for EventsSource {
    type Message = v1::EventsResponse;
    type Item = events_response::Item;

    fn attempted(&self) -> String {
        self.service.as_ref().map_or_else(|| "events".to_owned(), |service| format!("events of {service}"))
    }

    async fn open(&self, mut wire: Wire<Signing>) -> Result<Streaming<Self::Message>, Status> {
        let service = self.service.as_ref().map(ToString::to_string);
        let request =
            v1::EventsRequest { service, after: self.after, follow: self.follow, with_system: true };
        Ok(wire.events(request).await?.into_inner())
    }

    fn item(message: Self::Message) -> Option<Self::Item> {
        message.item
    }

    fn may_end(&self) -> bool {
        !self.follow
    }

    fn is_last(_: &Self::Item) -> bool {
        false
    }

    fn note(&mut self, item: Self::Item) -> Option<Self::Item> {
        let is_new = match &item {
            events_response::Item::Event(event) => is_new(&mut self.after, event),
            events_response::Item::Gap(_) => true,
        };
        is_new.then_some(item)
    }

    fn quorum(_: &Self::Item) -> Quorum {
        Quorum::NotSaid
    }
}

/// What a message says about the quorum.
pub(super) enum Quorum {
    NotSaid,
    There,
    /// There is none, and why.
    Missing(Stale),
}
