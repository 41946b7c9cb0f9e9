//! Turns a Dockerfile's `HEALTHCHECK` into a probe.

use std::time::Duration;

use model::Policy;

use super::{
    command::{Argv, from_shell},
    probe::{HttpProbe, Probe},
};

/// Docker's default.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
const PROCESS_TOOLS: [&str; 6] = ["pgrep", "pidof", "ps", "kill", "supervisorctl", "s6-svstat"];
const LOCAL_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "0.0.0.0"];
/// Options of curl and wget that customise the request. A check that uses one cannot become a plain
/// HTTP probe.
const REQUEST_OPTIONS: [&str; 8] =
    ["-H", "--header", "-u", "--user", "-X", "--request", "-d", "--data"];

#[derive(Debug, Clone)]
pub(super) struct HealthCheck {
    command: Argv,
    timeout: Duration,
    start_period: Option<Duration>,
}

impl HealthCheck {
    /// Parses the whole instruction. Returns `None` for `HEALTHCHECK NONE`.
    pub(super) fn parse(line: &str) -> Option<Self> {
        let (options, command) =
            line.split_at(line.to_ascii_uppercase().find("CMD")? + "CMD".len());
        let duration = |name: &str| {
            let value = options.split_whitespace().find_map(|option| option.strip_prefix(name))?;
            humantime::parse_duration(value).ok().filter(|it| !it.is_zero())
        };
        let timeout = duration("--timeout=").unwrap_or(DEFAULT_TIMEOUT);
        let command = command.trim().trim_end_matches("|| exit 1").trim_end();
        let command: Argv = serde_json::from_str(command).unwrap_or_else(|_| from_shell(command));
        (!command.is_empty()).then_some(Self {
            command,
            timeout,
            start_period: duration("--start-period="),
        })
    }

    /// The probe for an image that exposes `port`. `None` if the check inspects
    /// processes: a probe runs in a separate container, and cannot see them.
    pub(super) fn probe(&self, port: Option<u16>) -> Option<Probe> {
        let mut words = self.command.iter().flat_map(|word| word.split([' ', '/']));
        match self.path(port).and_then(|path| HttpProbe::checked(&path, Some(self.timeout))) {
            Some(probe) => Some(Probe::Http(probe)),
            None if words.any(|word| PROCESS_TOOLS.contains(&word)) => None,
            None => {
                Some(Probe::Command { command: self.command_on_port(port), timeout: self.timeout })
            }
        }
    }

    /// Replaces the exposed port with `$PORT` in the local URLs of a shell command.
    fn command_on_port(&self, exposed: Option<u16>) -> Argv {
        let mut command = self.command.clone();
        if let [_, option, script] = &mut command[..]
            && option == "-c"
            && !script.contains('\'')
        {
            for host in LOCAL_HOSTS {
                for end in ['/', ' '] {
                    let fixed = format!("{host}:{}{end}", exposed.unwrap_or(80));
                    *script = script.replace(&fixed, &format!("{host}:$PORT{end}"));
                }
            }
        }
        command
    }

    pub(super) fn note(&self, port: Option<u16>) -> &'static str {
        match self.probe(port) {
            Some(Probe::Http(_)) => {
                "the HEALTHCHECK became an HTTP probe, which needs status 200 and follows no redirect"
            }
            Some(_) => {
                "the HEALTHCHECK runs every second in a container of its own: it must connect to $PORT, and sees no \
                 processes or temporary files of the service"
            }
            None => "the HEALTHCHECK is left out, because a probe sees no processes of the service",
        }
    }

    /// The start period, if it is longer than a new process gets by default.
    pub(super) fn slow_start(&self) -> Option<Duration> {
        self.start_period.filter(|period| *period > Policy::default().deadlines.healthy)
    }

    /// The URL path, if the check is a plain curl or wget request to the service itself. Such a
    /// check becomes an HTTP probe, which is cheaper than a command and always uses the
    /// assigned `PORT`.
    pub(super) fn path(&self, exposed: Option<u16>) -> Option<String> {
        let line = self.command.join(" ").replace(['"', '\''], "");
        let mut words = line.trim_start_matches("sh -c exec ").split_whitespace();
        let is_client = matches!(words.next()?.rsplit('/').next(), Some("curl" | "wget"));
        if !is_client
            || words.clone().any(|word| REQUEST_OPTIONS.iter().any(|it| word.starts_with(it)))
        {
            return None;
        }
        words.find_map(|word| {
            let url = word.trim_start_matches("http://");
            let (authority, path) = url.split_once('/').unwrap_or((url, ""));
            let (host, port) = authority.split_once(':').unwrap_or((authority, "80"));
            let is_service_port =
                port.starts_with('$') || exposed.is_none_or(|exposed| port.parse() == Ok(exposed));
            let is_literal = path.chars().all(|letter| letter.is_ascii_graphic() && letter != '$');
            (LOCAL_HOSTS.contains(&host) && is_service_port && is_literal)
                .then(|| format!("/{path}"))
        })
    }
}
