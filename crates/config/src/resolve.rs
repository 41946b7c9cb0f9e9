//! Turns fragments into settings: applies defaults, and checks keys against each other.
//!
//! A function here returns `None` only if a problem has been recorded.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use crate::{
    fragment::{
        AgentFragment, ClusterFragment, Fragment, TimersFragment, inventory::InventoryKind,
    },
    instance::Instance,
    monitoring,
    problem::{Location, Sink},
    section::Field,
    settings::{Agent, Cluster, DEFAULTS, Inventory, Program, Settings, Timers, Tls, Transport},
    values::format_duration,
};

mod inventory;
mod order;
pub(crate) mod service;
mod store;
mod system;

/// With an EC2 inventory, `instance` supplies the missing host id, address and zone.
pub(crate) fn resolve(
    fragment: Fragment,
    instance: Option<&Instance>,
    sink: &Sink,
) -> Option<Settings> {
    let insecure = fragment.transport.insecure.or(DEFAULTS.insecure);
    if let (
        Some((Tls { aws: true, .. }, location)),
        Some((InventoryKind::Static | InventoryKind::Program, _)),
    ) = (fragment.transport.tls.present(), fragment.inventory.kind.present())
    {
        sink.at(
            location,
            "\"aws\" requires inventory.kind = \"ec2\"; use a certificate folder instead",
        );
    }
    let mut tls = fragment.transport.tls.optional();
    match (fragment.transport.ca.present(), &mut tls) {
        (Some((ca, _)), Some(Some(tls))) if tls.aws => tls.ca = Some(ca.clone()),
        (Some((_, location)), Some(_)) => {
            sink.at(
                location,
                "requires transport.tls = \"aws\"; a certificate folder has its own ca.crt",
            );
        }
        _ => (),
    }
    // If `insecure` is invalid, skip the address checks instead of assuming `false`.
    let is_plaintext_refused = insecure == Some(false);
    let must_be_loopback = is_plaintext_refused && tls == Some(None);

    let inventory_kind = fragment.inventory.kind.present().map(|(kind, _)| *kind);
    let inventory_port = fragment.inventory.port.present().map(|(port, _)| *port);
    let instance = instance.filter(|_| inventory_kind == Some(InventoryKind::Ec2));
    let agent = agent(fragment.agent, instance, inventory_port, must_be_loopback, sink);
    let inventory =
        inventory::inventory(fragment.inventory, agent.as_ref(), must_be_loopback, sink);
    let cluster = cluster(fragment.cluster, inventory.as_ref(), sink);
    let is_nixos = matches!(
        fragment.system.present().and_then(|(it, _)| it.kind.present()),
        Some((model::system::Kind::Nixos, _))
    );
    let (store, system_store) = store::store(fragment.store, is_nixos, sink).unzip();
    let timers = timers(fragment.timers, sink);
    let services = service::services(fragment.services, agent.as_ref(), is_plaintext_refused, sink);

    let system = service::optional(fragment.system, |it| {
        system::system(it, (agent.as_ref(), system_store), is_plaintext_refused, sink)
    });
    let metrics =
        monitoring::resolve_metrics(fragment.metrics, agent.as_ref(), services.as_ref(), sink);
    let notify = monitoring::resolve_notify(fragment.notify, sink);
    let mut agent = agent?;
    let inventory = inventory?;
    if agent.zone.is_none() {
        agent.zone = match &inventory {
            Inventory::Static { hosts } => hosts
                .iter()
                .find(|listed| listed.host == agent.host)
                .and_then(|entry| entry.zone.clone()),
            Inventory::Ec2(_) => instance.and_then(|instance| instance.zone.clone()),
            Inventory::Program { .. } => None,
        };
    }
    Some(Settings {
        agent,
        cluster: cluster?,
        transport: Transport { tls: tls?, insecure: insecure? },
        inventory,
        store: store?,
        timers: timers?,
        people: fragment.people?,
        access: fragment.access?,
        headers: fragment.headers?,
        services: services?,
        system: system?,
        metrics: metrics?,
        notify: notify?,
        alarms: fragment.alarms?,
    })
}

/// Reports a non-loopback agent address. Called only if TLS is off.
fn check_loopback(ip: IpAddr, location: &Location, sink: &Sink) {
    if !ip.is_loopback() {
        sink.at(
            location,
            "must be a loopback address: without TLS, traffic could be read or modified in transit; set transport.tls, \
             or transport.insecure = true on a trusted network",
        );
    }
}

fn program(command: Field<Vec<String>>, timeout: Field<Duration>, sink: &Sink) -> Option<Program> {
    Some(Program {
        command: command.required(sink)?,
        timeout: timeout.or(DEFAULTS.program_timeout)?,
    })
}

/// Reports a value that another key already uses.
fn check_unique<T: Ord + std::fmt::Display>(
    seen: &mut BTreeMap<T, Location>,
    value: T,
    location: &Location,
    sink: &Sink,
) {
    if let Some(first) = seen.get(&value) {
        sink.at(location, format!("{value} is already used by {}", first.key));
    } else {
        seen.insert(value, location.clone());
    }
}

