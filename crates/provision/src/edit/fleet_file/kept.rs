//! Lists what the fleet has and a file leaves out, with the command that removes it.

use toml::{Table, Value};

use super::{
    FleetFile, policy,
    settings::{Key, Values, dotted, flatten, on_hosts, parts},
};
use crate::{join, record::files};

/// The lists to which a file only adds.
const LISTS: [&str; 4] = ["hosts", "files", "domains", "fronts"];

impl FleetFile {
    /// `export` describes the fleet once this file is applied. `admin` is the user.
    pub(crate) fn kept(&self, export: &str, admin: &str) -> Vec<String> {
        let stated = entries(&self.text);
        let has_table = |table: &[String]| {
            stated.range(table.to_vec()..).next().is_some_and(|(key, _)| key.starts_with(table))
        };
        let settings: Vec<_> =
            stated.iter().map(|(key, value)| (on_hosts(key), key, value)).collect();
        let exported = entries(export);

        let mut lines = Vec::new();
        for (key, value) in exported.clone() {
            let Some(length) = (1..=key.len()).find(|length| !has_table(&key[..*length])) else {
                continue;
            };
            let setting = on_hosts(&key);
            let same = settings.iter().filter(|it| it.0 == setting && *it.2 == value);
            let is_stated =
                |host: &str| same.clone().any(|(_, key, _)| key[0] != "host" || key[1] == host);
            if hosts_of(&key, &exported).all(is_stated)
                || is_default(&parts(&setting), &value, admin)
                || is_shared_account(&setting, &value, &exported)
            {
                continue;
            }

            // The commands for settings and people act on all hosts.
            let group =
                if setting[0] == "people" && length < key.len() { &setting[..2] } else { &setting };
            let line =
                match setting[0] != "files" && settings.iter().any(|it| it.0.starts_with(group)) {
                    true => Some(format!(
                        "{}: state it here, or edit the hosts that should lack it",
                        dotted(&key)
                    )),
                    false => self.removal(&key, length),
                };
            lines.extend(line.filter(|line| !lines.contains(line)));
        }
        lines
    }

    /// The file lacks the first `length` parts of the key.
    fn removal(&self, key: &Key, length: usize) -> Option<String> {
        let setting = on_hosts(key);
        let subject = dotted(key);
        Some(match (&parts(key)[..], length) {
            (["service", name, ..], ..=2) => {
                format!("service {name}: `deployinator remove {name}`")
            }
            (["host", name, ..], 2) => {
                format!("host {name}: `deployinator hosts uninstall {name}`")
            }
            (["service", name, "hosts", host], 4) => {
                format!("{name} on {host}: `deployinator remove {name} --host {host}`")
            }
            (["service", name, "site", ..], 3) => {
                format!("the site of {name}: `deployinator setup --service {name} --no-domain`")
            }
            (["service", name, "site", rest @ ..], _) => {
                return self.site_removal(name, rest, length == key.len());
            }
            (["service", name, "policy", kind, ..], _) => {
                let subject =
                    dotted(if policy::NAMED.contains(kind) { &key[..length.max(5)] } else { key });
                format!(
                    "{subject}: delete it from the output of `deployinator policy show {name}`, and set that whole policy"
                )
            }
            // A file need not say where things run.
            (["serial"] | ["host", _, "ssh" | "address" | "agent_port"] | [.., "hosts", _], _) => {
                return None;
            }
            (["host", name, "files", file], _) => {
                format!("file {file}: `deployinator hosts configure {file} --remove --host {name}`")
            }
            (["service", name, "files", file], _) => format!(
                "file {file}: `deployinator hosts configure {file} --remove --service {name}`"
            ),
            (["files", file], _) => {
                format!("file {file}: `deployinator hosts configure {file} --remove`")
            }
            _ => match parts(&setting)[..] {
                ["people", name, ..] if length < key.len() => {
                    format!("person {name}: `deployinator people remove {name} --reason WHY`")
                }
                _ if setting == *key => format!("{subject}: state another value"),
                _ => format!("{subject}: `deployinator setup --unset '{}'`", dotted(&setting)),
            },
        })
    }

