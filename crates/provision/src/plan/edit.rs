//! The change of one host.

use std::collections::BTreeSet;

use api::Failure;
use config::Settings;
use model::{HostId, Role, ServiceName};

use crate::{
    inspect::{facts::Host, firewall::Opening},
    record::files::{ConfigFiles, FIXED_KEYS, HOST_FILE},
};

/// The new configuration of one host.
#[derive(Debug, Clone)]
pub struct Edit {
    pub host: Host,
    pub after: ConfigFiles,
    pub settings: Settings,
    /// A running agent must be restarted to apply the edit, because a reload is not enough.
    pub(crate) needs_restart: bool,
    /// The command has written the files ahead of the other hosts'.
    pub(crate) is_written: bool,
    /// Empty unless the change covers the whole fleet.
    pub(crate) setup: HostSetup,
}

/// The changes of a host beside its configuration.
#[derive(Debug, Clone, Default)]
pub(crate) struct HostSetup {
    pub(crate) accounts: BTreeSet<String>,
    pub(crate) installs_runc: bool,
    /// The rules that its firewall lacks.
    pub(crate) openings: Vec<Opening>,
    /// This run adds those rules.
    pub(crate) opens_ports: bool,
    /// The needed ports that a rule of its firewall denies.
    pub(crate) forbidden_ports: BTreeSet<u16>,
    /// A service that this run adds gets an account that `setup` has not created.
    pub(crate) borrows_account: bool,
    /// The host from which the shared files are copied.
    pub(crate) copied_from: Option<HostId>,
    pub(crate) warnings: Vec<String>,
    /// The summary's lines about the accounts of its services.
    pub(crate) notes: Vec<String>,
}

impl Edit {
    /// Validates the new files `after`. `own_name` is the current user's name in the fleet; an edit
    /// that would take away that user's admin role is rejected.
    pub fn new(host: Host, after: ConfigFiles, own_name: Option<&str>) -> Result<Self, Failure> {
        let before = &host.facts.files;
        let settings = after.settings().map_err(|problems| {
            Failure::rejected(
                format!("invalid configuration: {problems}"),
                "correct the file; change one that the hosts have with `deployinator hosts configure FILE`",
            )
        })?;
        if let Some(key) =
            before.changed_keys(&after).iter().find(|key| FIXED_KEYS.contains(&key.as_str()))
        {
            let cause = format!("{key} cannot be changed, because the host would leave its fleet");
            return Err(host.refusal(&cause, "leave that key as it is"));
        }
        // Reject a metrics port that is in use, because the agent would only log the failure to
        // bind it.
        let port = |settings: &Settings| settings.metrics.map(|metrics| metrics.listen.port());
        if let Some(taken) = port(&settings).filter(|port| host.facts.ports_in_use.contains(port))
            && before.settings().is_ok_and(|before| port(&before) != Some(taken))
        {
            return Err(host.refusal(
                &format!("port {taken} of metrics.listen is in use"),
                "choose another port",
            ));
        }
        if let Some(name) = own_name.filter(|name| !is_admin(&settings, name))
            && before.settings().is_ok_and(|before| is_admin(&before, name))
        {
            let text = format!("you, {name}, would no longer be an admin of the fleet");
            return Err(Failure::rejected(text, "ask another admin to make this change"));
        }
        let needs_restart = before.needs_restart(&after);
        Ok(Self {
            host,
            after,
            settings,
            needs_restart,
            is_written: false,
            setup: HostSetup::default(),
        })
    }

    pub fn is_change(&self) -> bool {
        let facts = &self.host.facts;
        !self.is_written && (facts.files != self.after || facts.is_refresh_due)
    }

    /// The names of the files that are new or differ, in the order in which they are written.
    pub(crate) fn written(&self) -> Vec<&str> {
        let before = &self.host.facts.files.0;
        let changed = self.after.0.iter().filter(|(name, text)| before.get(*name) != Some(text));
        let mut names: Vec<_> = changed.map(|(name, _)| name.as_str()).collect();
        names.sort_by_key(|name| *name == HOST_FILE);
        names
    }

