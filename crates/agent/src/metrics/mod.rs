//! Prometheus metrics, computed from the agent's state at each scrape.
//!
//! Every agent reports on its own host, with or without a cluster. The leader adds the fleet's
//! series, whose number does not depend on the number of hosts. The listener has no authentication,
//! so labels never contain free-text reasons, addresses or program output.

mod catalog;
mod fleet;
mod listener;
mod local;
mod samples;

use std::{sync::Arc, time::Duration};

use host::clock;
use hyper::body::Bytes;
use tokio::{sync::Mutex, time::Instant};

use self::samples::Samples;
use crate::{
    cluster::link::Link, context::Context, membership::handle::AgentHandle, status::fleet_status,
};

/// How long a response is reused. It limits the work that clients can cause.
const CACHE_TTL: Duration = Duration::from_millis(500);

/// Starts the listener, if `metrics.listen` is set.
pub(crate) fn start(handle: &AgentHandle) {
    let context = handle.context();
    let Some(address) = context.settings.metrics.as_ref().map(|metrics| metrics.listen) else {
        return;
    };
    let exporter = Arc::new(Exporter {
        handle: handle.clone(),
        started_ms: clock::wall().0,
        cache: Mutex::default(),
    });
    let stop = context.stop.clone();
    tokio::spawn(context.tasks.run("metrics".into(), |task| async move {
        let scrape = move || exporter.clone().scrape();
        let serve = async { listener::serve(listener::bind(address, &task).await, scrape).await };
        stop.run_until_cancelled(serve).await;
    }));
}

struct Exporter {
    handle: AgentHandle,
    started_ms: u64,
    /// Locked during a collection, so that simultaneous scrapes share one.
    cache: Mutex<Option<(Instant, Bytes)>>,
}

impl Exporter {
    async fn scrape(self: Arc<Self>) -> Bytes {
        let mut cache = self.cache.lock().await;
        if let Some((_, text)) = cache.as_ref().filter(|(at, _)| at.elapsed() < CACHE_TTL) {
            return text.clone();
        }
        let text = Bytes::from(self.collect().await.into_text());
        *cache = Some((Instant::now(), text.clone()));
        text
    }

    async fn collect(&self) -> Samples {
        let context = self.handle.context();
        let membership = self.handle.get();
        let mut samples = Samples::default();
        // Unlike the cluster's id, its name is known while it forms, and stays the same after a
        // recovery.
        let mut cluster = samples.with("cluster", &context.settings.cluster.name);
        let mut is_leading = false;
        if let Some(link) = membership.as_ref().map(|membership| &membership.link) {
            let is_complete = knows_all_hosts(context, link);
            let status = fleet_status(context, link).await;
            is_leading = status.is_some();
            if let Some(status) = status.filter(|_| is_complete) {
                fleet::collect(&mut cluster, context, link, &status);
            }
        }
        let mut host = cluster.with("host", &context.settings.agent.host);
        local::process(&mut host, self.started_ms);
        local::agent(&mut host, context, is_leading);
        if let Some(membership) = membership {
            local::services(&mut host, &membership.services.borrow());
        }
        samples
    }
}

/// Whether every host has reported or counts as silent. Until then a new leader assumes that hosts
/// are healthy, and its metrics would wrongly resolve alerts.
fn knows_all_hosts(context: &Context, link: &Link) -> bool {
    let fleet = link.node().state().borrow().clone();
    context.leadership.sightings().is_some_and(|(sightings, now)| {
        fleet
            .present()
            .all(|(host, _)| sightings.has_reported(host) || sightings.is_silent(host, now))
    })
}
