//! The responder's own probes of the service. Concurrent health checks share one probe.

use std::{collections::BTreeMap, net::SocketAddr, sync::Mutex, time::Duration};

use ports::{ProbeSpec, prober::ProbeFailure};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use super::protocol::Settings;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a passed probe is cached. Frequent checks would otherwise fill the service's access
/// log.
const SUCCESS_TTL: Duration = Duration::from_secs(1);
/// How long checks wait for a probe before they use the previous result. A balancer would count a
/// late answer as a failure.
const RESULT_WAIT: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Latest {
    finished: Option<(Instant, Result<(), ProbeFailure>)>,
    running_since: Option<Instant>,
}

/// The latest probe of each port.
#[derive(Default)]
pub(super) struct Probes(Mutex<BTreeMap<u16, watch::Sender<Latest>>>);

impl Probes {
    /// Runs the configured HTTP probe. For other probe types, only tests that the port accepts a
    /// TCP connection.
    pub(super) async fn probe(
        &self,
        settings: &Settings,
        port: u16,
        probe: Option<&ProbeSpec>,
    ) -> Result<(), ProbeFailure> {
        let latest =
            self.0.lock().expect("no panic under this lock").entry(port).or_default().clone();
        // Caching the result also limits the load that clients of the check port can put on the
        // service.
        let ttl = |result: &Result<(), ProbeFailure>| match result {
            Ok(()) if settings.interval < SUCCESS_TTL => SUCCESS_TTL,
            _ => (settings.interval / 2).min(Duration::from_millis(500)),
        };
        if let Some((at, result)) = &latest.borrow().finished
            && at.elapsed() < ttl(result)
        {
            return result.clone();
        }

        // The responder has one thread, so no other check can start a probe in between.
        let running_since = latest.borrow().running_since;
        let started = running_since.unwrap_or_else(Instant::now);
        if running_since.is_none() {
            latest.send_modify(|latest| latest.running_since = Some(started));
            let address = SocketAddr::new(settings.service_ip, port);
            tokio::spawn(run(probe.cloned(), address, latest.clone()));
        }

        let _ = timeout_at(started + RESULT_WAIT, latest.subscribe().changed()).await;
        match &latest.borrow().finished {
            Some((_, result)) => result.clone(),
            None => Err(ProbeFailure::TimedOut("no answer yet".to_owned())),
        }
    }
}

async fn run(probe: Option<ProbeSpec>, address: SocketAddr, latest: watch::Sender<Latest>) {
    let result = match probe {
        Some(ProbeSpec::Http { path, status, headers, timeout }) => {
            probe::http(&path, status, &headers, timeout, address).await
        }
        _ => probe::tcp(CONNECT_TIMEOUT, address).await,
    };
    let result = match (result, &latest.borrow().finished) {
        // A time-out does not bring back a target that has failed, such as one that is restarting.
        (Err(ProbeFailure::TimedOut(_)), Some((_, Err(earlier)))) => Err(earlier.clone()),
        (result, _) => result,
    };
    latest.send_replace(Latest { finished: Some((Instant::now(), result)), running_since: None });
}
