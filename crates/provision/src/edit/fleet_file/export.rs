//! Prints the record as a fleet file, without passwords.

use std::fmt::Write as _;

use model::{HostId, ServiceName};
use toml::{Table, Value};

use super::{
    policy,
    settings::{PORT_KEYS, Values, dotted, flatten, inline_values, key, lines, parts},
};
use crate::{
    inspect::caddy::SITES_DIR,
    record::{
        FleetRecord, HostRecord,
        files::{self, CONFIG_DIR, ConfigFiles, FIXED_KEYS, service_key},
    },
};

pub(crate) const OMITTED: &str = "is set too, but may have a password.";

impl FleetRecord {
    /// The fleet's name on its hosts.
    pub fn name(&self) -> Option<HostId> {
        self.files_of(&self.hosts.first()?.name).value(&["cluster", "name"])?.as_str()?.parse().ok()
    }

    pub(crate) fn to_fleet_file(&self, default_policy: &str) -> String {
        let mut text = format!(
            "# Apply this file with: deployinator setup --file FILE\n\
             # The hosts have its attachments, in {CONFIG_DIR} and {SITES_DIR}.\n\
             version = 1\nfleet = \"{}\"\nserial = {}\n",
            crate::join(self.name()),
            self.serial
        );
        if self.disables_jobs {
            text += "jobs = false\n";
        }
        let mut on_all = self.hosts.first().map(|host| host.files.clone()).unwrap_or_default();
        on_all
            .0
            .retain(|name, text| self.hosts.iter().all(|it| it.files.0.get(name) == Some(text)));
        on_all.0.extend(self.files.0.clone());
        text += &attachments(&on_all, "");

        let mut stated = self.common_values(|_| true);
        stated.retain(|key, _| key[0] != "service");
        let mut tables = table("[settings]", stated.clone());
        for (name, service) in self.services.iter().filter(|(_, it)| !it.hosts.is_empty()) {
            let mut values = self.common_values(|host| service.hosts.contains(host));
            values.retain(|it, _| it.starts_with(&key(&["service", name.as_str()])));
            tables += &self.service_tables(name, &values, default_policy);
            stated.extend(values);
        }
        for host in &self.hosts {
            text += &self.host_tables(host, &stated, &on_all);
        }
        text + &tables
    }

    fn common_values(&self, is_selected: impl Fn(&HostId) -> bool) -> Values {
        let hosts = self.hosts.iter().filter(|host| is_selected(&host.name));
        let mut all = hosts.map(|host| inline_values(&self.files_of(&host.name).shared()));
        let mut common = all.next().unwrap_or_default();
        for other in all {
            common.retain(|key, value| other.get(key) == Some(value));
        }
        common
    }

    fn host_tables(&self, host: &HostRecord, stated: &Values, on_all: &ConfigFiles) -> String {
        let name = dotted(&key(&["host", host.name.as_str()]));
        let mut text = format!("\n[{name}]\nssh = \"{}\"\n", host.ssh);
        if let Some(address) = host.files.address() {
            let _ = writeln!(text, "address = \"{}\"", address.ip());
            if address.port() != api::DEFAULT_PORT {
                let _ = writeln!(text, "agent_port = {}", address.port());
            }
        }
        let mut own = host.files.clone();
        own.0.retain(|name, _| !on_all.0.contains_key(name));
        text += &attachments(&own, &format!("{}/", host.name));

        let mut values = inline_values(&self.files_of(&host.name));
        values.retain(|key, value| stated.get(key) != Some(value));
        // A site overrides the ports in the service's own file.
        let of_sites = |key: &[String]| {
            self.services.iter().any(|(name, it)| {
                it.ports.is_some()
                    && PORT_KEYS
                        .iter()
                        .any(|port| parts(key) == [&["service", name.as_str()], *port].concat())
            })
        };
        let overrides = inline_values(&host.files.only(files::HOST_SETTINGS_FILE));
        values.retain(|key, _| !of_sites(key) || overrides.contains_key(key));
        text + &table(&format!("[{name}.settings]"), values)
    }

    fn service_tables(&self, name: &ServiceName, values: &Values, default_policy: &str) -> String {
        let service = &self.services[name];
        let name = format!("service.{}", service_key(name));
        let hosts: Vec<&str> = service.hosts.iter().map(HostId::as_str).collect();
        let mut text = format!("\n[{name}]\nhosts = {}\n", Value::from(hosts));
        // Two services on different hosts can have different files of one name.
        let is_ambiguous =
            |file| self.services.values().filter(|it| it.files.0.contains_key(file)).count() > 1;
        let folder = if service.files.0.keys().any(is_ambiguous) {
            format!("{name}/")
        } else {
            String::new()
        };
        text += &attachments(&service.files, &folder);

        let mut values: Values =
            values.iter().map(|(key, it)| (key[2..].to_vec(), it.clone())).collect();
        if let Some(ports) = service.ports {
            for (name, port) in
                PORT_KEYS.into_iter().zip([Some(ports.port), ports.beside, Some(ports.check)])
            {
                values.extend(port.map(|port| (key(name), i64::from(port).into())));
            }
        }
        text += &table(&format!("[{name}.settings]"), values);

        if let Some(site) = service.active_site() {
            let mut keys = site.to_table();
            keys.extend(site.attachments().map(|(key, file, _)| (key.to_owned(), file.into())));
            text += &table(&format!("[{name}.site]"), flatten(&keys, &[]));
        }
        if let Some(policy) = service.policy.as_deref().and_then(files::parse) {
            text += &policy_tables(&name, &policy, default_policy);
        }
        text
    }
}

fn policy_tables(service: &str, policy: &Table, default: &str) -> String {
    let [defaults, mut values] =
        [default, policy::PACE].map(|it| flatten(&files::parse(it).unwrap_or_default(), &[]));
    let mut own = flatten(policy, &[]);
    own.retain(|key, value| {
        defaults.get(key) != Some(value) && !policy::NAMED.contains(&key[0].as_str())
    });
    values.extend(own);

    let mut text = table(&format!("[{service}.policy]"), values);
    for kind in policy::NAMED {
        for keys in policy::named_tables(policy, kind).filter_map(|(_, it)| it.as_table()) {
            text += &table(&format!("[[{service}.policy.{kind}]]"), flatten(keys, &[]));
        }
    }
    text
}

fn attachments(files: &ConfigFiles, folder: &str) -> String {
    let names = files.0.keys().filter(|name| files::is_attachment(name));
    let paths: Vec<String> = names.map(|name| format!("{folder}{name}")).collect();
    if paths.is_empty() { String::new() } else { format!("files = {}\n", Value::from(paths)) }
}

fn table(header: &str, mut values: Values) -> String {
    values.retain(|key, _| !key.is_empty() && !FIXED_KEYS.contains(&dotted(key).as_str()));
    if values.is_empty() {
        return String::new();
    }
    let (secret, public): (Values, Values) = values
        .into_iter()
        .partition(|(key, value)| files::is_secret(&dotted(key), &value.to_string()));
    let mut text = format!("\n{header}\n{}", lines(&public));
    for key in secret.keys() {
        let _ = writeln!(text, "# {} {OMITTED}", dotted(key));
    }
    text
}
