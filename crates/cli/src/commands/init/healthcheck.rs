//! Turns a Dockerfile's `HEALTHCHECK` into a probe.

use std::time::Duration;

use toml::Value;

use super::command::{Words, from_shell};

/// Docker's default.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_TIMEOUT_SECS: u64 = 60;
const LOCAL_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "0.0.0.0"];
/// Options of curl and wget that change the request, or the answers that pass.
const REQUEST_OPTIONS: [&str; 8] = ["-H", "--header", "-u", "--user", "-X", "--request", "-d", "--data"];

#[derive(Debug, Clone)]
pub(super) struct HealthCheck {
    command: Words,
    timeout: Duration,
}

impl HealthCheck {
    /// Parses the whole instruction. Returns `None` for `HEALTHCHECK NONE`.
    pub(super) fn parse(line: &str) -> Option<Self> {
        let (options, command) = line.split_at(line.to_ascii_uppercase().find("CMD")? + "CMD".len());
        let timeout = options.split_whitespace().find_map(|option| option.strip_prefix("--timeout="));
        let timeout = timeout.and_then(|it| humantime::parse_duration(it).ok()).filter(|it| !it.is_zero());
        let command = command.trim().trim_end_matches("|| exit 1").trim_end();
        let command: Words = serde_json::from_str(command).unwrap_or_else(|_| from_shell(command));
        (!command.is_empty()).then_some(Self { command, timeout: timeout.unwrap_or(DEFAULT_TIMEOUT) })
    }

    /// The value of `probe`, for an image that exposes `port`.
    pub(super) fn probe(&self, port: Option<u16>) -> String {
        let check = match self.path(port) {
            Some(path) => format!("kind = \"http\", path = {}", Value::from(path)),
            None => format!("kind = \"command\", command = {}", Value::from(self.command.clone())),
        };
        format!("{{ {check}, timeout = \"{}s\" }}", self.timeout.as_secs().clamp(1, MAX_TIMEOUT_SECS))
    }

    pub(super) fn note(&self, port: Option<u16>) -> &'static str {
        match self.path(port) {
            Some(_) => "the HEALTHCHECK became an HTTP probe, which needs status 200 and follows no redirect",
            None => {
                "the HEALTHCHECK runs every second in a container of its own: it must connect to $PORT, and sees no \
                 processes or temporary files of the service"
            }
        }
    }

    /// The path of a plain request to the service itself. An HTTP probe is cheaper than a command, and follows `PORT`.
    fn path(&self, exposed: Option<u16>) -> Option<String> {
        let line = self.command.join(" ").replace(['"', '\''], "");
        let mut words = line.trim_start_matches("sh -c exec ").split_whitespace();
        let is_client = matches!(words.next()?.rsplit('/').next(), Some("curl" | "wget"));
        if !is_client || words.clone().any(|word| REQUEST_OPTIONS.iter().any(|it| word.starts_with(it))) {
            return None;
        }
        words.find_map(|word| {
            let url = word.trim_start_matches("http://");
            let (authority, path) = url.split_once('/').unwrap_or((url, ""));
            let (host, port) = authority.split_once(':').unwrap_or((authority, "80"));
            let is_own = port.starts_with('$') || exposed.is_none_or(|exposed| port.parse() == Ok(exposed));
            let is_literal = path.chars().all(|letter| letter.is_ascii_graphic() && letter != '$');
            (LOCAL_HOSTS.contains(&host) && is_own && is_literal).then(|| format!("/{path}"))
        })
    }
}
