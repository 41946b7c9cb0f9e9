//! Finds the TCP ports on which a running service listens, other than those that it was given.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use model::ServiceName;
use supervisor::instance_processes;

use super::{
    Listener,
    listeners::{all_listeners, format_ports, open_sockets},
    outgoing_ports, process_variable,
};

/// Says where the instance with the main process `pid` listens, if that is not at `expected`. Does
/// blocking I/O.
pub(crate) fn listens_elsewhere(pid: u32, expected: SocketAddr) -> Option<String> {
    let sockets = open_sockets(instance_processes(pid)?);
    if sockets.is_empty() {
        return None;
    }
    let listeners = all_listeners().filter(|it| sockets.contains(&it.socket));
    describe_mismatch(&listeners.map(|it| it.address).collect::<Vec<_>>(), expected)
}

fn describe_mismatch(actual: &[SocketAddr], expected: SocketAddr) -> Option<String> {
    let port = expected.port();
    let on_port = || actual.iter().filter(|address| address.port() == port);
    if actual.is_empty() || on_port().any(|it| it.ip().is_unspecified() || it.ip() == expected.ip())
    {
        return None;
    }
    if let Some(address) = on_port().next() {
        return Some(format!("{address}, but not on {expected}"));
    }
    let ports = actual.iter().map(SocketAddr::port).collect();
    Some(format!("{}, but PORT is {port}", format_ports(&ports)))
}

/// The main processes of a service, and the ports that it was given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instances {
    pub pids: Vec<u32>,
    pub assigned: BTreeSet<u16>,
}

/// The result of a scan for ports that services open to the network in addition to their assigned
/// ports.
#[derive(Debug, Clone, Default)]
pub struct PortScan {
    services: BTreeMap<ServiceName, Instances>,
    listeners: Vec<Listener>,
    /// Each notice is printed after the host's name.
    pub notices: Vec<String>,
}

impl PortScan {
    /// Scans again, with blocking I/O. A busy service has many open files, so they are read only if
    /// a listener or a process has changed.
    #[must_use]
    pub fn updated(self, services: BTreeMap<ServiceName, Instances>) -> Self {
        if services.is_empty() {
            return Self::default();
        }
        let listeners: Vec<_> =
            all_listeners().filter(|it| !it.address.ip().is_loopback()).collect();
        if services == self.services && listeners == self.listeners {
            return self;
        }
        let notices =
            services.iter().filter_map(|(name, it)| notice(name, it, &listeners)).collect();
        Self { services, listeners, notices }
    }
}

fn notice(name: &ServiceName, instances: &Instances, listeners: &[Listener]) -> Option<String> {
    let sockets =
        open_sockets(instances.pids.iter().copied().filter_map(instance_processes).flatten());
    let open_ports =
        listeners.iter().filter(|it| sockets.contains(&it.socket)).map(|it| it.address.port());
    // The settings may have changed since the processes were started.
    let start_ports: Vec<u16> = instances
        .pids
        .iter()
        .filter_map(|pid| process_variable(*pid, "PORT")?.parse().ok())
        .collect();
    let random_ports = outgoing_ports();
    let (random, fixed): (BTreeSet<u16>, BTreeSet<u16>) = open_ports
        .filter(|port| !instances.assigned.contains(port) && !start_ports.contains(port))
        .partition(|port| random_ports.as_ref().is_some_and(|range| range.contains(port)));
    let ports = match (fixed.len(), random.len()) {
        (0, 0) => return None,
        (0, _) => format_ports(&random),
        (_, 0) => format_ports(&fixed),
        // Only count random ports, which Erlang and JMX open. Their numbers would make each host's
        // notice different.
        (_, more) => format!("{} and {more} more (see `ss -ltnp`)", format_ports(&fixed)),
    };
    Some(format!(
        "has {ports} of {name} open to the network. Unless that is intended, listen on 127.0.0.1 there, or use a firewall"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mismatch(actual: &[&str]) -> Option<String> {
        let actual: Vec<_> = actual.iter().map(|it| it.parse().unwrap()).collect();
        describe_mismatch(&actual, "10.0.0.1:8080".parse().unwrap())
    }

    #[test]
    fn mismatch_reports_actual_and_expected_address() {
        let port = mismatch(&["0.0.0.0:5000", "[::]:5000"]).unwrap();
        assert_eq!(port, "port 5000, but PORT is 8080");
        let address = mismatch(&["127.0.0.1:8080"]).unwrap();
        assert_eq!(address, "127.0.0.1:8080, but not on 10.0.0.1:8080");
    }

    #[test]
    fn expected_listener_is_accepted() {
        assert_eq!(mismatch(&[]), None);
        assert_eq!(mismatch(&["127.0.0.1:9000", "[::]:8080"]), None);
        assert_eq!(mismatch(&["10.0.0.1:8080"]), None);
    }
}
