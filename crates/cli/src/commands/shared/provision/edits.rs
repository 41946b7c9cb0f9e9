//! Changes the configuration files of running hosts: checks the result on every host, then applies it to one at a time.

use std::{collections::BTreeSet, time::Duration};

use api::Exit;
use atomicfile::PRIVATE;
use config::Settings;
use model::{HostId, Role};

use super::{
    Session, cluster, collect_all,
    facts::Host,
    files::{CONFIG_DIR, ConfigFiles},
    incomplete, join,
    ssh::Requests,
};
use crate::{failure::Failure, render::warn};

/// How long the changed hosts may take to report to the leader.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// With another value for one of these, the host would leave its fleet.
const FIXED_KEYS: [&str; 6] =
    ["agent.host", "agent.listen", "agent.advertise", "agent.state_dir", "cluster.name", "transport.tls"];

/// The new configuration of one host.
pub(crate) struct Edit {
    pub(crate) host: Host,
    pub(crate) after: ConfigFiles,
    pub(crate) settings: Settings,
}

impl Edit {
    /// `own_name` is the user's name in the fleet, which must stay an admin.
    pub(crate) fn new(host: Host, after: ConfigFiles, own_name: Option<&str>) -> Result<Self, Failure> {
        let before = &host.facts.files;
        let settings = after.settings().map_err(|problems| {
            Failure::new(
                Exit::Rejected,
                format!("invalid configuration: {problems}"),
                Some("correct the file"),
            )
        })?;
        if let Some(key) = before.changed_keys(&after).iter().find(|key| FIXED_KEYS.contains(&key.as_str())) {
            let cause = format!("{key} cannot be changed, because the host would leave its fleet");
            return Err(host.refusal(&cause, "leave that key as it is"));
        }
        // The agent would only log this.
        let port = |settings: &Settings| settings.metrics.map(|metrics| metrics.listen.port());
        if let Some(taken) = port(&settings).filter(|port| host.facts.ports_in_use.contains(port))
            && before.settings().is_ok_and(|before| port(&before) != Some(taken))
        {
            return Err(
                host.refusal(&format!("port {taken} of metrics.listen is in use"), "choose another port")
            );
        }
        let is_admin = |settings: &Settings, name: &str| {
            settings.people.get(name).is_some_and(|it| it.role == Role::Admin && it.services.is_empty())
        };
        if let Some(name) = own_name.filter(|name| !is_admin(&settings, name))
            && before.settings().is_ok_and(|before| is_admin(&before, name))
        {
            let text = format!("you, {name}, would no longer be an admin of the fleet");
            return Err(Failure::new(Exit::Rejected, text, Some("ask another admin to make this change")));
        }
        Ok(Self { host, after, settings })
    }

    pub(crate) fn is_change(&self) -> bool {
        self.host.facts.files.0 != self.after.0 || self.host.facts.is_refresh_due
    }

    fn needs_restart(&self) -> bool {
        self.host.facts.files.needs_restart(&self.after)
    }

    /// The keys that change, with their old and new values.
    fn difference(&self) -> Vec<String> {
        let before = &self.host.facts.files;
        let (old, new) = (before.keys(), self.after.keys());
        let mut lines = Vec::new();
        for key in before.changed_keys(&self.after) {
            // The output may end up in the log of a CI job.
            let is_secret = key.contains(".environment.") || key.contains(".headers.");
            for (sign, value) in [('-', old.get(&key)), ('+', new.get(&key))] {
                lines.extend(
                    value.map(|value| {
                        format!("{sign} {key} = {}", if is_secret { "(hidden)" } else { value })
                    }),
                );
            }
        }
        if lines.is_empty() {
            lines.push(if self.is_change() { "no setting changes" } else { "already up to date" }.to_owned());
        }
        lines
    }

    /// The requests that change the files from `from` to `to`, and make a running agent load them.
    fn requests<'a>(&self, session: &Session<'_>, from: &ConfigFiles, to: &'a ConfigFiles) -> Requests<'a> {
        let (mut requests, is_running) = (Requests::default(), self.host.facts.is_running);
        if is_running {
            requests.push("schedule", if self.needs_restart() { "restart" } else { "reload" });
        }
        requests.replace_files(CONFIG_DIR, PRIVATE, &from.0, &to.0);
        requests.push("check", "");
        if is_running {
            requests.push("refresh", &session.rejoin_socket(&self.host));
        }
        requests
    }
}

/// The differences of all hosts, as lines. Hosts with the same difference share a heading.
pub(crate) fn differences(edits: &[Edit]) -> Vec<String> {
    let mut groups: Vec<(Vec<String>, Vec<HostId>)> = Vec::new();
    for edit in edits {
        let difference = edit.difference();
        match groups.iter_mut().find(|(known, _)| *known == difference) {
            Some((_, hosts)) => hosts.push(edit.host.name()),
            None => groups.push((difference, vec![edit.host.name()])),
        }
    }
    let lines = |(lines, hosts): (Vec<String>, _)| {
        [format!("{}:", join(hosts))].into_iter().chain(lines.into_iter().map(|line| format!("  {line}")))
    };
    groups.into_iter().flat_map(lines).collect()
}

