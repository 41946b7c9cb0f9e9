//! A release's definition of one service, and how it combines with a host's settings. The host's
//! values win.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use model::{
    Release, ServiceName,
    definition::{DataMode, Keys},
};
use ports::{
    ProbeSpec,
    supervisor::{KillMode, Limits, Readiness, StopSignal},
};

use crate::{Balancer, Programs, Service, application, resolve::service::beside_conflict};

/// The keys that decide where a service listens and how it is drained. The processes of a service
/// on one host share them.
pub const PLACEMENT_KEYS: [&str; 4] = ["port", "instances", "instances_at_once", "socket"];

/// A `[service.NAME]` table of a release's `deployinator.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Definition {
    /// A program in the release, in `PATH` or at an absolute path, and its arguments. Not empty.
    pub command: Option<Vec<String>>,
    /// Replaces an image's entry point. May be empty.
    pub entrypoint: Option<Vec<String>>,
    /// The image runs as under Docker: each start gets a writable copy of its files. `writable` is
    /// then empty.
    pub container: bool,
    /// `container.unused_ports`: ports that the image exposes, but does not listen on.
    pub unused_ports: Vec<u16>,
    pub port: Option<u16>,
    pub instances: Option<u16>,
    pub instances_at_once: Option<u16>,
    pub holds_socket: Option<bool>,
    pub probe: Option<ProbeSpec>,
    pub readiness: Option<Readiness>,
    pub stop_signal: Option<StopSignal>,
    pub kill_mode: Option<KillMode>,
    pub limits: Limits,
    pub soak: Duration,
    /// The time without an answer to the probe after which the service is restarted.
    pub restart_if_hung: Option<Duration>,
    /// Exit code 0 is no failure.
    pub restart_on_success: bool,
    /// Folders that start empty with each release, relative to its root. In an image, they may be
    /// absolute.
    pub writable: Vec<PathBuf>,
    /// Folders that all releases share.
    pub persistent: Vec<PathBuf>,
    pub data: Option<DataMode>,
    /// A read-only folder of files with hashed names. Hosts add the assets of the service's other
    /// releases to it.
    pub assets: Option<PathBuf>,
}

impl Definition {
    /// The release's definition of a service, without the keys in `host_keys`. Empty if the release
    /// has none.
    ///
    /// # Errors
    /// The fleet's record of the release is invalid, for example because a newer agent wrote it.
    pub fn of(
        release: &Release,
        name: &ServiceName,
        host_keys: &BTreeSet<String>,
    ) -> Result<Self, String> {
        let Some(service) = release.service(name) else { return Ok(Self::default()) };
        let definition = Self::from_keys(&service.keys, host_keys)?;
        definition.needs_image().filter(|_| !release.id.is_image()).map_or(Ok(definition), Err)
    }

    /// Returns an error message if this definition uses a feature that only container images
    /// support.
    #[must_use]
    pub fn needs_image(&self) -> Option<String> {
        if self.container {
            return Some("container is only for container images; push an image, such as docker-daemon:NAME, or remove the key".into());
        }
        let mut folders = self.writable.iter().chain(&self.persistent).chain(&self.assets);
        let absolute = folders.find(|folder| folder.is_absolute());
        let folder = absolute.map(|folder| {
            format!(
                "{} is not inside the release; name a folder such as \"tmp\", without a leading `/`",
                folder.display()
            )
        });
        folder.or_else(|| {
            self.entrypoint.as_ref().map(|_| "entrypoint is only for container images".to_owned())
        })
    }

    /// Parses the recorded `keys`, except those that the host sets.
    ///
    /// # Errors
    /// A key is unknown or invalid.
    pub fn from_keys(keys: &Keys, host_keys: &BTreeSet<String>) -> Result<Self, String> {
        application::read_keys(
            keys.iter().filter(|(key, _)| !host_keys.contains(*key)),
            application::service,
        )
    }

    /// The host's `programs`, completed by this definition. The definition's `command` is not
    /// merged in, because `Programs::command` is always relative to the release, and the
    /// definition's need not be.
    #[must_use]
    pub fn programs(&self, programs: &Programs) -> Programs {
        let own = programs.limits;
        let defined = self.limits;
        Programs {
            stop_signal: self.stop_signal.unwrap_or(programs.stop_signal),
            kill_mode: self.kill_mode.unwrap_or(programs.kill_mode),
            limits: Limits {
                open_files: own.open_files.or(defined.open_files),
                core_bytes: own.core_bytes.or(defined.core_bytes),
                processes: own.processes.or(defined.processes),
                memory_bytes: own.memory_bytes.or(defined.memory_bytes),
                cpu_weight: own.cpu_weight.or(defined.cpu_weight),
            },
            ..programs.clone()
        }
    }

    /// Why `assets` cannot be combined with the other folders. `resolve` gives all spellings of a
    /// folder the same path.
    pub fn assets_conflict(&self, resolve: impl Fn(&Path) -> PathBuf) -> Option<String> {
        let assets = resolve(self.assets.as_ref()?);
        let other = self.writable.iter().chain(&self.persistent).find(|other| {
            let other = resolve(other);
            other.starts_with(&assets) || assets.starts_with(&other)
        })?;
        Some(format!(
            "overlaps {}, to which the service can write; name folders that do not contain each other",
            other.display()
        ))
    }

