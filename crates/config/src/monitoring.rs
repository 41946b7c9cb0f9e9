//! The tables `[metrics]` and `[notify.NAME]`.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::PathBuf,
    time::Duration,
};

use model::ServiceName;
use toml::Value;

use crate::{
    Agent, Balancer, DEFAULTS, Service,
    fragment::absolute_path,
    problem::Sink,
    section::{Field, Section},
    values::{self, address, duration, label, one_of},
};

/// The Prometheus endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Metrics {
    /// The address that serves `/metrics` over plain HTTP.
    pub listen: SocketAddr,
}

/// A receiver of notifications. Holds only the paths of its URL and secret, so that settings are
/// safe to print.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notify {
    /// The file that contains the URL.
    pub url_file: PathBuf,
    pub format: NotifyFormat,
    /// The events to send. Never empty.
    pub events: BTreeSet<NotifyEvent>,
    /// How long a hold or an outage must last before it is reported.
    pub after: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NotifyFormat {
    /// A message for Slack's incoming webhooks.
    Slack,
    /// Signed JSON.
    Webhook {
        /// The file that contains the signing secret.
        secret_file: PathBuf,
    },
}

/// A reason for a notification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NotifyEvent {
    /// A hold needs a person.
    NeedsPerson,
    /// A rollout has ended.
    Ended,
    /// A service has no host in service.
    ServiceDown,
}

impl NotifyEvent {
    /// All events, which is the default.
    pub const ALL: [Self; 3] = [Self::NeedsPerson, Self::Ended, Self::ServiceDown];

    /// The event's name in the `events` key.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::NeedsPerson => "needs_person",
            Self::Ended => "ended",
            Self::ServiceDown => "service_down",
        }
    }
}

pub(crate) fn read_metrics(mut section: Section<'_>) -> Field<SocketAddr> {
    let listen = section.read("listen", address);
    section.finish(|key| {
        matches!(key, "port" | "address" | "enabled")
            .then(|| "unknown key; to serve metrics, set listen = \"IP:PORT\"".into())
    });
    listen
}

/// Rejects an address that the agent, a service or a check responder already uses.
pub(crate) fn resolve_metrics(
    listen: Field<SocketAddr>,
    agent: Option<&Agent>,
    services: Option<&BTreeMap<ServiceName, Service>>,
    sink: &Sink,
) -> Option<Option<Metrics>> {
    if let Some((listen, location)) = listen.present() {
        let port = listen.port();
        let overlaps = |other: SocketAddr| {
            other.port() == port
                && (other.ip() == listen.ip()
                    || other.ip().is_unspecified()
                    || listen.ip().is_unspecified())
        };
        if agent.is_some_and(|agent| overlaps(agent.listen)) {
            sink.at(
                location,
                format!("{port} is already used by agent.listen; choose another port"),
            );
        }
        for (name, _) in
            services.into_iter().flatten().filter(|(_, service)| uses_port(service, port))
        {
            sink.at(
                location,
                format!("{port} is already used by service.{name}; choose another port"),
            );
        }
    }
    listen.map(|listen| Metrics { listen }).optional()
}

/// Whether the service uses `port`. Ignores the IP address, because the program may bind to all
/// addresses.
fn uses_port(service: &Service, port: u16) -> bool {
    let mut sides =
        [service.address.port()].into_iter().chain(service.beside).filter(|first| *first != 0);
    sides.any(|first| port.checked_sub(first).is_some_and(|instance| instance < service.instances))
        || matches!(&service.balancer, Some(Balancer::Check(check)) if check.listen.port() == port)
}

pub(crate) struct NotifyFragment {
    url_file: Field<PathBuf>,
    is_webhook: Field<bool>,
    secret_file: Field<PathBuf>,
    events: Field<BTreeSet<NotifyEvent>>,
    after: Field<Duration>,
}

pub(crate) fn read_notify((name, mut section): (String, Section<'_>)) -> (String, NotifyFragment) {
    if let Err(problem) = label(&Value::String(name.clone())) {
        section.sink().at(section.location(), format!("the receiver's name {problem}"));
    }
    let fragment = NotifyFragment {
        url_file: section.read("url_file", file_with("URL")),
        is_webhook: section.read("format", one_of([("slack", false), ("webhook", true)])),
        secret_file: section.read("secret_file", file_with("secret")),
        events: section.read("events", events),
        after: section.read("after", duration(Duration::ZERO..=Duration::from_secs(24 * 3600))),
    };
    section.finish(|key| {
        matches!(key, "url" | "secret").then(|| {
            format!(
                "must not be in the configuration; write it to a private file, and set {key}_file to its path"
            )
        })
    });
    (name, fragment)
}

/// Parses the path of a file with a secret. The error does not quote the value, which may be the
/// secret itself.
fn file_with(content: &'static str) -> impl FnOnce(&Value) -> Result<PathBuf, String> {
    move |value| {
        absolute_path(value)
            .map_err(|problem| format!("{problem}; it names the file that contains the {content}"))
    }
}

fn events(value: &Value) -> Result<BTreeSet<NotifyEvent>, String> {
    let names = values::texts(value)?;
    if names.is_empty() {
        return Err("must list at least one event; omit it to send all".into());
    }
    let event = |name: &String| {
        one_of(NotifyEvent::ALL.map(|event| (event.label(), event)))(&Value::String(name.clone()))
            .map_err(|problem| format!("{name:?} is not an event; each {problem}"))
    };
    names.iter().map(event).collect()
}

pub(crate) fn resolve_notify(
    fragments: Vec<(String, NotifyFragment)>,
    sink: &Sink,
) -> Option<BTreeMap<String, Notify>> {
    // Collected first, so that one receiver's problem does not hide the next one's.
    let all: Vec<_> =
        fragments.into_iter().map(|(name, it)| Some((name, receiver(it, sink)?))).collect();
    all.into_iter().collect()
}

fn receiver(fragment: NotifyFragment, sink: &Sink) -> Option<Notify> {
    let url_file = fragment.url_file.required(sink);
    let format = match (fragment.is_webhook, fragment.secret_file) {
        (Field::Present(false, _), Field::Absent(_)) => Ok(NotifyFormat::Slack),
        (Field::Present(true, _), Field::Present(secret_file, _)) => {
            Ok(NotifyFormat::Webhook { secret_file })
        }
        (Field::Present(true, _), Field::Absent(location)) => {
            Err((location, "is required with format = \"webhook\", which signs each message"))
        }
        (Field::Present(false, _), Field::Present(_, location)) => {
            Err((location, "is only for format = \"webhook\"; Slack messages are not signed"))
        }
        (Field::Absent(location), _) => Err((location, "is required: \"slack\" or \"webhook\"")),
        (Field::Invalid, _) | (_, Field::Invalid) => return None,
    };
    let format = format.map_err(|(location, problem)| sink.at(&location, problem)).ok()?;
    Some(Notify {
        url_file: url_file?,
        format,
        events: fragment.events.or(NotifyEvent::ALL.into())?,
        after: fragment.after.or(DEFAULTS.notify_after)?,
    })
}
