//! Queries a new system's agent for its identity and settings, and compares them with the running
//! agent's.

use std::{
    collections::BTreeSet,
    fs, io,
    net::SocketAddr,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use config::Settings;
use model::{
    ClusterId, HostId, Role, ServiceName,
    fleet::{Assignment, PhaseKind, ServiceAssignment, supported_level},
    system::{Kind, trial},
};
use serde::{Deserialize, Serialize};

use super::program;

/// A NixOS system's configuration files.
const ETC: &str = "etc/deployinator";

/// The output of `deployinatord check --describe`. Agents of other releases read it, so new fields
/// need defaults.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    cluster: ClusterId,
    host: HostId,
    advertise: SocketAddr,
    state_dir: PathBuf,
    level: u32,
    /// The formats of the guard's record that the agent can read.
    trial_formats: Vec<u32>,
    system: Option<(Kind, String)>,
    has_admin: bool,
    services: BTreeSet<ServiceName>,
    #[serde(default)]
    pub(super) ignore_units: Vec<String>,
}

impl Description {
    /// Describes this program with these settings.
    #[must_use]
    pub fn of(settings: &Settings) -> Self {
        let is_admin =
            |person: &config::Person| person.role == Role::Admin && person.services.is_empty();
        Self {
            cluster: settings.cluster.name.clone(),
            host: settings.agent.host.clone(),
            advertise: settings.agent.advertise,
            state_dir: settings.agent.state_dir.clone(),
            level: supported_level(),
            trial_formats: vec![trial::FORMAT],
            system: settings.system.as_ref().map(|system| (system.kind, system.name.clone())),
            has_admin: settings.transport.tls.is_none() || settings.people.values().any(is_admin),
            services: settings.services.keys().cloned().collect(),
            ignore_units: settings
                .system
                .iter()
                .flat_map(|system| system.ignore_units.clone())
                .collect(),
        }
    }

    /// Runs `agent` on the configuration in `dir`.
    pub(super) async fn query(agent: &Path, dir: &Path) -> Result<Self, String> {
        let arguments =
            ["check".as_ref(), "--describe".as_ref(), "--config".as_ref(), dir.as_os_str()];
        let output = program::run("its `deployinatord check`", agent, &arguments).await;
        let output = output
            .map_err(|problems| problems.replace(&*dir.to_string_lossy(), &format!("/{ETC}")))?;
        serde_json::from_slice(&output)
            .map_err(|error| format!("its agent's description is unreadable: {error}"))
    }

    /// Checks that an agent described by `new` can take over from this one.
    pub(super) fn check_successor(&self, new: &Self, assigned: &Assignment) -> Result<(), String> {
        if new.system.as_ref().map(|(kind, _)| kind) != self.system.as_ref().map(|(kind, _)| kind) {
            return Err(
                "it drops [system] or changes system.kind, so its agent could not finish the trial"
                    .into(),
            );
        }
        if let Some(((key, old), (_, new))) =
            self.identity().into_iter().zip(new.identity()).find(|(old, new)| old != new)
        {
            return Err(format!(
                "it changes {key} from {old} to {new}; build it from this host's configuration"
            ));
        }
        if new.level < assigned.level {
            return Err(format!(
                "its agent supports fleet level {}, but the cluster is at {}",
                new.level, assigned.level
            ));
        }
        if !new.trial_formats.contains(&trial::FORMAT) {
            return Err(
                "its agent cannot work with this version's guard; upgrade one release at a time"
                    .into(),
            );
        }
        if self.has_admin && !new.has_admin {
            return Err("it has no admin; set people.NAME.role = \"admin\"".into());
        }
        let runs = |it: &ServiceAssignment| {
            it.current.is_some()
                && it.change.as_ref().is_none_or(|it| it.phase != PhaseKind::Parked)
        };
        match assigned
            .services
            .iter()
            .find(|(name, it)| !name.is_system() && !new.services.contains(*name) && runs(it))
        {
            Some((name, _)) => Err(format!(
                "it drops the running service {name}; if that is intended, first run `deployinator stop --service {name} --reason WHY`"
            )),
            None => Ok(()),
        }
    }

    fn identity(&self) -> [(&'static str, String); 5] {
        [
            ("cluster.name", self.cluster.to_string()),
            ("agent.host", self.host.to_string()),
            ("agent.advertise", self.advertise.to_string()),
            ("agent.state_dir", self.state_dir.display().to_string()),
            ("system.name", self.system.as_ref().map(|(_, name)| name.clone()).unwrap_or_default()),
        ]
    }
}

/// Fills `dir` with links to the files that the agent would read under the system `new`: that
/// system's, and those in `current` that do not belong to the system `old`.
pub(super) fn link_configuration(
    dir: &Path,
    current: &Path,
    old: &Path,
    new: &Path,
) -> io::Result<()> {
    let list = |dir: &Path| match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>(),
    };
    let current = if current.is_dir() { list(current)? } else { vec![current.to_owned()] };
    let name = |file: &Path| file.file_name().unwrap_or_default().to_owned();
    let others = current
        .into_iter()
        .filter(|file| ![old, new].iter().any(|system| system.join(ETC).join(name(file)).exists()));
    fs::create_dir(dir)?;
    others
        .chain(list(&new.join(ETC))?)
        .try_for_each(|file| symlink(std::path::absolute(&file)?, dir.join(name(&file))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(extra: &str) -> Description {
        let files = [config::EXAMPLE, "system.kind = \"nixos\"", extra]
            .map(|text| ("file".to_owned(), text.to_owned()));
        Description::of(&config::parse("test", &files).unwrap())
    }

    #[test]
    fn new_system_must_keep_identity_level_and_admin() {
        let old = described("");
        let assigned = Assignment { level: 3, ..Assignment::default() };
        assert_eq!(old.check_successor(&described("agent.log = \"debug\""), &assigned), Ok(()));
        for (new, expected) in [
            (described("cluster.name = \"other\""), "changes cluster.name"),
            (described("agent.state_dir = \"/other\""), "changes agent.state_dir"),
            (described("system.name = \"db\""), "changes system.name"),
            (Description { system: None, ..old.clone() }, "drops [system]"),
            (Description { level: 2, ..old.clone() }, "fleet level 2"),
            (Description { trial_formats: vec![2], ..old.clone() }, "guard"),
            (Description { has_admin: false, ..old.clone() }, "no admin"),
        ] {
            let refusal = Description { has_admin: true, ..old.clone() }
                .check_successor(&new, &assigned)
                .unwrap_err();
            assert!(refusal.contains(expected), "{refusal}");
        }
    }

    #[test]
    fn new_configuration_replaces_only_the_old_systems_files() {
        let root = tempfile::tempdir().unwrap();
        let [merged, host, old, new] =
            ["merged", "host", "old", "new"].map(|name| root.path().join(name));
        for (dir, names) in
            [(&host, &["a", "gone", "own"][..]), (&old, &["a", "gone"]), (&new, &["a"])]
        {
            fs::create_dir_all(dir.join(ETC)).unwrap();
            names.iter().for_each(|name| fs::write(dir.join(ETC).join(name), "").unwrap());
        }
        link_configuration(&merged, &host.join(ETC), &old, &new).unwrap();
        let targets: BTreeSet<_> = fs::read_dir(merged)
            .unwrap()
            .map(|it| fs::read_link(it.unwrap().path()).unwrap())
            .collect();
        assert_eq!(targets, [new.join(ETC).join("a"), host.join(ETC).join("own")].into());
    }
}