    /// A persistent folder that both services name.
    #[must_use]
    pub fn common_folder(&self, other: &Self) -> Option<&PathBuf> {
        self.persistent.iter().find(|folder| other.persistent.contains(folder))
    }

    /// Whether the service or its host adds files below the release's root.
    #[must_use]
    pub fn has_folders(&self) -> bool {
        !self.writable.is_empty() || !self.persistent.is_empty() || self.assets.is_some()
    }
}

impl Service {
    /// Returns these settings with the definition's [`PLACEMENT_KEYS`] applied. The definition must
    /// have been parsed without the keys in [`Self::host_keys`].
    #[must_use]
    pub fn with_placement(&self, definition: &Definition) -> Self {
        let mut service = self.clone();
        if let Some(port) = definition.port {
            service.address.set_port(port);
            if let Some(Balancer::Aws { groups }) = &mut service.balancer {
                groups
                    .iter_mut()
                    .filter(|group| group.port == 0)
                    .for_each(|group| group.port = port);
            }
        }
        service.instances = definition.instances.unwrap_or(self.instances);
        if definition.data == Some(DataMode::Exclusive) {
            // P27: the host's file may have changed since the push was checked.
            service.instances = 1;
        }
        service.instances_at_once = self.instances_at_once.or(definition.instances_at_once);
        service.programs.holds_socket =
            definition.holds_socket.unwrap_or(self.programs.holds_socket);
        service.without_beside_conflicts()
    }

    /// If `beside_fallback` is set, resolves conflicts with `beside` so that the service can still
    /// run: socket activation disables `beside`, and `beside` disables `instances_at_once`.
    pub(crate) fn without_beside_conflicts(mut self) -> Self {
        if self.beside_fallback && self.programs.holds_socket {
            self.beside = None;
        } else if self.beside_fallback && self.beside.is_some() {
            // A blue-green update keeps all instances in service anyway.
            self.instances_at_once = None;
        }
        self
    }

    /// Why the service cannot run with these settings and this definition, if it cannot.
    #[must_use]
    pub fn conflict(&self, definition: &Definition) -> Option<String> {
        if definition.data == Some(DataMode::Exclusive) && self.instances > 1 {
            return Some(format!(
                "data = \"exclusive\" allows one process, but the host sets instances = {}: remove that, or set data = \"one-host\"",
                self.instances
            ));
        }

        let service = self.with_placement(definition);
        let probe = self.probe.as_ref().or(definition.probe.as_ref());
        let port_users = [
            ("balancer", self.balancer.is_some()),
            ("probe", probe.is_some_and(|probe| !matches!(probe, ProbeSpec::Command { .. }))),
            ("socket activation", service.programs.holds_socket),
        ];
        if let Some((feature, _)) =
            port_users.into_iter().find(|(_, is_used)| *is_used && service.port().is_none())
        {
            return Some(format!(
                "its {feature} needs a port: set port in deployinator.toml, or on the hosts"
            ));
        }
        let first_ports = service.port().into_iter().chain(self.beside);
        if definition.instances.is_some_and(|count| count > 1)
            && first_ports.clone().any(|port| port < 1024)
        {
            return Some(
                "its further instances would take ports below 1024: set instances on the hosts"
                    .into(),
            );
        }
        if first_ports.max().is_some_and(|port| port.checked_add(service.instances - 1).is_none()) {
            return Some(format!(
                "{} instances need ports above 65535: choose a lower port",
                service.instances
            ));
        }
        if service.programs.holds_socket && matches!(probe, Some(ProbeSpec::Tcp { .. })) {
            return Some(
                "a \"tcp\" probe always passes with socket activation: use another probe.kind"
                    .into(),
            );
        }
        service.beside.and(beside_conflict(&service)).map(|why| format!("the host's beside {why}"))
    }

    /// The keys of a release's definition that this host sets to other values.
    #[must_use]
    pub fn overrides(&self, defined: &Definition) -> Vec<&'static str> {
        fn differs<T: PartialEq>(defined: Option<T>, own: Option<T>) -> bool {
            defined.is_some_and(|defined| own.is_none_or(|own| own != defined))
        }
        let Programs { command, stop_signal, kill_mode, holds_socket, limits, .. } = &self.programs;
        let keys = [
            ("command", differs(defined.command.as_ref(), command.as_ref())),
            ("port", differs(defined.port, self.port())),
            ("instances", differs(defined.instances, Some(self.instances))),
            ("instances_at_once", differs(defined.instances_at_once, self.instances_at_once)),
            ("socket", differs(defined.holds_socket, Some(*holds_socket))),
            ("probe", differs(defined.probe.as_ref(), self.probe.as_ref())),
            ("ready", differs(defined.readiness, Some(self.readiness))),
            ("stop_signal", differs(defined.stop_signal, Some(*stop_signal))),
            ("kill_mode", differs(defined.kill_mode, Some(*kill_mode))),
            ("limits.open_files", differs(defined.limits.open_files, limits.open_files)),
            ("limits.core_bytes", differs(defined.limits.core_bytes, limits.core_bytes)),
            ("limits.processes", differs(defined.limits.processes, limits.processes)),
            ("limits.memory_bytes", differs(defined.limits.memory_bytes, limits.memory_bytes)),
            ("limits.cpu_weight", differs(defined.limits.cpu_weight, limits.cpu_weight)),
        ];
        keys.into_iter()
            .filter(|(key, differs)| *differs && self.host_keys.contains(*key))
            .map(|(key, _)| key)
            .collect()
    }
}