    pub(crate) fn removed(&self) -> Vec<&str> {
        let names = self.host.facts.files.0.keys().map(String::as_str);
        names.filter(|name| !self.after.0.contains_key(*name)).collect()
    }

    /// Whether a site must follow this edit, or the host needs a new service's account.
    pub(crate) fn needs_fleet(&self) -> bool {
        let files = &self.host.facts.files;
        // The repair of invalid files must not need other hosts.
        let Ok(Settings { services: before, .. }) = files.settings() else { return false };
        let target =
            |it: &config::Service| (it.address, it.instances, it.beside, it.balancer.clone());
        let moves = |name: &ServiceName| {
            (files.has_site(name) || self.after.has_site(name))
                && before.get(name).map(target) != self.settings.services.get(name).map(target)
        };
        files.service_names().iter().any(moves)
            || !self.after.services().is_subset(&files.services())
    }
}

pub(crate) fn is_admin(settings: &Settings, name: &str) -> bool {
    settings.people.get(name).is_some_and(|it| it.role == Role::Admin && it.services.is_empty())
}

/// Warnings about the sites that these edits interrupt. Caddy has one check port for a site, so it
/// cannot follow the hosts one by one.
pub(crate) fn interruptions(edits: &[Edit]) -> BTreeSet<String> {
    let mut warnings = BTreeSet::new();
    for edit in edits {
        for name in edit.after.service_names().into_iter().filter(|it| edit.after.has_site(it)) {
            let ports = [&edit.host.facts.files, &edit.after]
                .map(|it| it.service_number(&name, &["balancer", "port"]));
            if let [Some(old), Some(new)] = ports
                && old != new
            {
                warnings.insert(format!(
                    "the check port of {name} changes from {old} to {new}, which interrupts its site until Caddy and the hosts both have it"
                ));
            }
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{inspect::facts::Facts, record::files};

    fn edit(name: &str, text: &str) -> Result<Edit, Failure> {
        let host = name.parse().unwrap();
        let address = "10.0.0.1:7100".parse().unwrap();
        let before = [
            (files::HOST_FILE, files::host(&host, address, None)),
            (files::FLEET_FILE, files::fleet(&"prod".parse().unwrap(), &"ann".parse().unwrap())),
            (files::INVENTORY_FILE, files::inventory(&[(host, address)], 1)),
            ("40.toml", "service.web = { port = 8080, run = true }".to_owned()),
        ];
        let files = ConfigFiles(before.map(|(name, text)| (name.to_owned(), text)).into());
        let mut after = files.clone();
        after.0.insert("mine.toml".to_owned(), text.to_owned());
        let host = Host {
            ssh: name.parse().unwrap(),
            requested_address: None,
            facts: Facts { files, ports_in_use: vec![9100], ..Facts::default() },
        };
        Edit::new(host, after, Some("ann"))
    }

    #[test]
    fn agent_restarts_only_for_keys_that_a_reload_does_not_apply() {
        assert!(!edit("h1", "people.bob.role = 'viewer'").unwrap().needs_restart);
        assert!(edit("h1", "metrics.listen = '127.0.0.1:7401'").unwrap().needs_restart);
        assert!(edit("h1", "alarms.cloudwatch = true").unwrap().needs_restart);
    }

    #[test]
    fn a_metrics_port_that_is_in_use_is_refused() {
        let failure = edit("h1", "metrics.listen = '127.0.0.1:9100'").err().unwrap();
        assert!(failure.text.contains("port 9100 of metrics.listen is in use"), "{failure:?}");
    }

    #[test]
    fn invalid_or_lockout_edits_are_rejected() {
        for (text, cause) in [
            ("agent.state_dir = '/srv'", "agent.state_dir cannot be changed"),
            ("people.ann.role = 'viewer'", "no longer be an admin"),
            ("people.ann.services = ['web']", "no longer be an admin"),
            ("metrcs.listen = 1", "mine.toml"),
        ] {
            let failure = edit("h1", text).err().unwrap();
            assert!(failure.text.contains(cause), "{failure:?}");
        }
    }
}
