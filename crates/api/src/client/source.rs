//! The [`Source`] trait for resumable streams, and its implementations for watches and events.

use model::{RolloutId, ServiceName};
use tonic::{Status, Streaming};

use crate::{
    Signing,
    responses::{MaybeStale as _, Stale},
    v1::{
        self, Cursor, Event, deployinator_client::DeployinatorClient as Stub, events_response,
        watch_response,
    },
};

/// A stream's request, and the client's position in the stream.
pub(super) trait Source {
    type Message: crate::Texts + 'static;
    type Item;

    fn action(&self) -> String;
    /// Whether a system change may reboot the agents, or temporarily change their access rules,
    /// while the stream is open.
    fn spans_system_change(&self) -> bool {
        false
    }
    /// Opens the stream after the last item passed to `advance`.
    async fn open(&self, stub: Stub<Signing>) -> Result<Streaming<Self::Message>, Status>;
    /// Extracts a message's item. Returns `None` for a kind of item that this version does not
    /// know.
    fn item(message: Self::Message) -> Option<Self::Item>;
    /// Whether an agent may end the stream without a last message.
    fn may_end(&self) -> bool;
    fn is_last(item: &Self::Item) -> bool;
    /// Advances the position past `item`. Returns the part of it that is not a duplicate, if any.
    fn advance(&mut self, item: Self::Item) -> Option<Self::Item>;
    /// The quorum state that the item reports.
    fn quorum(item: &Self::Item) -> Quorum;
}

/// Returns whether `event` is later than the cursor `after`, and advances the cursor if so.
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

    fn action(&self) -> String {
        match self.rollout {
            Some(rollout) => format!("watch {rollout} of {}", self.service),
            None => format!("watch {}", self.service),
        }
    }

    async fn open(&self, mut stub: Stub<Signing>) -> Result<Streaming<Self::Message>, Status> {
        let rollout = self.rollout.map(|rollout| rollout.0);
        let after = self.after;
        // A watch shows no host's process ids or memory.
        let request =
            v1::WatchRequest { service: self.service.to_string(), rollout, after, brief: true };
        Ok(stub.watch(request).await?.into_inner())
    }

    fn item(mut message: Self::Message) -> Option<Self::Item> {
        if let Some(watch_response::Item::Picture(status)) = &mut message.item {
            status.ungroup();
        }
        message.item
    }

    fn may_end(&self) -> bool {
        false
    }

    fn is_last(item: &Self::Item) -> bool {
        matches!(item, watch_response::Item::Ended(_))
    }

    fn advance(&mut self, item: Self::Item) -> Option<Self::Item> {
        // Pin the active rollout's id, so that a reconnect does not switch to a later rollout.
        if let (None, watch_response::Item::Picture(status)) = (self.rollout, &item) {
            let service_status = status.service(self.service.as_str());
            self.rollout = service_status
                .and_then(|service_status| service_status.active.as_ref())
                .map(v1::Rollout::watched_id);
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
                status.why_stale().map_or(Quorum::Present, Quorum::Missing)
            }
            _ => Quorum::Unreported,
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

    fn action(&self) -> String {
        self.service
            .as_ref()
            .map_or_else(|| "events".to_owned(), |service| format!("events of {service}"))
    }

    async fn open(&self, mut stub: Stub<Signing>) -> Result<Streaming<Self::Message>, Status> {
        let service = self.service.as_ref().map(ToString::to_string);
        let request = v1::EventsRequest {
            service,
            after: self.after,
            follow: self.follow,
            with_system: true,
        };
        Ok(stub.events(request).await?.into_inner())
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

    fn advance(&mut self, item: Self::Item) -> Option<Self::Item> {
        let is_new = match &item {
            events_response::Item::Event(event) => is_new(&mut self.after, event),
            events_response::Item::Gap(_) => true,
        };
        is_new.then_some(item)
    }

    fn quorum(_: &Self::Item) -> Quorum {
        Quorum::Unreported
    }
}

/// The quorum state that a message reports.
pub(super) enum Quorum {
    Unreported,
    Present,
    Missing(Stale),
}
