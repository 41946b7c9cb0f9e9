//! The messages between agent and responder: one JSON line in each direction.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use ipnet::IpNet;
use ports::ProbeSpec;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::UnixStream,
};

/// How long a reported outage is valid. It expires so that a busy host returns to its balancer if
/// the agent stops.
pub const OUTAGE_TTL: Duration = Duration::from_secs(2);

/// The responder's configuration. Every request carries it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The address on which checks are answered.
    pub listen: SocketAddr,
    /// The service's address.
    pub service_ip: IpAddr,
    /// The ports of all configured instances, including the second ports used by `beside`.
    pub ports: BTreeSet<u16>,
    /// The ports to admit if no admissions are stored, because the service predates its responder
    /// or the file was lost.
    pub serving: BTreeSet<u16>,
    /// The service's probe.
    pub probe: Option<ProbeSpec>,
    /// The balancer's health check interval.
    pub interval: Duration,
    /// The number of failed checks after which the balancer stops sending requests.
    pub fall: u32,
    /// The number of passed checks after which the balancer starts sending requests.
    pub rise: u32,
    /// The networks whose checks are counted, as address and prefix length. If empty, only checks
    /// from this host count.
    pub from: Vec<(IpAddr, u8)>,
}

impl Settings {
    /// Whether to count checks from `source` that arrive at the local address `local`.
    pub(super) fn is_listed(&self, source: IpAddr, local: IpAddr) -> bool {
        if self.from.is_empty() {
            source.is_loopback() || source == local
        } else {
            self.from.iter().any(|(ip, prefix)| {
                IpNet::new(*ip, *prefix).is_ok_and(|network| network.contains(&source))
            })
        }
    }

    /// The time without a check after which a balancer with this interval counts as gone.
    pub(super) fn silence_limit(&self, interval: Duration) -> Duration {
        // Even with very frequent checks, a short stall must not count as gone: the balancer sends
        // requests afterwards.
        const MINIMUM: Duration = Duration::from_secs(8);
        (interval * (self.fall + 1).max(4)).max(MINIMUM)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) settings: Settings,
    pub(super) action: Action,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Action {
    /// Only returns the report.
    Report,
    /// Admits the target at this port.
    Admit(u16),
    /// Starts failing the target's checks.
    Drain(u16),
    /// Removes a drained target.
    Forget(u16),
    /// Records the result of a probe that only the agent can run.
    Probed {
        port: u16,
        failure: Option<String>,
    },
    /// Records that such a probe has timed out.
    TimedOut(u16),
    /// The fleet counts this host as out. Valid for [`OUTAGE_TTL`].
    Outage {
        others_serve: bool,
    },
    /// Execs this program, passing on the socket and the counts.
    Replace(PathBuf),
    Exit,
}

pub(super) type Reply = Result<Report, Failure>;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Failure {
    pub(super) permanent: bool,
    pub(super) text: String,
}

/// The responder's state after a request.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) pid: u32,
    /// The address that the responder is actually bound to.
    pub(super) listen: SocketAddr,
    /// The responder started too recently to have counted a balancer's checks.
    pub(super) is_new: bool,
    /// The targets that are admitted or draining, by port.
    pub(super) targets: BTreeMap<u16, TargetState>,
    pub(super) coverage: Coverage,
    #[serde(default)]
    pub(super) rejections: Vec<Rejection>,
    #[serde(default)]
    pub(super) silences: Vec<SilentSource>,
}

/// An entry of [`Settings::from`] that sends no checks.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct SilentSource {
    pub(super) source: String,
    /// Whether it has ever checked this responder regularly.
    pub(super) has_checked: bool,
}

/// A recent connection that carried no valid HTTP/1 request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Rejection {
    pub(super) source: IpAddr,
    /// Whether the source address is in one of the configured `from` networks.
    pub(super) listed: bool,
    /// A phrase to append to the address. It is text, so that an older agent can show a newer
    /// responder's causes.
    pub(super) cause: String,
}

/// The state of a target, as inferred from the checks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum TargetState {
    /// No balancer checks the target.
    Unchecked {
        admitted: bool,
    },
    /// Admitted; some balancer has not seen enough passed checks.
    Rising,
    InService,
    /// Admitted, but it fails its checks for this reason.
    Unhealthy(String),
    /// Draining; some balancer has not seen enough failed checks, and still sends requests.
    Falling,
    /// Draining; no balancer has sent requests for this long.
    Refused(Duration),
}

impl TargetState {
    /// Whether the target is admitted, but has not been checked often enough.
    pub(super) fn awaits_checks(&self) -> bool {
        matches!(self, Self::Unchecked { admitted: true } | Self::Rising)
    }
}

/// The clients that check regularly.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Coverage {
    /// The target ports that balancers specify in their checks.
    pub(super) ports: BTreeSet<u16>,
    /// Balancers whose checks do not specify a target.
    pub(super) unnamed: BTreeSet<IpAddr>,
    /// Balancers that check less often than configured, with their interval.
    pub(super) slow: BTreeMap<IpAddr, Duration>,
    /// Clients outside the configured `from` networks.
    pub(super) unlisted: BTreeSet<IpAddr>,
}

pub(super) async fn send(stream: &mut UnixStream, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    stream.write_all(&line).await
}

pub(super) async fn receive<T: DeserializeOwned>(stream: &mut UnixStream) -> io::Result<T> {
    let mut line = Vec::new();
    BufReader::new(stream).read_until(b'\n', &mut line).await?;
    if !line.ends_with(b"\n") {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the connection was closed"));
    }
    Ok(serde_json::from_slice(&line)?)
}
