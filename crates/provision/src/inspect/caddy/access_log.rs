//! Reads the access logs of a front host: a host on which Caddy receives the requests for a
//! service.

use std::time::Duration;

use model::{HostId, ServiceName};
use serde::{Deserialize, Deserializer, de::Error as _};

use crate::{HostError, Request, Session, inspect::facts::Host};

const MAX_SHOWN_CHARS: usize = 300;

/// The path of a service's access log. `scripts/caddy.sh` creates and deletes the log folders that
/// site files refer to.
pub(crate) fn path(service: &ServiceName) -> String {
    format!("/var/log/caddy/deployinator-{service}/access.log")
}

/// One line of Caddy's log.
#[derive(Debug, Deserialize)]
pub struct Entry {
    /// The time since the Unix epoch.
    #[serde(rename = "ts", deserialize_with = "seconds")]
    pub time: Duration,
    #[serde(deserialize_with = "seconds")]
    pub duration: Duration,
    pub status: u16,
    pub request: LoggedRequest,
}

#[derive(Debug, Deserialize)]
pub struct LoggedRequest {
    pub remote_ip: String,
    pub method: String,
    pub host: String,
    pub uri: String,
}

fn seconds<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    Duration::try_from_secs_f64(f64::deserialize(deserializer)?).map_err(D::Error::custom)
}

impl Entry {
    pub fn line(&self, front: &HostId) -> String {
        let LoggedRequest { remote_ip, method, host, uri } = &self.request;
        // This text is untrusted, so it is escaped.
        let mut request = format!("{method} {host}{uri}");
        if let Some((end, _)) = request.char_indices().nth(MAX_SHOWN_CHARS) {
            request.replace_range(end.., "…");
        }
        let millis = self.duration.as_millis();
        format!("{front} {} {} {millis}ms from {remote_ip}", self.status, request.escape_debug())
    }
}

/// From each log file, reads the last `count` requests whose HTTP status is at least `min_status`.
/// Skips a line that a crash has truncated.
pub fn read(
    session: &Session,
    front: &Host,
    service: &ServiceName,
    min_status: u16,
    count: u16,
) -> Result<Vec<Entry>, HostError> {
    let request = Request::ReadAccessLog { service, min_status, count };
    let report = session.run(&front.ssh, "read the access log", &[request])?;
    let entries = report.all("request").filter_map(|line| serde_json::from_str::<Entry>(line).ok());
    let is_from_setup =
        |it: &LoggedRequest| it.method == "HEAD" && it.uri == "/" && it.remote_ip == "127.0.0.1";
    Ok(entries.filter(|entry| !is_from_setup(&entry.request)).collect())
}
