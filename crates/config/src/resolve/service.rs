//! Validates the `[service.NAME]` tables.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

use model::ServiceName;
use ports::{
    ProbeSpec,
    supervisor::{KillMode, Limits},
};

use super::order;
use crate::{
    fragment::service::{
        LimitsFragment, ProbeFragment, ProbeKind, ProgramsFragment, ServiceFragment,
        signatures::SignaturesFragment,
    },
    problem::{Location, Sink},
    section::Field,
    settings::{Agent, Balancer, DEFAULTS, Programs, Service, Signatures},
};

mod balancer;
pub(super) mod channel;

pub(super) fn services(
    fragments: Vec<(ServiceName, ServiceFragment)>,
    agent: Option<&Agent>,
    is_plaintext_refused: bool,
    sink: &Sink,
) -> Option<BTreeMap<ServiceName, Service>> {
    check_ports(&fragments, agent, sink);
    order::check(&fragments, sink);
    let resolved: Vec<_> = fragments
        .into_iter()
        .map(|(name, fragment)| {
            let service = service(&name, fragment, agent, is_plaintext_refused, sink);
            Some((name, service?))
        })
        .collect();
    resolved.into_iter().collect()
}

/// Reports port conflicts between instances, check responders and the agent.
fn check_ports(fragments: &[(ServiceName, ServiceFragment)], agent: Option<&Agent>, sink: &Sink) {
    let mut taken: BTreeMap<u16, &Location> = BTreeMap::new();
    let ranges = fragments.iter().flat_map(|(_, fragment)| {
        let sides = [&fragment.port, &fragment.beside]
            .map(|first| (fragment, first, fragment.instances.present()));
        let responder =
            fragment.balancer.present().map(|(balancer, _)| (fragment, &balancer.check.port, None));
        sides.into_iter().chain(responder)
    });
    for (fragment, first, instances) in ranges {
        let Some((port, location)) = first.present() else { continue };
        let (count, instances_location) =
            instances.map_or((1, location), |(count, location)| (*count, location));
        let Some(last) = port.checked_add(count - 1) else {
            let last = u32::from(*port) + u32::from(count) - 1;
            sink.at(
                instances_location,
                format!(
                    "the last of {count} instances would need port {last}, but the maximum is 65535"
                ),
            );
            continue;
        };
        let ports = *port..=last;
        let first_taken = ports.clone().find_map(|port| Some((port, *taken.get(&port)?)));
        if let Some((conflict, used_by)) = first_taken {
            report_port_conflict(
                conflict,
                &used_by.key,
                (*port, location),
                instances_location,
                sink,
            );
        } else {
            taken.extend(ports.clone().map(|port| (port, location)));
        }
        let Some(agent) = agent.filter(|agent| ports.contains(&agent.listen.port())) else {
            continue;
        };
        let ip = fragment.address.present().map_or(default_ip(agent), |(ip, _)| *ip);
        if agent.listen.ip().is_unspecified() || agent.listen.ip() == ip {
            report_port_conflict(
                agent.listen.port(),
                "agent.listen",
                (*port, location),
                instances_location,
                sink,
            );
        }
    }
}

/// Reports that port `conflict` is taken. The problem is attributed to the port's key if it affects
/// the first instance, and otherwise to the `instances` key.
fn report_port_conflict(
    conflict: u16,
    used_by: &str,
    (port, location): (u16, &Location),
    instances_location: &Location,
    sink: &Sink,
) {
    if conflict == port {
        sink.at(location, format!("{port} is already used by {used_by}"));
    } else {
        let number = conflict - port;
        sink.at(
            instances_location,
            format!("instance {number} would listen on port {conflict}, which is already used by {used_by}"),
        );
    }
}

/// Reports a plaintext endpoint, such as a channel or a balancer, that is not on loopback.
fn check_plaintext(ip: IpAddr, location: &Location, sink: &Sink) {
    if !ip.is_loopback() {
        sink.at(
            location,
            "must be a loopback address: plaintext traffic could be read or modified in transit; on a trusted network, \
             set transport.insecure = true",
        );
    }
}

/// A service's address defaults to that of its agent.
fn default_ip(agent: &Agent) -> IpAddr {
    if agent.listen.ip().is_unspecified() { agent.advertise.ip() } else { agent.listen.ip() }
}

