//! Checks the ports that an image exposes, other than `PORT`.
//!
//! Images share the host's network. If an image's php-fpm cannot bind its port, the image's nginx
//! connects to another application's php-fpm instead, and still passes its probe. But `EXPOSE` is
//! only a hint, and an image cannot remove a port that its base image exposes. So
//! `container.unused_ports` lists the ports to leave out of this check.

use std::collections::BTreeSet;

use config::{Definition, Service, Settings};
use model::{Release, ServiceName, advice::SetPolicy, host::Ledger};

use super::{
    Listener,
    definition::{PushOptions, assigned_ports},
    image::lowest_port,
    listeners::{all_listeners, format_ports},
    with_owner,
};
use crate::ledger;

/// The findings for one service on this host.
#[derive(Debug, Default)]
pub struct PortFindings {
    pub obstacle: Option<String>,
    /// Each warning is printed after the host's name.
    pub warnings: Vec<String>,
}

/// The image's exposed ports. Its own default for `PORT` is left out, because the service's port
/// replaces it.
pub(crate) fn of_image(mut config: ociimage::Config) -> BTreeSet<u16> {
    let default = config.environment.get("PORT").and_then(|port| port.parse().ok());
    config.ports.retain(|port| Some(*port) != default);
    config.ports
}

/// Reports the ports in `exposed` that are not assigned to the service, and the programs that
/// listen on them. Does blocking I/O.
#[must_use]
pub fn check(
    settings: &Settings,
    name: &ServiceName,
    release: &Release,
    push: &PushOptions,
    exposed: &BTreeSet<u16>,
) -> PortFindings {
    let run = || {
        let host = settings.services.get(name)?;
        let definition = Definition::of(release, name, &host.host_keys).ok()?;
        let check = Check {
            settings,
            name,
            release,
            push,
            service: host.with_placement(&definition),
            definition,
        };
        let ignored = check.ignored(exposed);
        (!ignored.is_empty()).then(|| check.findings(&ignored))
    };
    run().unwrap_or_default()
}

struct Check<'a> {
    settings: &'a Settings,
    name: &'a ServiceName,
    release: &'a Release,
    push: &'a PushOptions,
    /// The host's settings, with the release's port and instances.
    service: Service,
    definition: Definition,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Holder {
    SameService,
    SameApplication,
    OtherApplication,
}

impl Check<'_> {
    fn ignored(&self, exposed: &BTreeSet<u16>) -> BTreeSet<u16> {
        // EXPOSE describes the image's server, not a worker with a command of its own.
        let has_command =
            self.definition.command.is_some() || self.service.programs.command.is_some();
        if has_command && self.service.port().is_none() {
            return BTreeSet::new();
        }
        let tables = self.release.services();
        let mut known = assigned_ports(&self.service);
        known.extend(
            tables.filter_map(|it| Definition::from_keys(&it.keys, &BTreeSet::new()).ok()?.port),
        );
        known.extend(&self.definition.unused_ports);
        exposed - &known
    }

    fn findings(&self, ignored: &BTreeSet<u16>) -> PortFindings {
        let name = self.name;
        let lowest = lowest_port();
        let mut findings =
            PortFindings { obstacle: None, warnings: vec![self.ignored_warning(ignored, lowest)] };
        let ledger = self.ledger(name);
        let is_running = ledger.releases().any(|it| it.id == self.release.id);
        let overlaps =
            self.service.beside.is_some() && self.push.beside.unwrap_or(ledger.policy.beside);
        let listeners: Vec<_> = all_listeners().collect();
        for &port in ignored.range(lowest..) {
            // The address on which the image would listen is unknown, so any listener counts.
            let on_port = listeners.iter().filter(|it| it.address.port() == port).cloned();
            match on_port.filter_map(|it| self.holder(&with_owner(it))).max() {
                Some((Holder::SameService, _)) if overlaps => findings.warnings.push(format!(
                    "starts {name} beside its old release, which holds the exposed port {port}, so the new one cannot \
                     listen there. Use a Unix socket for it, or run `{}`",
                    SetPolicy::StopFirst(name.as_str())
                )),
                Some((Holder::SameService, _)) | None => (),
                Some((Holder::OtherApplication, holder)) if self.definition.container && !is_running => {
                    let unused: Vec<&u16> = self.definition.unused_ports.iter().chain([&port]).collect();
                    findings.obstacle.get_or_insert(format!(
                        "the image exposes port {port}, which is taken by {holder}, so {name} could reach that program \
                         instead of its own. Make sure that the image does not use that port; a Unix socket can \
                         replace it. Then set container = {{ unused_ports = {unused:?} }} under [service.{name}] in {}",
                        manifest::FILE
                    ));
                }
                Some((_, holder)) => findings.warnings.push(format!(
                    "has the exposed port {port} taken by {holder}. If {name} uses that port, it reaches that program \
                     instead of its own: change it to a Unix socket or a free port"
                )),
            }
        }
        findings
    }

    fn ignored_warning(&self, ignored: &BTreeSet<u16>, lowest: u16) -> String {
        let name = self.name;
        let rule = match self.service.port() {
            Some(port) => format!("{name} must listen on PORT, which is {port}"),
            None => format!("{name} has no port"),
        };
        let mut sentences =
            vec![format!("ignores the image's exposed {}: {rule}", format_ports(ignored))];
        let (low, usable): (BTreeSet<u16>, BTreeSet<u16>) =
            ignored.iter().partition(|port| **port < lowest);
        if !low.is_empty() {
            sentences.push(format!("An image cannot listen below {lowest}"));
        }
        let instances = self.service.instances;
        if instances > 1 && !usable.is_empty() {
            sentences.push(format!(
                "Only one of its {instances} instances can listen on {}",
                format_ports(&usable)
            ));
        }
        if self.definition.container {
            sentences.push("List ports that it does not use in container.unused_ports".to_owned());
        }
        sentences.join(". ")
    }

    /// The relation of the listener's owner to this service, and the owner's name. The name omits
    /// the pid, so that all hosts report the same text.
    fn holder(&self, listener: &Listener) -> Option<(Holder, String)> {
        let holds_socket = |name: &&ServiceName| {
            let keepers = ledger::service_dir(&self.settings.agent.state_dir, name);
            listener.owner.is_some() && listener.is_passed_to_service(Some(&keepers))
        };
        let service = listener
            .service()
            .or_else(|| self.settings.services.keys().find(holds_socket).cloned());
        let Some(service) = service else {
            // Without an owner, the listener may just have been closed.
            let is_open =
                listener.owner.is_some() || all_listeners().any(|it| it.socket == listener.socket);
            let program = listener.owner.as_ref().map_or("another program", |owner| &owner.name);
            return is_open
                .then(|| (Holder::OtherApplication, model::output::sanitize(program).to_string()));
        };
        let relation = if service == *self.name {
            Holder::SameService
        } else if self.is_same_application(&service) {
            Holder::SameApplication
        } else {
            Holder::OtherApplication
        };
        Some((relation, format!("the service {service}")))
    }

    fn is_same_application(&self, other: &ServiceName) -> bool {
        let ledger = self.ledger(other);
        match (self.release.application(), ledger.front_release().and_then(Release::application)) {
            (Some(own), Some(theirs)) => own == theirs,
            _ => self.push.includes(self.release, other),
        }
    }

    fn ledger(&self, service: &ServiceName) -> Ledger {
        ledger::load(&ledger::service_dir(&self.settings.agent.state_dir, service))
            .unwrap_or_default()
    }
}
