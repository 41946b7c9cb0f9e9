//! Parses and validates each key on its own. The `resolve` module then checks keys against each
//! other.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use model::{ClusterId, HostId, ServiceName};
use toml::Value;

use crate::{
    Access, Alarms, HeaderFile, People, access, alarms, log_filter, monitoring, people,
    policy::POLICY_KEYS,
    problem::Location,
    section::{Field, Section},
    settings::{LogFormat, Tls},
    values::{self, address, boolean, duration, label, name, number, one_of, text},
};

pub(crate) mod inventory;
pub(crate) mod service;
pub(crate) mod system;

use inventory::InventoryFragment;
use service::ServiceFragment;

pub(crate) struct Fragment {
    pub(crate) agent: AgentFragment,
    pub(crate) cluster: ClusterFragment,
    pub(crate) transport: TransportFragment,
    pub(crate) inventory: InventoryFragment,
    pub(crate) store: StoreFragment,
    pub(crate) timers: TimersFragment,
    pub(crate) people: Option<People>,
    pub(crate) access: Option<Access>,
    pub(crate) headers: Option<Vec<HeaderFile>>,
    pub(crate) services: Vec<(ServiceName, ServiceFragment)>,
    pub(crate) system: Field<system::SystemFragment>,
    pub(crate) alarms: Option<Alarms>,
    pub(crate) metrics: Field<SocketAddr>,
    pub(crate) notify: Vec<(String, monitoring::NotifyFragment)>,
}

pub(crate) struct AgentFragment {
    pub(crate) host: Field<HostId>,
    pub(crate) state_dir: Field<PathBuf>,
    pub(crate) listen: Field<SocketAddr>,
    pub(crate) advertise: Field<SocketAddr>,
    pub(crate) zone: Field<String>,
    pub(crate) log: Field<String>,
    pub(crate) log_format: Field<LogFormat>,
}

impl AgentFragment {
    /// The absent keys that instance metadata can supply.
    pub(crate) fn missing_instance_keys(&self) -> Vec<&'static str> {
        let keys = [
            ("agent.host", matches!(self.host, Field::Absent(_))),
            ("agent.advertise", matches!(self.advertise, Field::Absent(_))),
            ("agent.zone", matches!(self.zone, Field::Absent(_))),
        ];
        keys.into_iter().filter_map(|(key, absent)| absent.then_some(key)).collect()
    }
}

pub(crate) struct TransportFragment {
    pub(crate) tls: Field<Tls>,
    pub(crate) ca: Field<PathBuf>,
    pub(crate) insecure: Field<bool>,
}

