//! Finds the TCP ports on which a running service listens, other than those that it was given.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use model::ServiceName;
use supervisor::instance_processes;

use super::{
    Listener,
    listeners::{all_listeners, named_ports, open_sockets},
    outgoing_ports, variable,
};

/// The text by which a failed probe says that the image listens elsewhere.
pub const ELSEWHERE_MARKER: &str = "the image listens on ";

/// Says where the instance with the main process `pid` listens, if that is not at `expected`. Blocks.
pub(crate) fn listens_elsewhere(pid: u32, expected: SocketAddr) -> Option<String> {
    let sockets = open_sockets(instance_processes(pid)?);
    if sockets.is_empty() {
        return None;
    }
    let own = all_listeners().filter(|it| sockets.contains(&it.socket));
    describe_mismatch(&own.map(|it| it.address).collect::<Vec<_>>(), expected)
}

fn describe_mismatch(found: &[SocketAddr], expected: SocketAddr) -> Option<String> {
    let port = expected.port();
    let on_port = || found.iter().filter(|address| address.port() == port);
    if found.is_empty() || on_port().any(|it| it.ip().is_unspecified() || it.ip() == expected.ip()) {
        return None;
    }
    if let Some(address) = on_port().next() {
        return Some(format!("{ELSEWHERE_MARKER}{address}, but not on {expected}"));
    }
    let ports = found.iter().map(SocketAddr::port).collect();
    Some(format!("{ELSEWHERE_MARKER}{}, but PORT is {port}", named_ports(&ports)))
}

/// The main processes of a service, and the ports that it was given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instances {
    pub pids: Vec<u32>,
    pub assigned: BTreeSet<u16>,
}

/// The further ports that some services open to the network.
#[derive(Debug, Clone, Default)]
pub struct Survey {
    services: BTreeMap<ServiceName, Instances>,
    listeners: Vec<Listener>,
    /// Each text follows the host's name.
    pub notices: Vec<String>,
}

impl Survey {
    /// Blocks. A busy service has many open files, so they are read only if a listener or a process has changed.
    #[must_use]
    pub fn updated(self, services: BTreeMap<ServiceName, Instances>) -> Self {
        if services.is_empty() {
            return Self::default();
        }
        let listeners: Vec<_> = all_listeners().filter(|it| !it.address.ip().is_loopback()).collect();
        if services == self.services && listeners == self.listeners {
            return self;
        }
        let notices = services.iter().filter_map(|(name, it)| notice(name, it, &listeners)).collect();
        Self { services, listeners, notices }
    }
}

fn notice(name: &ServiceName, instances: &Instances, listeners: &[Listener]) -> Option<String> {
    let sockets = open_sockets(instances.pids.iter().copied().filter_map(instance_processes).flatten());
    let own = listeners.iter().filter(|it| sockets.contains(&it.socket)).map(|it| it.address.port());
    // The settings may have changed since the processes were started.
    let started_for: Vec<u16> =
        instances.pids.iter().filter_map(|pid| variable(*pid, "PORT")?.parse().ok()).collect();
    let random_ports = outgoing_ports();
    let (random, fixed): (BTreeSet<u16>, BTreeSet<u16>) = own
        .filter(|port| !instances.assigned.contains(port) && !started_for.contains(port))
        .partition(|port| random_ports.as_ref().is_some_and(|range| range.contains(port)));
    let ports = match (fixed.len(), random.len()) {
        (0, 0) => return None,
        (0, _) => named_ports(&random),
        (_, 0) => named_ports(&fixed),
        // Erlang and JMX add a random port, which would give each host a notice of its own.
        (_, more) => format!("{} and {more} more (see `ss -ltnp`)", named_ports(&fixed)),
    };
    Some(format!(
        "has {ports} of {name} open to the network. Unless that is intended, listen on 127.0.0.1 there, or use a firewall"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mismatch(found: &[&str]) -> Option<String> {
        let found: Vec<_> = found.iter().map(|it| it.parse().unwrap()).collect();
        describe_mismatch(&found, "10.0.0.1:8080".parse().unwrap())
    }

    #[test]
    fn mismatch_reports_actual_and_expected_address() {
        let port = mismatch(&["0.0.0.0:5000", "[::]:5000"]).unwrap();
        assert_eq!(port, "the image listens on port 5000, but PORT is 8080");
        let address = mismatch(&["127.0.0.1:8080"]).unwrap();
        assert_eq!(address, "the image listens on 127.0.0.1:8080, but not on 10.0.0.1:8080");
    }

    #[test]
    fn expected_listener_is_accepted() {
        assert_eq!(mismatch(&[]), None);
        assert_eq!(mismatch(&["127.0.0.1:9000", "[::]:8080"]), None);
        assert_eq!(mismatch(&["10.0.0.1:8080"]), None);
    }
}
