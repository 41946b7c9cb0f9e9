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
/// How long time-outs prolong another failure, so that a restarting target stays out until the
/// fleet has recorded that.
const FAILURE_TTL: Duration = Duration::from_secs(10);

#[derive(Default)]
struct Latest {
    finished: Option<(Instant, Result<(), ProbeFailure>)>,
    running_since: Option<Instant>,
}

impl Latest {
    fn record(&mut self, result: Result<(), ProbeFailure>, now: Instant) {
        self.running_since = None;
        let keeps_failure = match (&result, &self.finished) {
            (_, Some((_, Err(ProbeFailure::TimedOut(_))))) => false,
            (Err(ProbeFailure::TimedOut(_)), Some((at, Err(_)))) => now < *at + FAILURE_TTL,
            _ => false,
        };
        if !keeps_failure {
            self.finished = Some((now, result));
        }
    }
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

    /// Discards a port's passed probe. A new process can be admitted within `SUCCESS_TTL` of its
    /// predecessor's probe, and would get requests before it listens.
    pub(super) fn discard_success(&self, port: u16) {
        let mut probes = self.0.lock().expect("no panic under this lock");
        let has_failed =
            |latest: &watch::Sender<Latest>| matches!(latest.borrow().finished, Some((_, Err(_))));
        if !probes.get(&port).is_some_and(has_failed) {
            probes.remove(&port);
        }
    }
}

async fn run(probe: Option<ProbeSpec>, address: SocketAddr, latest: watch::Sender<Latest>) {
    let result = match probe {
        Some(ProbeSpec::Http { path, status, lenient, headers, timeout, .. }) => {
            match probe::http(&path, (!lenient).then_some(status), &headers, timeout, address).await
            {
                // One broken page must not close the site.
                Err(ProbeFailure::ServerError(_) | ProbeFailure::TurnedAway(..)) => Ok(()),
                result => result,
            }
        }
        _ => probe::tcp(CONNECT_TIMEOUT, address).await,
    };
    latest.send_modify(|latest| latest.record(result, Instant::now()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_prolong_a_failure_only_briefly() {
        let failure = Err(ProbeFailure::Failed("answered 503".into()));
        let timeout = Err(ProbeFailure::TimedOut("no answer".into()));
        let start = Instant::now();
        let mut latest = Latest::default();
        latest.record(failure.clone(), start);

        for (elapsed, expected) in [(FAILURE_TTL / 2, &failure), (FAILURE_TTL, &timeout)] {
            latest.record(timeout.clone(), start + elapsed);
            assert_eq!(&latest.finished.as_ref().unwrap().1, expected);
        }
    }
}
