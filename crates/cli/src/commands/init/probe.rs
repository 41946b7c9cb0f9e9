//! Writes the web service's `probe`, with the keys that the selected fleet can read.

use std::time::Duration;

use model::fleet::since;
use toml::Value;

use super::command::Argv;

/// The default of Dokku and Kamal.
const USUAL_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_TIMEOUT_SECS: u64 = 60;
const TCP_PROBE: &str =
    r#"probe = { kind = "tcp" }    # better: { kind = "http", path = "/healthz" }"#;
const LENIENT_COMMENT: &str =
    "# Any answer passes, except that a status of 500 or more fails a new release.";
const HANG_COMMENT: &str = r#"# restart_if_hung = "60s"    # also restarts all hosts if a database outage blocks the probe"#;

#[derive(Debug, Default)]
pub(super) enum Probe {
    /// Nothing is known about the service's protocol.
    #[default]
    Tcp,
    /// The service speaks HTTP, but has no known health page.
    HomePage,
    Http(HttpProbe),
    Command {
        command: Argv,
        timeout: Duration,
    },
}

#[derive(Debug)]
pub(super) struct HttpProbe {
    pub(super) path: String,
    pub(super) is_lenient: bool,
    timeout: Option<Duration>,
}

impl HttpProbe {
    /// The probe of another tool's health check. `None` if a manifest cannot have that path.
    pub(super) fn checked(path: &str, timeout: Option<Duration>) -> Option<Self> {
        let is_valid = path.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#');
        (is_valid && !path.contains("://")).then(|| Self {
            path: format!("/{}", path.trim_start_matches('/')),
            is_lenient: false,
            timeout: Some(timeout.unwrap_or(USUAL_TIMEOUT)),
        })
    }

    fn lines(&self, has_level: impl Fn(u32) -> bool) -> Vec<String> {
        let is_lenient = self.is_lenient && has_level(since::HEALTH_KEYS);
        let mut keys = vec![format!("kind = \"http\", path = {}", Value::from(self.path.as_str()))];
        keys.extend(is_lenient.then(|| "lenient = true".into()));
        keys.extend(has_level(since::VISITOR_PROBES).then(|| "visitor = true".into()));
        keys.extend(self.timeout.map(timeout_key));
        let comment = is_lenient.then(|| LENIENT_COMMENT.to_owned());
        comment.into_iter().chain([format!("probe = {{ {} }}", keys.join(", "))]).collect()
    }
}

impl Probe {
    /// The probe of a framework's health page at `/up`, if the project has one.
    pub(super) fn of_framework(has_health_page: bool) -> Self {
        if has_health_page {
            Self::Http(HttpProbe { path: "/up".into(), is_lenient: false, timeout: None })
        } else {
            Self::HomePage
        }
    }

    /// Notes that the service speaks HTTP.
    pub(super) fn assume_http(&mut self) {
        if matches!(self, Self::Tcp) {
            *self = Self::HomePage;
        }
    }

    /// For Next.js, advises a route in place of the home page. A static page runs no code, and a
    /// streamed one has sent its status before the code fails.
    pub(super) fn next_note(&self, fleet_level: Option<u32>) -> Option<String> {
        let route = Self::Http(HttpProbe::checked("/ROUTE", None)?);
        let line = route.lines(fleet_level).into_iter().next()?;
        matches!(self, Self::HomePage).then(|| {
            format!(
                "a page of Next.js can answer 200 although its code fails, so give the probe a route handler that runs your code: `{line}`"
            )
        })
    }

    /// The lines of the service's table. Without a `fleet_level`, they use the newest keys.
    pub(super) fn lines(&self, fleet_level: Option<u32>) -> Vec<String> {
        let has_level = |needed: u32| fleet_level.is_none_or(|level| level >= needed);
        let mut lines = match self {
            Self::HomePage if has_level(since::HEALTH_KEYS) => {
                let timeout = Some(USUAL_TIMEOUT);
                HttpProbe { path: "/".into(), is_lenient: true, timeout }.lines(has_level)
            }
            Self::Tcp | Self::HomePage => return vec![TCP_PROBE.to_owned()],
            Self::Http(probe) => probe.lines(has_level),
            Self::Command { command, timeout } => vec![format!(
                "probe = {{ kind = \"command\", command = {}, {} }}",
                Value::from(command.clone()),
                timeout_key(*timeout)
            )],
        };
        lines.extend(has_level(since::HEALTH_KEYS).then(|| HANG_COMMENT.to_owned()));
        lines
    }
}

fn timeout_key(timeout: Duration) -> String {
    format!("timeout = \"{}s\"", timeout.as_secs().clamp(1, MAX_TIMEOUT_SECS))
}