fn agent(
    fragment: AgentFragment,
    instance: Option<&Instance>,
    inventory_port: Option<u16>,
    must_be_loopback: bool,
    sink: &Sink,
) -> Option<Agent> {
    for (address, location) in
        [&fragment.listen, &fragment.advertise].into_iter().filter_map(Field::present)
    {
        if must_be_loopback {
            check_loopback(address.ip(), location, sink);
        }
    }
    let instance_address = match (&fragment.advertise, fragment.listen.present(), instance) {
        (Field::Absent(location), Some((listen, _)), Some(instance)) => {
            if must_be_loopback {
                check_loopback(instance.address, location, sink);
            }
            Some(SocketAddr::new(instance.address, inventory_port.unwrap_or(listen.port())))
        }
        _ => None,
    };
    let advertised = if matches!(fragment.advertise, Field::Absent(_)) {
        fragment.listen.present()
    } else {
        fragment.advertise.present()
    };
    if let Some((_, location)) = advertised
        .filter(|(address, _)| instance_address.is_none() && address.ip().is_unspecified())
    {
        sink.at(
            location,
            "is not an address that other hosts can reach; set agent.advertise to one",
        );
    }

    let host = match (fragment.host, instance) {
        (Field::Absent(_), Some(instance)) => Some(instance.host.clone()),
        (host, _) => host.required(sink),
    };
    let state_dir = fragment.state_dir.or(DEFAULTS.state_dir.into());
    let listen = fragment.listen.required(sink);
    let advertise = fragment.advertise.optional();
    let zone = fragment.zone.optional();
    let log = fragment.log.or(DEFAULTS.log.to_owned());
    let log_format = fragment.log_format.or(DEFAULTS.log_format);
    let listen = listen?;
    Some(Agent {
        host: host?,
        state_dir: state_dir?,
        listen,
        advertise: advertise?.or(instance_address).unwrap_or(listen),
        zone: zone?,
        log: log?,
        log_format: log_format?,
    })
}

fn cluster(
    fragment: ClusterFragment,
    inventory: Option<&Inventory>,
    sink: &Sink,
) -> Option<Cluster> {
    if let (Some((expect, location)), Some(Inventory::Static { hosts })) =
        (fragment.bootstrap_expect.present(), inventory)
        && *expect > hosts.len()
    {
        let count = hosts.len();
        sink.at(
            location,
            format!("must be 1 to {count}: a cluster cannot form with more hosts than inventory.hosts lists"),
        );
    }
    let name = fragment.name.required(sink);
    let bootstrap_expect = fragment.bootstrap_expect.or(DEFAULTS.bootstrap_expect);
    let relay_above = fragment.relay_above.or(DEFAULTS.relay_above);
    Some(Cluster { name: name?, bootstrap_expect: bootstrap_expect?, relay_above: relay_above? })
}

fn timers(fragment: TimersFragment, sink: &Sink) -> Option<Timers> {
    // Attribute a conflict to a key that the user set, because the defaults are consistent.
    let election_location = location_of([&fragment.election_min, &fragment.heartbeat]);
    let range_location = location_of([&fragment.election_max, &fragment.election_min]);
    let silence_location = location_of([&fragment.silent_after, &fragment.sighting]);
    let defaults = DEFAULTS.timers;
    let election_min = fragment.election_min.or(defaults.election_min);
    let scaled_heartbeat =
        election_min.map(|min| (min / 2).clamp(defaults.heartbeat / 2, defaults.heartbeat));
    let heartbeat = fragment.heartbeat.or(scaled_heartbeat.unwrap_or(defaults.heartbeat));
    let election_max = fragment.election_max.or(defaults.election_max);
    let sighting = fragment.sighting.or(defaults.sighting);
    let silent_after = fragment.silent_after.or(defaults.silent_after);

    if let (Some(heartbeat), Some(min), Some(location)) =
        (heartbeat, election_min, election_location)
        && min < heartbeat * 2
    {
        let min = format_duration(min);
        let heartbeat = format_duration(heartbeat);
        sink.at(
            &location,
            format!("election_min ({min}) must be at least twice heartbeat ({heartbeat})"),
        );
    }
    if let (Some(min), Some(max), Some(location)) = (election_min, election_max, range_location)
        && max.as_millis() <= min.as_millis()
    {
        let min = format_duration(min);
        let max = format_duration(max);
        sink.at(&location, format!("election_max ({max}) must be above election_min ({min})"));
    }
    if let (Some(sighting), Some(silent), Some(location)) =
        (sighting, silent_after, silence_location)
        && silent <= sighting * 2
    {
        let sighting = format_duration(sighting);
        let silent = format_duration(silent);
        sink.at(
            &location,
            format!("silent_after ({silent}) must be more than twice sighting ({sighting})"),
        );
    }
    Some(Timers {
        heartbeat: heartbeat?,
        election_min: election_min?,
        election_max: election_max?,
        sighting: sighting?,
        silent_after: silent_after?,
    })
}

fn location_of<T>(fields: [&Field<T>; 2]) -> Option<Location> {
    fields.into_iter().find_map(|field| field.present().map(|(_, location)| location.clone()))
}
