//! The sites that `setup` has saved on this host.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use model::ServiceName;
use serde::Deserialize;

pub(crate) const FILE: &str = "sites.json";

#[derive(Debug, Default, Deserialize)]
pub struct Site {
    pub domains: Vec<String>,
    /// The domains that the balancer redirects, so that the service never sees them. A file from
    /// before 0.8.0 lists none.
    #[serde(default)]
    redirects: Vec<String>,
    /// How long the balancer holds a request while no host serves.
    pub hold: Option<String>,
}

impl Site {
    /// A site without a hold also keeps its requests waiting for 3 s.
    #[must_use]
    pub fn hold_time(&self) -> Duration {
        let hold = self.hold.as_deref().and_then(|text| humantime::parse_duration(text).ok());
        hold.unwrap_or(Duration::from_secs(3))
    }
}

/// The command line replaces the file without a reload, so it is not cached. A missing or damaged
/// file is not an error.
#[must_use]
pub fn read(state_dir: &Path) -> BTreeMap<ServiceName, Site> {
    let json = fs::read(state_dir.join(FILE)).unwrap_or_default();
    serde_json::from_slice(&json).unwrap_or_default()
}

/// The domains whose requests reach the service.
pub(crate) fn served_domains(state_dir: &Path, service: &ServiceName) -> Vec<String> {
    let Site { mut domains, redirects, .. } = read(state_dir).remove(service).unwrap_or_default();
    domains.retain(|domain| !redirects.contains(domain));
    domains
}
