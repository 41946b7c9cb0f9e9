//! Polls the fleet. All tabs share one poller, so more tabs do not add load on the agents.

use std::{
    convert::Infallible,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use api::{
    Client, Step,
    v1::{StatusResponse, events_response::Item},
};
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};

use crate::snapshot::{History, Snapshot};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The poll interval while no tab is open. Polling continues, to collect events before the agents
/// drop them.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// A request waits for the next poll if the snapshot is older than this.
const MAX_AGE_MS: u64 = 3_000;
/// How long a request waits for a poll. Must be below the request timeout in `page.js`.
const MAX_WAIT: Duration = Duration::from_secs(3);
/// How long fetching events and histories may delay a snapshot. The next poll resumes where this
/// one stopped.
const DETAILS_TIMEOUT: Duration = Duration::from_secs(5);
/// Enough for several rollouts to 1,000 hosts.
const MAX_EVENTS: usize = 50_000;

pub(crate) struct Poller {
    snapshot: watch::Sender<Arc<Snapshot>>,
    poll_requested: Notify,
}

impl Poller {
    pub(crate) fn new(status: StatusResponse) -> Self {
        let snapshot = Snapshot::new(status, now_ms());
        Self { snapshot: watch::Sender::new(Arc::new(snapshot)), poll_requested: Notify::new() }
    }

    pub(crate) async fn latest(&self) -> Arc<Snapshot> {
        self.poll_requested.notify_one();
        let mut snapshots = self.snapshot.subscribe();
        let age_ms = now_ms().abs_diff(snapshots.borrow_and_update().polled_at_ms);
        if age_ms > MAX_AGE_MS {
            // A hung poll soon times out, and the next request then shows its error.
            let _ = timeout(MAX_WAIT, snapshots.changed()).await;
        }
        self.snapshot.borrow().clone()
    }

    pub(crate) async fn run(&self, client: &Client) -> Infallible {
        let mut snapshot = Snapshot::clone(&self.snapshot.borrow());
        // Agents of 0.1.0 do not have this call.
        snapshot.caller = client.who_am_i().await.ok();
        loop {
            poll(client, &mut snapshot).await;
            snapshot.update_names();
            snapshot.polled_at_ms = now_ms();
            self.snapshot.send_replace(Arc::new(snapshot.clone()));
            sleep(POLL_INTERVAL).await;
            let _ = timeout(IDLE_INTERVAL, self.poll_requested.notified()).await;
        }
    }
}

async fn poll(client: &Client, snapshot: &mut Snapshot) {
    let status = match client.without_retries().status(None).await {
        Ok(status) => status,
        Err(error) => {
            snapshot.error = Some(error);
            return;
        }
    };
    // A cluster that was rebuilt from a backup can reuse revisions.
    if status.cluster != snapshot.status.cluster {
        snapshot.events.clear();
        snapshot.histories.clear();
    }
    let has_lost_quorum = status.stale && !snapshot.status.stale;
    if !status.stale {
        snapshot.status_at_ms = now_ms();
    }
    (snapshot.status, snapshot.error) = (status, None);
    // Publish the loss of quorum immediately. Further calls would be slow.
    if has_lost_quorum {
        return;
    }
    let details = async {
        let events = read_events(client, snapshot).await;
        read_histories(client, snapshot).await.and(events)
    };
    let result = timeout(DETAILS_TIMEOUT, details).await;
    snapshot.details_error =
        result.unwrap_or_else(|_| Err("the agents answer slowly".into())).err();
}

async fn read_events(client: &Client, snapshot: &mut Snapshot) -> Result<(), String> {
    let buffer = &mut snapshot.events;
    // Without a cursor, no gap would mark the old rollouts whose steps are no longer kept.
    let after = buffer.back().and_then(|event| event.cursor).unwrap_or_default();
    let mut events = client.events(None, Some(after), false);
    while let Some(step) = events.next().await.map_err(|error| error.to_string())? {
        match step {
            Step::Item(Item::Event(event)) => buffer.push_back(Arc::new(event)),
            // Events were missed. Drop the earlier ones, or a timeline would show steps as longer
            // than they were.
            Step::Item(Item::Gap(_)) => buffer.clear(),
            Step::Lost(_) => (),
            Step::Waiting(wait) => return Err(wait.reason),
        }
        if buffer.len() > MAX_EVENTS {
            buffer.pop_front();
        }
    }
    Ok(())
}

async fn read_histories(client: &Client, snapshot: &mut Snapshot) -> Result<(), String> {
    for service in snapshot.status.with_system() {
        let version = snapshot.history_version(service);
        if snapshot.histories.get(&service.service).is_some_and(|cached| cached.version == version)
        {
            continue;
        }
        let name =
            service.service.parse::<model::ServiceName>().map_err(|error| error.to_string())?;
        let rollouts = client.history(&name, 0).await.map_err(|error| error.to_string())?.rollouts;
        snapshot.histories.insert(service.service.clone(), Arc::new(History { version, rollouts }));
    }
    Ok(())
}

/// Uses the wall clock, which matches event timestamps and keeps running while a laptop sleeps.
fn now_ms() -> u64 {
    api::millis(UNIX_EPOCH.elapsed().unwrap_or_default())
}
