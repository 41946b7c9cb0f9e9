//! Streams assignments to the hosts that have no replica.
//!
//! One task determines which hosts a change affects. If each stream did that itself, a rollout's
//! work would grow with the square of the fleet size.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use crate::tasks::Tasks;
use api::v1::FollowResponse;
use futures_util::{Stream, stream};
use model::{
    HostId,
    fleet::{Assignment, Fleet},
};
use tokio::sync::watch;
use tonic::Status;

use super::relay::Relay;
use crate::cluster::{assignments::STREAM_TIMEOUT, link::Link, throttle::Throttle};
use host::clock;

/// The hosts that follow this agent. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Followers(Arc<Mutex<BTreeMap<HostId, watch::Sender<()>>>>);

impl Followers {
    pub(crate) fn spawn(mut state: watch::Receiver<Arc<Fleet>>, tasks: &Tasks) -> Self {
        let followers = Self::default();
        let shared = followers.clone();
        tasks.spawn("followers", async move {
            let mut previous: Option<Arc<Fleet>> = None;
            while state.changed().await.is_ok() {
                let current = state.borrow_and_update().clone();
                let is_followed = shared.notify(previous.as_deref(), &current);
                let throttle = Throttle::after_scan(&current);
                // Keep the state only if a stream is open: holding the `Arc` forces a copy when the
                // next entry is applied.
                previous = Some(current).filter(|_| is_followed);
                throttle.wait().await;
            }
            shared.lock().clear();
        });
        followers
    }

    /// Wakes the streams that a change affects. Returns whether any stream is open.
    fn notify(&self, previous: Option<&Fleet>, current: &Fleet) -> bool {
        let senders = self.lock();
        let hosts = previous.map_or_else(
            || senders.keys().collect(),
            |previous| current.reassigned_since(previous),
        );
        hosts
            .into_iter()
            .filter_map(|host| senders.get(host))
            .for_each(|follower| follower.send_replace(()));
        senders.values().any(|follower| !follower.is_closed())
    }

    /// Streams a host's assignment: at once, after each change, and often enough that silence means
    /// a broken stream.
    pub(crate) fn stream(
        &self,
        link: Link,
        relay: Relay,
        host: HostId,
        accepts_unchanged: bool,
    ) -> impl Stream<Item = Result<FollowResponse, Status>> + use<> {
        let mut senders = self.lock();
        senders.retain(|_, follower| !follower.is_closed());
        let mut changes = senders.entry(host.clone()).or_default().subscribe();
        changes.mark_changed();

        let follower = Follower { link, relay, host, accepts_unchanged, last: None };
        stream::unfold((follower, changes), |(mut follower, mut changes)| async move {
            tokio::select! {
                changed = changes.changed() => changed.ok()?,
                () = clock::tick(STREAM_TIMEOUT / 3) => (),
            }
            let response = follower.link.is_member().then(|| follower.next_response())?;
            Some((response, (follower, changes)))
        })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<HostId, watch::Sender<()>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Follower {
    link: Link,
    relay: Relay,
    host: HostId,
    accepts_unchanged: bool,
    /// The assignment that the host has. Repeating it would be most of an idle member's work.
    last: Option<Assignment>,
}

impl Follower {
    fn next_response(&mut self) -> Result<FollowResponse, Status> {
        let mut response = FollowResponse {
            members: self.link.member_addresses().iter().map(ToString::to_string).collect(),
            member_hosts: self.link.member_hosts().into_iter().map(String::from).collect(),
            relays: self.relay.is_active(),
            is_large: self.relay.is_large(),
            ..FollowResponse::default()
        };

        if let Some(assignment) = self.changed_assignment() {
            response.assignment = serde_json::to_vec(&assignment)
                .map_err(|error| Status::internal(error.to_string()))?;
            self.last = self.accepts_unchanged.then_some(assignment);
        } else {
            response.unchanged_at = self.last.as_ref().map(|last| last.revision.0);
        }
        Ok(response)
    }

    /// Brings the revision of `last` up to date, and returns the assignment if it still differs.
    fn changed_assignment(&mut self) -> Option<Assignment> {
        let state = self.link.node().state();
        let fleet = state.borrow();
        if let Some(last) = &mut self.last {
            if last.revision == fleet.revision {
                return None;
            }
            last.revision = fleet.revision;
        }
        Some(fleet.assignment(&self.host)).filter(|new| Some(new) != self.last.as_ref())
    }
}