pub(crate) struct ClusterFragment {
    pub(crate) name: Field<ClusterId>,
    pub(crate) bootstrap_expect: Field<usize>,
    pub(crate) relay_above: Field<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoreKind {
    Directory,
    Nix,
}

pub(crate) struct StoreFragment {
    pub(crate) kind: Field<StoreKind>,
    pub(crate) keep_releases: Field<usize>,
    pub(crate) substituters: Field<Vec<String>>,
    pub(crate) trusted_public_keys: Field<Vec<String>>,
    pub(crate) nix_bin: Field<PathBuf>,
    pub(crate) store_dir: Field<PathBuf>,
}

pub(crate) struct TimersFragment {
    pub(crate) heartbeat: Field<Duration>,
    pub(crate) election_min: Field<Duration>,
    pub(crate) election_max: Field<Duration>,
    pub(crate) sighting: Field<Duration>,
    pub(crate) silent_after: Field<Duration>,
}

/// The largest supported cluster size.
const HOSTS_LIMIT: usize = 10_000;

/// Reads all known keys, and reports unknown ones.
pub(crate) fn read(mut root: Section<'_>) -> Fragment {
    let agent = agent(root.section("agent"));
    let cluster = cluster(root.section("cluster"));
    let transport = transport(root.section("transport"));
    let is_insecure = transport.insecure.present().is_some_and(|(insecure, _)| *insecure);
    let inventory = inventory::read(root.section("inventory"));
    let mut store_section = root.section("store");
    let headers = access::header_files(&mut store_section, !is_insecure);
    let fragment = Fragment {
        agent,
        cluster,
        inventory,
        store: store(store_section),
        headers,
        access: access::read(
            root.section("access"),
            is_insecure && transport.tls.present().is_none(),
        ),
        transport,
        timers: timers(root.section("timers")),
        people: people::read(root.named_sections("people")),
        system: root.optional_section("system").map(system::read),
        services: root.named_sections("service").into_iter().filter_map(service).collect(),
        metrics: monitoring::read_metrics(root.section("metrics")),
        notify: root.named_sections("notify").into_iter().map(monitoring::read_notify).collect(),
        alarms: alarms::read(root.section("alarms"), !is_insecure),
    };
    root.finish(|key| (key == "policy" || is_policy(key)).then(policy_key_hint));
    fragment
}

fn agent(mut section: Section<'_>) -> AgentFragment {
    let fragment = AgentFragment {
        host: section.read("host", name),
        state_dir: section.read("state_dir", absolute_path),
        listen: section.read("listen", address),
        advertise: section.read("advertise", address),
        zone: section.read("zone", label),
        log: section.read("log", log_filter::filter),
        log_format: section
            .read("log_format", one_of([("text", LogFormat::Text), ("json", LogFormat::Json)])),
    };
    section.finish(|_| None);
    fragment
}

pub(crate) fn absolute_path(value: &Value) -> Result<PathBuf, String> {
    let path = PathBuf::from(crate::values::expand_home(&text(value)?)?);
    if path.is_absolute() { Ok(path) } else { Err("must be an absolute path".into()) }
}

fn cluster(mut section: Section<'_>) -> ClusterFragment {
    let fragment = ClusterFragment {
        name: section.read("name", name),
        bootstrap_expect: section.read("bootstrap_expect", number(1..=HOSTS_LIMIT)),
        relay_above: section.read("relay_above", number(1..=HOSTS_LIMIT)),
    };
    section.finish(|_| None);
    fragment
}

fn transport(mut section: Section<'_>) -> TransportFragment {
    let fragment = TransportFragment {
        tls: section.read("tls", tls),
        ca: section.read("ca", absolute_path),
        insecure: section.read("insecure", boolean),
    };
    section.finish(|_| None);
    fragment
}

fn tls(value: &Value) -> Result<Tls, String> {
    let methods = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let (aws, folders): (Vec<_>, Vec<_>) =
        methods.iter().partition(|method| method.as_str() == Some("aws"));
    if methods.is_empty() || aws.len().max(folders.len()) > 1 {
        return Err("must be a folder, \"aws\", or a list of both".into());
    }
    let folder = folders.first().map(|folder| absolute_path(folder)).transpose();
    Ok(Tls {
        folder: folder.map_err(|why| format!("{why}, or \"aws\""))?,
        aws: !aws.is_empty(),
        ca: None,
    })
}

fn store(mut section: Section<'_>) -> StoreFragment {
    let fragment = StoreFragment {
        kind: section
            .read("kind", one_of([("directory", StoreKind::Directory), ("nix", StoreKind::Nix)])),
        keep_releases: section.read("keep_releases", number(2..=1000)),
        substituters: section.read("substituters", caches),
        trusted_public_keys: section.read("trusted_public_keys", public_keys),
        nix_bin: section.read("nix_bin", absolute_path),
        store_dir: section.read("store_dir", absolute_path),
    };
    section.finish(|_| None);
    fragment
}

/// Parses the URLs of Nix binary caches.
fn caches(value: &Value) -> Result<Vec<String>, String> {
    let caches = values::texts(value)?;
    match caches.iter().find(|cache| cache.contains(char::is_whitespace)) {
        Some(cache) => Err(format!("{cache:?} is not a URL; list each cache as a separate string")),
        None => Ok(caches),
    }
}

/// Parses public keys in the format of `nix-store --generate-binary-cache-key`.
fn public_keys(value: &Value) -> Result<Vec<String>, String> {
    let keys = values::texts(value)?;
    if keys.is_empty() {
        return Err("must list at least one key; omit it to use the keys in nix.conf".into());
    }
    match keys.iter().find(|key| !is_public_key(key)) {
        Some(key) => Err(format!(
            "{key:?} is not a public key; expected a name, a colon and 44 base64 characters"
        )),
        None => Ok(keys),
    }
}

/// Whether `key` is a name, a colon and 32 base64-encoded bytes.
fn is_public_key(key: &str) -> bool {
    let Some((name, bytes)) = key.split_once(':') else { return false };
    let has_name = !name.is_empty() && !name.contains(char::is_whitespace);
    let is_base64 = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'+' || byte == b'/';
    has_name
        && bytes.len() == 44
        && bytes.strip_suffix('=').is_some_and(|bytes| bytes.bytes().all(is_base64))
}

fn timers(mut section: Section<'_>) -> TimersFragment {
    const MIN: Duration = Duration::from_millis(10);
    const MAX: Duration = Duration::from_secs(600);
    let fragment = TimersFragment {
        heartbeat: section.read("heartbeat", duration(MIN..=MAX)),
        election_min: section.read("election_min", duration(MIN..=MAX)),
        election_max: section.read("election_max", duration(MIN..=MAX)),
        sighting: section.read("sighting", duration(MIN..=MAX)),
        silent_after: section.read("silent_after", duration(MIN..=MAX)),
    };
    section.finish(|_| None);
    fragment
}

fn service((key, section): (String, Section<'_>)) -> Option<(ServiceName, ServiceFragment)> {
    let location: Location = section.location().clone();
    let sink = section.sink();
    let fragment = service::read(section);
    match values::name(&Value::String(key)) {
        Ok(name) if ServiceName::is_system(&name) => {
            sink.at(&location, "is reserved; use the table [system]");
            None
        }
        Ok(name) => Some((name, fragment)),
        Err(text) => {
            sink.at(&location, format!("the service's name {text}"));
            None
        }
    }
}

/// Whether the key belongs to a policy file.
pub(crate) fn is_policy(key: &str) -> bool {
    POLICY_KEYS.contains(&key)
}

pub(crate) fn policy_key_hint() -> String {
    "is a policy key; move it to a policy file, and pass that with --policy when you push".into()
}
