//! The responder's own probes of the service. Concurrent health checks share one probe.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use ports::{ProbeSpec, prober::ProbeFailure};

use super::protocol::Settings;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a passed probe is cached. Frequent checks would otherwise fill the service's access
/// log.
const SUCCESS_TTL: Duration = Duration::from_secs(1);

type CachedProbe = Arc<tokio::sync::Mutex<Option<(Instant, Result<(), String>)>>>;

/// The latest probe of each port.
#[derive(Default)]
pub(super) struct Probes(Mutex<BTreeMap<u16, CachedProbe>>);

impl Probes {
    /// Runs the configured HTTP probe. For other probe types, only tests that the port accepts a
    /// TCP connection.
    pub(super) async fn probe(
        &self,
        settings: &Settings,
        port: u16,
        probe: Option<&ProbeSpec>,
    ) -> Result<(), String> {
        let latest =
            self.0.lock().expect("no panic under this lock").entry(port).or_default().clone();
        let mut latest = latest.lock().await;
        // Caching the result also limits the load that clients of the check port can put on the
        // service.
        let ttl = |result: &Result<(), String>| match result {
            Ok(()) if settings.interval < SUCCESS_TTL => SUCCESS_TTL,
            _ => (settings.interval / 2).min(Duration::from_millis(500)),
        };
        if let Some((_, result)) = latest.as_ref().filter(|(at, result)| at.elapsed() < ttl(result))
        {
            return result.clone();
        }
        let address = SocketAddr::new(settings.service_ip, port);
        let result = match probe {
            Some(ProbeSpec::Http { path, status, headers, timeout }) => {
                probe::http(path, *status, headers, *timeout, address).await
            }
            _ => probe::tcp(CONNECT_TIMEOUT, address).await,
        };
        let result = result.map_err(|failure: ProbeFailure| failure.to_string());
        *latest = Some((Instant::now(), result.clone()));
        result
    }
}
