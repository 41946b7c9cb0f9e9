//! Changes the hosts' configuration files: checks a draft on every host, applies it to one host at
//! a time, and restores the old files on a host where that fails.

use std::collections::BTreeSet;

use api::Failure;
use atomicfile::PRIVATE;
use config::Settings;
use model::{Role, ServiceName, orphan_notice};

use crate::{
    Report, Request, Session, collect_all,
    inspect::facts::Host,
    record::files::{CONFIG_DIR, ConfigFiles, FIXED_KEYS},
    ssh::request::Action,
};

/// The new configuration of one host.
#[derive(Clone)]
pub struct Edit {
    pub host: Host,
    pub after: ConfigFiles,
    pub settings: Settings,
    /// A running agent must be restarted to apply the edit, because a reload is not enough.
    pub(crate) needs_restart: bool,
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
        let is_admin = |settings: &Settings, name: &str| {
            settings
                .people
                .get(name)
                .is_some_and(|it| it.role == Role::Admin && it.services.is_empty())
        };
        if let Some(name) = own_name.filter(|name| !is_admin(&settings, name))
            && before.settings().is_ok_and(|before| is_admin(&before, name))
        {
            let text = format!("you, {name}, would no longer be an admin of the fleet");
            return Err(Failure::rejected(text, "ask another admin to make this change"));
        }
        let needs_restart = before.needs_restart(&after);
        Ok(Self { host, after, settings, needs_restart })
    }

    pub fn is_change(&self) -> bool {
        self.host.facts.files.0 != self.after.0 || self.host.facts.is_refresh_due
    }

    /// Whether a site must follow this edit, or the host needs a new service's account.
    pub(crate) fn needs_fleet(&self) -> bool {
        let files = &self.host.facts.files;
        // The repair of invalid files must not need other hosts.
        let Ok(Settings { services: before, .. }) = files.settings() else { return false };
        let target =
            |it: &config::Service| (it.address, it.instances, it.beside, it.balancer.clone());
        let moves = |name: &ServiceName| {
            [files, &self.after]
                .iter()
                .any(|it| it.0.contains_key(&config::https_file(name.as_str())))
                && before.get(name).map(target) != self.settings.services.get(name).map(target)
        };
        files.service_names().iter().any(moves)
            || !self.after.services().is_subset(&files.services())
    }

    /// The requests that change the files from `from` to `to`, and make a running agent load them.
    fn requests<'a>(
        &self,
        session: &Session,
        from: &ConfigFiles,
        to: &'a ConfigFiles,
    ) -> Vec<Request<'a>> {
        let mut requests = Request::replace_files(CONFIG_DIR, PRIVATE, &from.0, &to.0);
        if self.host.facts.is_running {
            let action =
                if self.needs_restart { Action::RestartAgent } else { Action::ReloadAgent };
            requests.insert(0, Request::Schedule(action));
            requests.extend([
                Request::Check,
                Request::Refresh { socket: session.rejoin_socket(&self.host) },
            ]);
        }
        requests
    }

    /// Writes the files, which must have passed [`check`]. After a failure, the host gets its old
    /// ones back.
    pub(crate) fn write(&self, session: &Session) -> Result<(), Failure> {
        if !self.is_change() {
            return Ok(());
        }
        let action = match self.host.facts.is_running {
            true if self.needs_restart => "restarting the agent; services keep running",
            true => "reloading the agent",
            false => "its agent is not running, and will read the files when it starts",
        };
        if !self.host.is_new() {
            session.progress(&format!("{}: {action}", self.host.name()));
        }

        let before = &self.host.facts.files;
        let change = self.requests(session, before, &self.after);
        let undo = self.requests(session, &self.after, before);
        let report = apply_or_restore(session, &self.host, "configuration", &change, &undo)?;
        if report.get("not-restarted").is_some() {
            session.warn(&format!(
                "{}: its agent needs a restart, which would kill its services: set KillMode=process",
                self.host.name()
            ));
        }
        Ok(())
    }
}

/// Runs `change`, and `undo` if that fails. `subject` names the files in messages.
pub(crate) fn apply_or_restore(
    session: &Session,
    host: &Host,
    subject: &str,
    change: &[Request<'_>],
    undo: &[Request<'_>],
) -> Result<Report, Failure> {
    session.run(&host.ssh, &format!("apply the {subject}"), change).map_err(|error| {
        session.progress(&format!("{}: restoring its {subject}", host.name()));
        let outcome = match session.run(&host.ssh, &format!("restore the {subject}"), undo) {
            Ok(_) => format!("{} has its old {subject} again", host.name()),
            Err(error) => Failure::from(error).text,
        };
        let failure = Failure::from(error);
        Failure { text: format!("{}\n  {outcome}", failure.text), ..failure }
    })
}

/// Lets each host's own agent check a temporary copy of the new files, and prints the warnings that
/// are new.
pub(crate) fn check(session: &Session, edits: &[Edit]) -> Result<(), Failure> {
    let checked =
        collect_all(edits.iter().filter(|edit| edit.is_change()).map(|Edit { host, after, .. }| {
            session.progress(&format!("{}: checking the new configuration", host.name()));
            let mut requests = vec![Request::BeginDraft];
            requests
                .extend(after.0.iter().map(|(name, text)| Request::Draft { name, content: text.as_bytes() }));
            requests.push(Request::CheckDraft);
            let report = session.run(&host.ssh, "check the configuration", &requests).map_err(|error| {
                error
                    .or_next("correct the file; if the agent is too old for it: `deployinator hosts upgrade`")
            })?;
            let old: BTreeSet<&str> = report.all("old-warning").collect();
            // If the draft removes a service, the agent warns that the service is no longer in its
            // configuration. That is intended here, so the warning is omitted.
            let is_new = |it: &&str| !old.contains(it) && orphan_notice::service(it).is_none();
            for warning in report.all("warning").filter(is_new) {
                session.warn(&format!("{}: {warning}", host.name()));
            }
            Ok(())
        }));
    checked.map(drop)
}

/// Warnings about the sites that these edits interrupt. Caddy has one check port for a site, so it
/// cannot follow the hosts one by one.
pub(crate) fn interruptions(edits: &[Edit]) -> BTreeSet<String> {
    let mut warnings = BTreeSet::new();
    for edit in edits {
        let has_site =
            |name: &ServiceName| edit.after.0.contains_key(&config::https_file(name.as_str()));
        for name in edit.after.service_names().into_iter().filter(has_site) {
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