    /// `has_list` says that the file states other domains or front hosts.
    fn site_removal(&self, name: &str, key: &[&str], has_list: bool) -> Option<String> {
        let remedy = match key {
            ["fronts", _] if !has_list => return None,
            ["fronts", host] => format!("`deployinator setup --service {name} --no-front {host}`"),
            ["domains", _] if has_list => {
                let service = self.services.get(&name.parse::<model::ServiceName>().ok()?)?;
                let domains = join(&service.site.as_ref()?.domains).replace(' ', "");
                format!("`deployinator setup --service {name} --domain {domains}`")
            }
            ["directives"] => format!("`deployinator setup --service {name} --disable directives`"),
            ["hold"] => format!("`deployinator setup --service {name} --disable hold`"),
            ["redirect" | "trusted_proxy"] => "state an empty list".to_owned(),
            _ => "state another value".to_owned(),
        };
        Some(format!("service.{name}.site.{}: {remedy}", key.join(" ")))
    }
}

/// The values of a fleet file, with a key for each gate, alarm, and item of the [`LISTS`].
fn entries(text: &str) -> Values {
    let mut entries = Values::new();
    for (key, value) in flatten(&files::parse(text).unwrap_or_default(), &[]) {
        let is_list =
            key.last().is_some_and(|it| LISTS.iter().chain(&policy::NAMED).any(|list| it == list));
        let Some(items) =
            value.as_array().filter(|_| is_list && !key.iter().any(|it| it == "settings"))
        else {
            entries.insert(key, value);
            continue;
        };
        for item in items {
            let name = item.get("name").unwrap_or(item).as_str().unwrap_or_default();
            let name = match parts(&key)[..] {
                [.., "domains"] => name.trim_end_matches('.').to_lowercase(),
                _ => name.rsplit('/').next().unwrap_or(name).to_owned(),
            };
            let value = if item.is_table() { item.clone() } else { true.into() };
            entries.extend(flatten(&Table::from_iter([(name, value)]), &key));
        }
    }
    entries
}

/// The hosts to which an exported key applies.
fn hosts_of<'a>(key: &'a Key, exported: &'a Values) -> impl Iterator<Item = &'a str> {
    exported.keys().filter_map(|other| match (key[0].as_str(), &parts(other)[..]) {
        ("service", ["service", name, "hosts", host]) => (*name == key[1]).then_some(*host),
        ("service", _) => None,
        (table, ["host", host, "ssh"]) => (table != "host" || *host == key[1]).then_some(*host),
        _ => None,
    })
}

/// Whether the setting gives a service the account of another one, as `setup` does for a shared
/// folder.
fn is_shared_account(setting: &Key, value: &Value, exported: &Values) -> bool {
    let is_account = |key: &Key| matches!(parts(key)[..], ["service", _, "user"]);
    let mut others = exported.iter().map(|(key, value)| (on_hosts(key), value));
    is_account(setting)
        && others.any(|(key, other)| is_account(&key) && key != *setting && other == value)
}

/// Whether `setup` chooses this value if a file has none.
fn is_default(key: &[&str], value: &Value, admin: &str) -> bool {
    match (key, value.to_string().trim_matches('"')) {
        (["people", name, "role"], "admin") => *name == admin,
        (["service", name, "user"], user) => *name == user,
        (["store", "kind"], "directory")
        | (["access", "unlisted"], "none")
        | (["service", _, "sources"], r#"["upload"]"#)
        | (["service", _, "port" | "beside"] | [.., "balancer", "port"], _)
        | ([.., "site", "compress" | "access_log"], "true")
        | ([.., "site", "hold"], "3s")
        | ([.., "gate", _, "at"], "start")
        | ([.., "gate", _, "zone"], "UTC")
        | ([.., "gate", _, "every_weeks"], "1")
        | ([.., "alarm", _, "lasting"], "1m")
        | ([.., "alarm", _, "then"], "halt")
        | ([.., "policy", "after_canary"], _)
        | ([.., "policy", "probation"], "0s" | "5m")
        | ([.., "policy", "rollback_parallel"], "1" | "100") => true,
        _ => false,
    }
}