fn service(
    name: &ServiceName,
    fragment: ServiceFragment,
    agent: Option<&Agent>,
    is_plaintext_refused: bool,
    sink: &Sink,
) -> Option<Service> {
    // Without a port the service is a worker, or its release sets one.
    let port = fragment.port.or(0);
    let ip = fragment.address.optional().and_then(|ip| ip.or(agent.map(default_ip)));
    let readiness = fragment.readiness.or(DEFAULTS.readiness);
    let probe = optional(fragment.probe, |probe| self::probe(probe, sink));
    if let (Some((true, location)), Some(Some(ProbeSpec::Tcp { .. }))) =
        (fragment.programs.holds_socket.present(), &probe)
    {
        sink.at(
            location,
            "a \"tcp\" probe always passes with socket activation; use another probe.kind",
        );
    }
    let instances = fragment.instances.or(DEFAULTS.instances);
    let ports = port.zip(instances);
    let balancer = optional(fragment.balancer, |fragment| {
        balancer::balancer(name, fragment, (ip, ports), is_plaintext_refused, sink)
    });
    let channel = optional(fragment.channel, |fragment| {
        channel::channel(fragment, is_plaintext_refused, sink)
    });
    let signatures = optional(fragment.signatures, |fragment| signatures(fragment, sink));
    let after = fragment.after.or(Vec::new());
    let after_limit = fragment.after_limit.or(DEFAULTS.after_limit);
    let log_limit_bytes = fragment.log_limit_bytes.or(DEFAULTS.log_limit_bytes);
    let programs = programs(fragment.programs, sink);
    let beside = fragment.beside.present().map(|(_, location)| location.clone());
    let service = Service {
        address: SocketAddr::new(ip?, port?),
        beside: fragment.beside.optional()?,
        beside_fallback: fragment.beside_fallback.or(false)?,
        first_policy: fragment.first_policy.optional()?,
        instances: instances?,
        instances_at_once: fragment.instances_at_once.optional()?,
        after: after?.into_iter().collect(),
        after_limit: after_limit?,
        readiness: readiness?,
        probe: probe?,
        balancer: balancer?,
        channel: channel?,
        signatures: signatures?,
        programs: programs?,
        readable_by: fragment.readable_by.or(Vec::new())?,
        sources: fragment.sources.or(Vec::new())?,
        environment: fragment.environment,
        secrets: fragment.secrets,
        log_limit_bytes: log_limit_bytes?,
        host_keys: fragment.keys,
    }
    .without_beside_conflicts();
    if let Some((location, why)) = beside.zip(service.beside.and(beside_conflict(&service))) {
        sink.at(&location, why);
    }
    Some(service)
}

/// Returns the reason why the service cannot use `beside`, if any.
pub(crate) fn beside_conflict(service: &Service) -> Option<&'static str> {
    match &service.balancer {
        None => Some(
            "needs a balancer to switch between the two ports; without one use socket = \"held\"",
        ),
        Some(_) if service.instances_at_once.is_some() => {
            Some("cannot be combined with instances_at_once; remove one of them")
        }
        Some(_) if service.programs.holds_socket => {
            Some("cannot be combined with socket = \"held\"; remove one of them")
        }
        Some(Balancer::Aws { groups })
            if groups.iter().any(|group| group.port != service.address.port()) =>
        {
            Some("cannot be combined with a target group's own port; remove one of them")
        }
        Some(_) => None,
    }
}

fn programs(fragment: ProgramsFragment, sink: &Sink) -> Option<Programs> {
    if let Some((false, location)) = fragment.metadata.present()
        && fragment.user.present().is_none_or(|(user, _)| ["root", "0"].contains(&user.as_str()))
    {
        sink.at(location, "needs a `user` other than root: the firewall rule matches that user");
    }
    let user = fragment.user.optional();
    let group = fragment.group.optional();
    let working_directory = fragment.working_directory.optional();
    let environment_files = fragment.environment_files.or(Vec::new());
    let stop_signal = fragment.stop_signal.or(DEFAULTS.stop_signal);
    let kill_mode = fragment.kill_mode.or(KillMode::default());
    let limits = limits(fragment.limits);
    Some(Programs {
        command: fragment.command.optional()?,
        before_migrate: fragment.before_migrate.optional()?,
        run: fragment.run.optional()?,
        jobs: fragment.jobs.optional()?,
        user: user?,
        group: group?,
        working_directory: working_directory?,
        environment_files: environment_files?,
        stop_signal: stop_signal?,
        kill_mode: kill_mode?,
        holds_socket: fragment.holds_socket.or(false)?,
        metadata: fragment.metadata.optional()?,
        mounts: fragment.mounts.or(Vec::new())?,
        limits: limits?,
    })
}

pub(crate) fn limits(fragment: LimitsFragment) -> Option<Limits> {
    let open_files = fragment.open_files.optional();
    let core_bytes = fragment.core_bytes.optional();
    let processes = fragment.processes.optional();
    let memory_bytes = fragment.memory_bytes.optional();
    let cpu_weight = fragment.cpu_weight.optional();
    Some(Limits {
        open_files: open_files?,
        core_bytes: core_bytes?,
        processes: processes?,
        memory_bytes: memory_bytes?,
        cpu_weight: cpu_weight?,
    })
}

pub(super) fn signatures(fragment: SignaturesFragment, sink: &Sink) -> Option<Signatures> {
    let people = fragment.people.required(sink);
    let signers = fragment.signers.required(sink);
    Some(Signatures { people: people?, signers: signers? })
}

pub(crate) fn optional<T, U>(
    field: Field<T>,
    make: impl FnOnce(T) -> Option<U>,
) -> Option<Option<U>> {
    match field.optional()? {
        Some(fragment) => make(fragment).map(Some),
        None => Some(None),
    }
}

pub(crate) fn probe(fragment: ProbeFragment, sink: &Sink) -> Option<ProbeSpec> {
    let timeout = fragment.timeout.or(DEFAULTS.probe_timeout);
    let path = fragment.path.or(DEFAULTS.probe_path.to_owned());
    let status = fragment.status.or(DEFAULTS.probe_status);
    Some(match fragment.kind.required(sink)? {
        ProbeKind::Tcp => ProbeSpec::Tcp { timeout: timeout? },
        ProbeKind::Grpc => {
            ProbeSpec::Grpc { service: fragment.service.optional()?, timeout: timeout? }
        }
        ProbeKind::Command => {
            ProbeSpec::Command { argv: fragment.command.required(sink)?, timeout: timeout? }
        }
        ProbeKind::Http => ProbeSpec::Http {
            path: path?,
            status: status?,
            lenient: fragment.lenient.or(false)?,
            visitor: fragment.visitor.or(false)?,
            headers: fragment.headers,
            timeout: timeout?,
        },
    })
}
