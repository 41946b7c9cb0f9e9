//! Parses a `[service.NAME]` table.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use model::ServiceName;
use ports::{Secret, secret::InvalidSecret, supervisor::Readiness};
use toml::Value;

use super::{is_policy, policy_key_hint};

use crate::{
    section::{Field, Section},
    values::{boolean, command, duration, kind, name, number, one_of, text},
};

mod balancer;
pub(super) mod channel;
pub(crate) mod programs;
pub(crate) mod signatures;

pub(crate) use balancer::{BalancerFragment, BalancerKind, CheckFragment, GroupFragment};
pub(crate) use channel::ChannelFragment;
pub(crate) use programs::{LimitsFragment, ProgramsFragment};

pub(crate) struct ServiceFragment {
    pub(crate) keys: BTreeSet<String>,
    pub(crate) port: Field<u16>,
    pub(crate) beside: Field<u16>,
    pub(crate) beside_fallback: Field<bool>,
    pub(crate) first_policy: Field<std::path::PathBuf>,
    pub(crate) instances: Field<u16>,
    pub(crate) instances_at_once: Field<u16>,
    pub(crate) address: Field<IpAddr>,
    pub(crate) readiness: Field<Readiness>,
    pub(crate) after: Field<Vec<ServiceName>>,
    pub(crate) after_limit: Field<Duration>,
    pub(crate) probe: Field<ProbeFragment>,
    pub(crate) balancer: Field<BalancerFragment>,
    pub(crate) channel: Field<ChannelFragment>,
    pub(crate) signatures: Field<signatures::SignaturesFragment>,
    pub(crate) programs: ProgramsFragment,
    pub(crate) readable_by: Field<Vec<ServiceName>>,
    pub(crate) sources: Field<Vec<String>>,
    pub(crate) environment: BTreeMap<String, String>,
    pub(crate) secrets: BTreeMap<String, Secret>,
    pub(crate) log_limit_bytes: Field<u64>,
}

pub(crate) struct ProbeFragment {
    pub(crate) kind: Field<ProbeKind>,
    pub(crate) path: Field<String>,
    pub(crate) status: Field<u16>,
    pub(crate) lenient: Field<bool>,
    pub(crate) visitor: Field<bool>,
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) service: Field<String>,
    pub(crate) command: Field<Vec<String>>,
    pub(crate) timeout: Field<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProbeKind {
    Http,
    Tcp,
    Grpc,
    Command,
}

/// The allowed number of instances per host. Each instance costs a keeper and a process.
pub(crate) const INSTANCES: std::ops::RangeInclusive<u16> = 1..=64;

pub(crate) const READINESS: [(&str, Readiness); 2] =
    [("up", Readiness::Up), ("notify", Readiness::Notify)];

/// The minimum fits the output tail that `status` shows. The maximum bounds disk usage.
const LOG_LIMIT_BYTES: std::ops::RangeInclusive<u64> = 64 * 1024..=16 * 1024 * 1024 * 1024;

pub(super) fn read(mut section: Section<'_>) -> ServiceFragment {
    let fragment = ServiceFragment {
        keys: section.keys("limits"),
        port: section.read("port", number(1..=u16::MAX)),
        beside: section.read("beside", number(1..=u16::MAX)),
        beside_fallback: section.read("beside_fallback", boolean),
        first_policy: section.read("first_policy", super::absolute_path),
        instances: section.read("instances", number(INSTANCES)),
        instances_at_once: section.read("instances_at_once", number(INSTANCES)),
        address: section.read("address", ip),
        readiness: section.read("ready", one_of(READINESS)),
        after: section.read("after", names),
        after_limit: section
            .read("after_limit", duration(Duration::ZERO..=Duration::from_secs(3600))),
        probe: section.optional_section("probe").map(probe),
        balancer: section.optional_section("balancer").map(balancer::read),
        channel: section.optional_section("channel").map(channel::read),
        signatures: section.optional_section("signatures").map(signatures::read),
        programs: programs::read(&mut section),
        readable_by: section.read("readable_by", names),
        sources: section.read("sources", crate::access::sources),
        environment: environment(&mut section),
        secrets: secrets(&mut section),
        log_limit_bytes: section.read("log_limit_bytes", number(LOG_LIMIT_BYTES)),
    };
    section.finish(|key| is_policy(key).then(policy_key_hint));
    fragment
}

/// Parses a list of distinct service names.
pub(crate) fn names(value: &Value) -> Result<Vec<ServiceName>, String> {
    let expected = "must be a list of services, such as [\"db-proxy\"]";
    let Value::Array(names) = value else { return Err(format!("{expected}, not {}", kind(value))) };
    let parse_name =
        |value: &Value| name::<ServiceName>(value).map_err(|problem| format!("{value}: {problem}"));
    let names: Vec<ServiceName> = names.iter().map(parse_name).collect::<Result<_, _>>()?;
    let mut seen = BTreeSet::new();
    match names.iter().find(|name| !seen.insert(*name)) {
        Some(duplicate) => Err(format!("lists {duplicate} twice")),
        None => Ok(names),
    }
}

fn ip(value: &Value) -> Result<IpAddr, String> {
    let ip: IpAddr = text(value)?
        .parse()
        .map_err(|_| "must be an IP address, such as \"127.0.0.1\"".to_owned())?;
    if ip.is_unspecified() {
        return Err("must be a specific address, not 0.0.0.0 or ::".into());
    }
    Ok(ip)
}

