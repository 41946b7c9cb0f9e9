//! Watches the certificates that this host's Caddy presents for its sites. Runs in the background,
//! so that it never delays a status report.
//!
//! Caddy eventually deletes an expired certificate, and the site then looks like one that waits for
//! its first. So each domain's last certificate is kept in the state directory.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use api::v1::SiteCertificate;
use futures_util::{FutureExt as _, future::join_all};
use host::state_file;
use model::HostId;
use ports::fault::Chain;
use serde::{Deserialize, Serialize};
use tls::{Expiry, Stage};
use tokio::{net::TcpStream, task::JoinHandle, time::Instant};
use tracing::warn;

use super::recorded_sites;

const FILE: &str = "site-certificates.json";
/// A domain's DNS records may lead to another front host, or to a proxy with its own certificate.
const CADDY: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 443);
/// The time between scans while no renewal is overdue.
const INTERVAL: Duration = Duration::from_secs(10);
/// The time that Caddy may take to get a domain's first certificate.
const FIRST_ISSUE_TIME: Duration = Duration::from_secs(30);

/// The last certificate of each domain.
type Seen = BTreeMap<String, Certificate>;
/// The domains that have never had a certificate here, each with its service.
type Missing = BTreeMap<String, String>;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Certificate {
    service: String,
    expires_ms: u64,
    lifetime_ms: u64,
}

pub(super) struct SiteCertificates {
    state_dir: PathBuf,
    host: HostId,
    seen: Seen,
    overdue: Vec<SiteCertificate>,
    missing_since: BTreeMap<String, Instant>,
    scanning: Option<JoinHandle<(Seen, Missing)>>,
    started_at: Option<Instant>,
}

impl SiteCertificates {
    pub(super) fn open(state_dir: &Path, host: &HostId) -> Self {
        // The next scan replaces a damaged file.
        let seen = state_file::read(&state_dir.join(FILE)).ok().flatten().unwrap_or_default();
        Self {
            state_dir: state_dir.to_owned(),
            host: host.clone(),
            seen,
            overdue: Vec::new(),
            missing_since: BTreeMap::new(),
            scanning: None,
            started_at: None,
        }
    }

    /// The certificates whose renewal or first issue was overdue at the last scan.
    pub(super) fn overdue(&self) -> &[SiteCertificate] {
        &self.overdue
    }

    /// Takes the result of a finished scan, and starts the next one when it is due. While a renewal
    /// is overdue, each call starts one, so that the renewal soon ends the warning.
    pub(super) fn refresh(&mut self) {
        if let Some(scanning) = &mut self.scanning {
            let Some(result) = scanning.now_or_never() else { return };
            self.scanning = None;
            if let Ok((seen, missing)) = result {
                self.overdue = overdue(&seen, SystemTime::now());
                self.seen = seen;
                self.add_missing(missing);
            }
        }
        if self.overdue.is_empty() && self.started_at.is_some_and(|at| at.elapsed() < INTERVAL) {
            return;
        }

        self.started_at = Some(Instant::now());
        let scan = scan(self.state_dir.clone(), self.host.clone(), self.seen.clone());
        self.scanning = Some(tokio::spawn(scan));
    }

    fn add_missing(&mut self, missing: Missing) {
        self.missing_since.retain(|domain, _| missing.contains_key(domain));
        for (domain, service) in missing {
            let since = self.missing_since.entry(domain.clone()).or_insert_with(Instant::now);
            if since.elapsed() >= FIRST_ISSUE_TIME {
                self.overdue.push(SiteCertificate { service, domain, ..Default::default() });
            }
        }
    }
}

async fn scan(state_dir: PathBuf, host: HostId, before: Seen) -> (Seen, Missing) {
    let domains = recorded_sites::fronted_domains(&state_dir, &host).unwrap_or_else(|| {
        before.iter().map(|(domain, last)| (domain.clone(), last.service.clone())).collect()
    });
    let presented = join_all(domains.keys().map(|domain| tls::presented_expiry(CADDY, domain)));
    let presented = presented.await;

    let mut seen = Seen::new();
    let mut missing = Missing::new();
    for ((domain, service), expiry) in domains.into_iter().zip(presented) {
        let last = before.get(&domain).map(|last| (last.expires_ms, last.lifetime_ms));
        if let Some((expires_ms, lifetime_ms)) = expiry.map(Expiry::to_millis).or(last) {
            seen.insert(domain, Certificate { service, expires_ms, lifetime_ms });
        } else if !domain.starts_with('*') {
            missing.insert(domain, service);
        }
    }
    // Caddy may be stopped, which has its own notice, or listen on another address.
    if !missing.is_empty() && TcpStream::connect(CADDY).await.is_err() {
        missing.clear();
    }
    if seen != before
        && let Err(error) = state_file::write(&state_dir.join(FILE), &seen)
    {
        warn!(error = %Chain(&error), "cannot save the expiry dates of the sites' certificates");
    }
    (seen, missing)
}

fn overdue(seen: &Seen, now: SystemTime) -> Vec<SiteCertificate> {
    let report = |(domain, certificate): (&String, &Certificate)| {
        let Certificate { service, expires_ms, lifetime_ms } = certificate.clone();
        let stage = Expiry::from_millis(expires_ms, lifetime_ms)?.stage(now);
        let domain = domain.clone();
        (stage > Stage::Normal).then_some(SiteCertificate {
            service,
            domain,
            expires_ms,
            lifetime_ms,
        })
    };
    seen.iter().filter_map(report).collect()
}
