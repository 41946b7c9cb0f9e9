//! Caches each service's status for all watchers on this agent, because every refresh is a query to
//! the leader.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use crate::{membership::handle::Membership, tasks::Tasks};
use api::v1;
use model::{Revision, fleet::Fleet};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep_until, timeout},
};
use tonic::Status;

const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// The minimum time between refreshes that state changes trigger.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_millis(100);
/// Both intervals grow by their base value for each multiple of this number of watchers.
const WATCHERS_PER_STEP: usize = 100;
/// The intervals also grow with the number of hosts, because a status has a row for each.
const HOSTS_PER_STEP: usize = 200;
/// And with the number of services: in a joint push, each one's status has the definitions of all.
const SERVICES_PER_STEP: usize = 4;
/// How long [`Subscription::latest`] waits for a sufficiently recent status.
const LATEST_TIMEOUT: Duration = Duration::from_secs(3);

/// `None` until the first refresh.
type Cached = Option<Arc<v1::StatusResponse>>;

/// The status of each watched service. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct StatusCache {
    entries: Arc<Mutex<HashMap<v1::StatusRequest, Entry>>>,
}

#[derive(Clone)]
struct Entry {
    status: watch::Sender<Cached>,
    /// Requests an immediate refresh.
    refresh_now: Arc<Notify>,
}

/// A subscription to the status of one service.
pub(crate) struct Subscription {
    status: watch::Receiver<Cached>,
    refresh_now: Arc<Notify>,
}

impl StatusCache {
    /// Keeps the response to `request` fresh until the subscription is dropped.
    /// `fetch` queries the current status.
    pub(crate) fn subscribe<F, A>(
        &self,
        membership: &Membership,
        tasks: &Tasks,
        request: v1::StatusRequest,
        fetch: F,
    ) -> Subscription
    where
        F: Fn() -> A + Send + 'static,
        A: Future<Output = Result<v1::StatusResponse, Status>> + Send + 'static,
    {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        let existing =
            entries.get(&request).filter(|existing| existing.status.receiver_count() > 0);
        if let Some(Entry { status, refresh_now }) = existing {
            let mut status = status.subscribe();
            // A new subscriber gets the cached status at once.
            status.mark_changed();
            return Subscription { status, refresh_now: refresh_now.clone() };
        }
        let (status, receiver) = watch::channel(None);
        let fresh = Entry { status, refresh_now: Arc::default() };
        entries.insert(request, fresh.clone());
        tasks.spawn("status cache", refresh(membership.link.node().state(), fetch, fresh.clone()));
        Subscription { status: receiver, refresh_now: fresh.refresh_now }
    }
}

/// Refreshes the status until the last subscriber is gone.
async fn refresh<F, A>(
    mut state: watch::Receiver<Arc<Fleet>>,
    fetch: F,
    Entry { status, refresh_now }: Entry,
) where
    F: Fn() -> A,
    A: Future<Output = Result<v1::StatusResponse, Status>>,
{
    while status.receiver_count() > 0 {
        let hosts = state.borrow().present().count();
        let services = status.borrow().as_ref().map_or(0, |last| last.services.len());
        let steps = status.receiver_count() / WATCHERS_PER_STEP
            + hosts / HOSTS_PER_STEP
            + services / SERVICES_PER_STEP;
        let factor = u32::try_from(1 + steps).unwrap_or(u32::MAX);
        let started = Instant::now();
        state.mark_unchanged();
        if let Ok(current) = fetch().await {
            status.send_if_modified(|last| {
                let is_changed = last.as_deref() != Some(&current);
                if is_changed {
                    *last = Some(Arc::new(current));
                }
                is_changed
            });
        }
        let changed = async {
            let changed = state.changed().await;
            sleep_until(started + MIN_REFRESH_INTERVAL * factor).await;
            changed
        };
        tokio::select! {
            () = status.closed() => return,
            () = refresh_now.notified() => (),
            () = sleep_until(started + REFRESH_INTERVAL * factor) => (),
            changed = changed => if changed.is_err() { return },
        }
    }
}

impl Subscription {
    /// The next status at `revision` or later. An older one would contradict the events that are
    /// shown with it.
    pub(crate) async fn next(&mut self, revision: Revision) -> Arc<v1::StatusResponse> {
        loop {
            if self.status.changed().await.is_err() {
                // The refresh task ended because the agent is stopping.
                std::future::pending::<()>().await;
            }
            let cached = self.status.borrow_and_update().clone();
            if let Some(cached) = cached.filter(|cached| revision.0 <= cached.revision) {
                return cached;
            }
        }
    }

    /// A status at `revision` or later, refreshed on demand. `None` if none arrives in time.
    pub(crate) async fn latest(&mut self, revision: Revision) -> Option<Arc<v1::StatusResponse>> {
        self.refresh_now.notify_one();
        let is_recent =
            |status: &Cached| status.as_ref().is_some_and(|cached| revision.0 <= cached.revision);
        let cached = timeout(LATEST_TIMEOUT, self.status.wait_for(is_recent)).await;
        cached.ok()?.ok()?.clone()
    }
}