fn environment(section: &mut Section<'_>) -> BTreeMap<String, String> {
    variables(section, "environment", |value| {
        if value.contains('\0') {
            Err("must not contain a NUL byte".to_owned())
        } else {
            Ok(value.to_owned())
        }
    })
}

fn secrets(section: &mut Section<'_>) -> BTreeMap<String, Secret> {
    variables(section, "secrets", |value| {
        value.parse().map_err(|problem: InvalidSecret| problem.to_string())
    })
}

/// Parses a table of environment variables, using `read` for the values.
fn variables<T>(
    section: &mut Section<'_>,
    key: &'static str,
    read: impl Fn(&str) -> Result<T, String>,
) -> BTreeMap<String, T> {
    let sink = section.sink();
    let mut variables = BTreeMap::new();
    for (name, value, location) in section.texts(key) {
        let is_valid = name.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_')
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        if !is_valid {
            sink.at(
                &location,
                "a variable name may contain only letters, digits and `_`, and must not start with a digit",
            );
        } else if ["PORT", "NOTIFY_SOCKET"].contains(&name.as_str())
            || name.starts_with("DEPLOYINATOR_")
        {
            sink.at(&location, "is set by Deployinator itself");
        } else {
            match read(&value) {
                Ok(value) => drop(variables.insert(name, value)),
                Err(problem) => sink.at(&location, problem),
            }
        }
    }
    variables
}

pub(crate) fn probe(mut section: Section<'_>) -> ProbeFragment {
    let kinds = [
        ("http", ProbeKind::Http),
        ("tcp", ProbeKind::Tcp),
        ("grpc", ProbeKind::Grpc),
        ("command", ProbeKind::Command),
    ];
    let kind = section.read("kind", one_of(kinds));
    let timeout =
        section.read("timeout", duration(Duration::from_millis(10)..=Duration::from_secs(60)));
    let mut fragment = ProbeFragment {
        kind,
        path: section.read("path", path),
        status: section.read("status", number(200..=599)),
        lenient: section.read("lenient", boolean),
        visitor: section.read("visitor", boolean),
        headers: headers(&mut section),
        service: section.read("service", health_service),
        command: section.read("command", command),
        timeout,
    };
    if let (Some((true, location)), Some(_)) =
        (fragment.lenient.present(), fragment.status.present())
    {
        section.sink().at(location, "accepts any status; remove either lenient or status");
    }
    if let Some((kind, _)) = fragment.kind.present() {
        let kind = *kind;
        reject_other_kinds_keys(kind, &mut fragment, &section);
    }
    section.finish(|_| None);
    fragment
}

/// Reports the keys that do not apply to this kind of probe.
fn reject_other_kinds_keys(kind: ProbeKind, fragment: &mut ProbeFragment, section: &Section<'_>) {
    let sink = section.sink();
    let keys_by_kind = [
        (ProbeKind::Http, "http", fragment.path.present().map(|(_, location)| location)),
        (ProbeKind::Http, "http", fragment.status.present().map(|(_, location)| location)),
        (ProbeKind::Http, "http", fragment.lenient.present().map(|(_, location)| location)),
        (ProbeKind::Http, "http", fragment.visitor.present().map(|(_, location)| location)),
        (ProbeKind::Grpc, "grpc", fragment.service.present().map(|(_, location)| location)),
        (ProbeKind::Command, "command", fragment.command.present().map(|(_, location)| location)),
    ];
    for (required_kind, kind_name, location) in keys_by_kind {
        if let Some(location) = location.filter(|_| required_kind != kind) {
            sink.at(location, format!("applies only to kind = {kind_name:?}"));
        }
    }
    if kind != ProbeKind::Http
        && let Some(header) = std::mem::take(&mut fragment.headers).into_keys().next()
    {
        sink.at(
            section.location(),
            format!("headers, such as {header:?}, apply only to kind = \"http\""),
        );
    }
}

/// Parses the service name for a gRPC health check, such as `shop.v1.Cart`.
fn health_service(value: &Value) -> Result<String, String> {
    let name = text(value)?;
    if name.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok(name);
    }
    Err("must be ASCII without spaces".into())
}

fn path(value: &Value) -> Result<String, String> {
    let path = text(value)?;
    if path.starts_with('/') && path.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#') {
        return Ok(path);
    }
    Err("must start with `/`, and be ASCII without spaces or `#`".into())
}

fn headers(section: &mut Section<'_>) -> BTreeMap<String, String> {
    let sink = section.sink();
    let mut headers = BTreeMap::<String, String>::new();
    for (name, value, location) in section.texts("headers") {
        let is_token = name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte));
        let framing = ["connection", "content-length", "transfer-encoding"];
        if name.is_empty() || !is_token {
            sink.at(&location, "is not a valid header name");
        } else if framing.iter().any(|taken| name.eq_ignore_ascii_case(taken)) {
            sink.at(&location, "is set by the probe itself");
        } else if headers.keys().any(|known| known.eq_ignore_ascii_case(&name)) {
            sink.at(&location, "is a duplicate: header names are case-insensitive");
        } else if !value.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ') {
            sink.at(&location, "must contain only printable ASCII");
        } else {
            headers.insert(name, value);
        }
    }
    headers
}
