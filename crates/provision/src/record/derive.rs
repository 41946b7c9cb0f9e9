//! Derives a host's configuration from the record, without I/O.

use model::{HostId, ServiceName};
use serde::{Deserialize, Serialize};

use super::{
    FleetRecord, ServiceRecord,
    files::{ConfigFiles, NO_JOBS_FILE, service_key},
};
use crate::join;

/// The health check interval for every ten hosts. It grows with the fleet, because Caddy checks
/// each port of each host.
const FAST_INTERVAL_MS: usize = 200;

/// The ports of a service with a site, and the pace of their checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ports {
    pub(crate) port: u16,
    pub(crate) beside: Option<u16>,
    pub(crate) check: u16,
    pub(crate) is_fast: bool,
    pub(crate) falls_back: bool,
}

impl FleetRecord {
    /// All files of a host but its inventory, which also depends on the cluster's members.
    pub(crate) fn derive(&self, host: &HostId) -> ConfigFiles {
        let mut files = self.files_of(host);
        for name in self.services_of(host) {
            let text = self.https_file(&name, &self.services[&name]);
            files.0.extend(text.map(|text| (config::https_file(name.as_str()), text)));
            if self.disables_jobs {
                let line = format!("service.{}.jobs = false\n", service_key(&name));
                files.0.entry(NO_JOBS_FILE.to_owned()).or_default().push_str(&line);
            }
        }
        files
    }

    pub(super) fn https_file(&self, name: &ServiceName, service: &ServiceRecord) -> Option<String> {
        let Ports { port, beside, check, is_fast, falls_back } = service.ports?;
        let is_front = |host: &HostId| service.site.iter().any(|site| site.fronts.contains(host));
        let fronts = self.hosts.iter().filter(|host| is_front(&host.name));
        let mut from: Vec<_> = fronts.filter_map(|host| Some(host.files.address()?.ip())).collect();
        if from.is_empty() {
            // The list must have an entry, and a lost host's address may go to a stranger.
            from.push(std::net::Ipv4Addr::LOCALHOST.into());
        }
        let from = join(from.into_iter().map(|ip| format!("\"{}\"", ipnet::IpNet::from(ip))));

        let beside = beside.map(|port| format!("beside = {port}\n")).unwrap_or_default();
        let fallback = if falls_back { "beside_fallback = true\n" } else { "" };
        let interval_ms = FAST_INTERVAL_MS * service.hosts.len().div_ceil(10);
        let checks = match is_fast {
            true => format!(r#"interval = "{interval_ms}ms", fall = 1, rise = 1"#),
            false => r#"interval = "2s", fall = 2, rise = 2"#.to_owned(),
        };
        Some(format!(
            r#"# "deployinator setup" rewrites this file. Override its values in one of your own.
[service.{}]
port = {port}
{beside}{fallback}balancer = {{ kind = "check", port = {check}, {checks}, from = [{from}] }}
"#,
            service_key(name)
        ))
    }
}