/// Lets each host's own agent check a temporary copy of the new files, and prints the warnings that are new.
pub(crate) fn check(session: &mut Session<'_>, edits: &[Edit]) -> Result<(), Failure> {
    let checked =
        collect_all(edits.iter().filter(|edit| edit.is_change()).map(|Edit { host, after, .. }| {
            session.progress(&format!("{}: checking the new configuration", host.name()));
            let mut requests = Requests::single("begin-draft", "");
            for (name, text) in &after.0 {
                requests.push_file("draft", name, PRIVATE, text.as_bytes());
            }
            requests.push("check-draft", "");
            let report =
                session.ssh.run(&host.ssh, "check the configuration", &requests).map_err(|failure| {
                    let next =
                        "correct the file; if the agent is too old for it: `deployinator hosts upgrade`";
                    Failure { next: failure.next.or_else(|| Some(next.to_owned())), ..failure }
                })?;
            let old: BTreeSet<&str> = report.all("old-warning").collect();
            for warning in report.all("warning").filter(|warning| !old.contains(warning)) {
                warn(&format!("{}: {warning}", host.name()));
            }
            Ok(())
        }));
    checked.map(drop)
}

/// Applies the edits in order. A host that rejects its edit gets its old files back, and later hosts are left alone.
pub(crate) async fn apply(session: &mut Session<'_>, edits: &[Edit]) -> Result<(), Failure> {
    let changes: Vec<&Edit> = edits.iter().filter(|edit| edit.is_change()).collect();
    for (index, edit) in changes.iter().enumerate() {
        let (host, before) = (&edit.host, &edit.host.facts.files);
        let action = match host.facts.is_running {
            true if edit.needs_restart() => "restarting the agent; services keep running",
            true => "reloading the agent",
            false => "its agent is not running, and will read the files when it starts",
        };
        session.progress(&format!("{}: {action}", host.name()));
        let failure = match session.ssh.run(
            &host.ssh,
            "apply the configuration",
            &edit.requests(session, before, &edit.after),
        ) {
            Ok(report) => {
                let is_restart = |warning: &&str| warning.contains("KillMode");
                report
                    .all("warning")
                    .filter(is_restart)
                    .for_each(|it| warn(&format!("{}: {it}", host.name())));
                continue;
            }
            Err(failure) => failure,
        };
        session.progress(&format!("{}: restoring its configuration", host.name()));
        let restored = session.ssh.run(
            &host.ssh,
            "restore the configuration",
            &edit.requests(session, &edit.after, before),
        );
        let mut lines = vec![failure.text.clone()];
        lines.push(
            restored
                .map_or_else(|it| it.text, |_| format!("{} has its old configuration again", host.name())),
        );
        if 0 < index {
            lines.push(format!(
                "these keep the new one: {}",
                join(changes[..index].iter().map(|it| it.host.name()))
            ));
        }
        return Err(incomplete(Failure { text: lines.join("\n  "), ..failure }));
    }
    let running: Vec<_> =
        changes.iter().filter(|it| it.host.facts.is_running).map(|it| &it.settings).collect();
    if session.members.is_ok() && !running.is_empty() {
        cluster::wait(session, &running, READY_TIMEOUT).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::shared::provision::{facts::Facts, files};

    fn edit(name: &str, text: &str) -> Result<Edit, Failure> {
        let (host, address) = (name.parse().unwrap(), "10.0.0.1:7100".parse().unwrap());
        let before = [
            (files::HOST_FILE, files::host(&host, address)),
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
    fn the_difference_has_the_changed_keys_without_the_values_of_variables() {
        let text = "service.web = { run = false, port = 8080, environment.TOKEN = 'hunter2' }";
        let edits = [edit("h1", text), edit("h2", "# nothing"), edit("h3", text)].map(Result::unwrap);
        let expected = [
            "h1, h3:",
            "  + service.web.environment.TOKEN = (hidden)",
            "  - service.web.run = true",
            "  + service.web.run = false",
            "h2:",
            "  no setting changes",
        ];
        assert_eq!(differences(&edits), expected);
    }

    #[test]
    fn the_agent_restarts_only_for_keys_that_a_reload_does_not_apply() {
        assert!(!edit("h1", "people.bob.role = 'viewer'").unwrap().needs_restart());
        assert!(edit("h1", "metrics.listen = '127.0.0.1:7401'").unwrap().needs_restart());
        assert!(edit("h1", "alarms.cloudwatch = true").unwrap().needs_restart());
    }

    #[test]
    fn a_metrics_port_that_is_in_use_is_refused() {
        let failure = edit("h1", "metrics.listen = '127.0.0.1:9100'").err().unwrap();
        assert!(failure.text.contains("port 9100 of metrics.listen is in use"), "{failure:?}");
    }

    #[test]
    fn an_edit_cannot_cut_off_the_host_or_the_user() {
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
