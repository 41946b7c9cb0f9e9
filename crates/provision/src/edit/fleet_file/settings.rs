//! Writes a fleet file's `settings` and `files` into a host's files.

use std::collections::BTreeMap;

use api::Failure;
use model::{HostId, ServiceName};
use toml::{Table, Value};

use super::{Attachment, FleetFile};
use crate::record::{
    FleetRecord,
    files::{self, ConfigFiles, FIXED_KEYS, FLEET_FILE, HOST_SETTINGS_FILE, SETTINGS_FILE},
};

pub(crate) type Key = Vec<String>;
pub(crate) type Values = BTreeMap<Key, Value>;

/// The keys of a service that its site owns, if it has one.
pub(crate) const PORT_KEYS: [&[&str]; 3] = [&["port"], &["beside"], &["balancer", "port"]];

pub(crate) fn key(parts: &[&str]) -> Key {
    parts.iter().map(|part| (*part).to_owned()).collect()
}

pub(super) fn parts(key: &[String]) -> Vec<&str> {
    key.iter().map(String::as_str).collect()
}

/// The values in a table and its subtables, with `prefix` before their keys.
pub(crate) fn flatten(table: &Table, prefix: &[String]) -> Values {
    let mut values = Values::new();
    for (name, value) in table {
        let key = [prefix, std::slice::from_ref(name)].concat();
        match value {
            Value::Table(inner) if !inner.is_empty() => values.extend(flatten(inner, &key)),
            _ => values.extend([(key, value.clone())]),
        }
    }
    values
}

/// A key as TOML spells it.
pub(crate) fn dotted(key: &[String]) -> String {
    let is_bare = |part: &str| part.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    let spell = |part: &String| {
        if is_bare(part) { part.clone() } else { Value::from(part.as_str()).to_string() }
    };
    key.iter().map(spell).collect::<Vec<_>>().join(".")
}

/// A setting or attachment can stand in the table of the fleet, of a service, or of a host.
pub(super) fn on_hosts(key: &Key) -> Key {
    match parts(key)[..] {
        ["settings", ..] => key[1..].to_vec(),
        ["host", _, "settings", ..] => key[3..].to_vec(),
        ["service", _, "settings", ..] => [&key[..2], &key[3..]].concat(),
        ["host" | "service", _, "files", _] => key[2..].to_vec(),
        _ => key.clone(),
    }
}

/// One `key = value` line for each value.
pub(crate) fn lines(values: &Values) -> String {
    values
        .iter()
        .map(|(key, value)| format!("{} = {value}\n", dotted(key)))
        .collect::<Vec<_>>()
        .concat()
}

fn values_in(text: &str) -> Values {
    flatten(&files::parse(text).unwrap_or_default(), &[])
}

/// The values in the files of `setup`.
pub(super) fn inline_values(files: &ConfigFiles) -> Values {
    let own = files.0.iter().filter(|(name, _)| !files::is_attachment(name));
    own.flat_map(|(_, text)| values_in(text)).collect()
}

/// Changes a file's values. Its comment lines move to the top.
pub(crate) fn rewrite(text: &mut String, change: impl FnOnce(&mut Values)) {
    let mut values = values_in(text);
    change(&mut values);
    if values != values_in(text) {
        let comments =
            text.lines().filter(|line| line.starts_with('#')).flat_map(|line| [line, "\n"]);
        *text = comments.collect::<String>() + &lines(&values);
    }
}

/// Adds the values of `part` that a file lacks. Both texts stay as they are if TOML allows that.
pub(crate) fn add_missing(text: &mut String, part: &str) {
    let [Some(own), Some(added)] = [text.as_str(), part].map(files::parse) else { return };
    let merged = files::merge(Table::clone(&added).into(), Table::clone(&own).into());
    let merged = merged.as_table().map(|table| flatten(table, &[])).unwrap_or_default();
    let appended = format!("{text}\n{part}");
    if values_in(&appended) == merged {
        *text = appended;
    } else {
        rewrite(text, |values| *values = merged);
    }
}

/// Removes a key or table from the files of `setup`.
pub(crate) fn unset(files: &mut ConfigFiles, name: &str) {
    let is_named = |key: &Key| (1..=key.len()).any(|length| dotted(&key[..length]) == name);
    for (_, text) in files.0.iter_mut().filter(|(file, _)| !files::is_attachment(file)) {
        rewrite(text, |values| values.retain(|key, _| !is_named(key)));
    }
}

/// The probes and balancers to which `new` gives another `kind`.
fn other_kinds(new: &Values, old: &Values) -> Vec<Key> {
    let changed = new.iter().filter(|(key, value)| {
        matches!(parts(key)[..], ["service", _, _, "kind"])
            && old.get(*key).is_some_and(|it| it != *value)
    });
    changed.map(|(key, _)| key[..3].to_vec()).collect()
}

/// Whether the key would be invalid once `table` has another kind.
fn depends_on_kind(key: &Key, table: &Key) -> bool {
    key.starts_with(table) && parts(key)[2..] != ["probe", "timeout"]
}

fn set(files: &mut ConfigFiles, wanted: &Values, is_for_host: bool) {
    let current = |files: &ConfigFiles| {
        inline_values(&if is_for_host { files.clone() } else { files.shared() })
    };
    for table in other_kinds(wanted, &current(files)) {
        for key in current(files).keys().filter(|key| depends_on_kind(key, &table)) {
            unset(files, &dotted(key));
        }
    }

    let current = current(files);
    for (key, value) in wanted.iter().filter(|(key, value)| current.get(*key) != Some(value)) {
        let is_empty_table = value.is_table() && current.keys().any(|it| it.starts_with(key));
        if is_empty_table {
            continue;
        }
        let file = if is_for_host { HOST_SETTINGS_FILE.to_owned() } else { home_of(key, files) };
        rewrite(files.0.entry(file).or_default(), |values| {
            values.retain(|other, _| !other.starts_with(key) && !key.starts_with(other));
            values.insert(key.clone(), value.clone());
        });
    }
}

/// The file for a key of the fleet or of a service.
fn home_of(key: &Key, files: &ConfigFiles) -> String {
    let has_key = |(name, text): &(String, String)| {
        name != FLEET_FILE && !files::is_attachment(name) && values_in(text).contains_key(key)
    };
    let usual = match &parts(key)[..] {
        ["service", name, ..] => name.parse().ok().map(|name| files::service_file(&name)),
        ["people", name, ..] => name.parse().ok().map(|name| files::person_file(&name)),
        _ => None,
    };
    let current = files.shared().0.into_iter().rfind(has_key).map(|(name, _)| name);
    current.or(usual).unwrap_or_else(|| SETTINGS_FILE.to_owned())
}

fn file_name(attachment: &Attachment) -> String {
    attachment.get_ref().file_name().unwrap_or_default().to_string_lossy().into_owned()
}

impl FleetFile {
    /// Each setting, with its key in this file.
    fn all_settings(&self) -> Vec<(Key, Value)> {
        let mut all = Vec::from_iter(flatten(&self.settings, &key(&["settings"])));
        for (name, it) in &self.services {
            all.extend(flatten(&it.settings, &key(&["service", name.as_str(), "settings"])));
        }
        for (name, it) in &self.hosts {
            all.extend(flatten(&it.settings, &key(&["host", name.as_str(), "settings"])));
        }
        all
    }

    pub(super) fn check_settings(&self) -> Result<(), Failure> {
        for (place, value) in self.all_settings() {
            let key = on_hosts(&place);
            let name = dotted(&key);
            let cause = if files::is_secret(&name, &value.to_string()) {
                "may have a password; move it to an attachment in `files`"
            } else if FIXED_KEYS.contains(&name.as_str())
                || key[0] == "inventory"
                || name == "cluster.bootstrap_expect"
            {
                "is set by setup itself"
            } else if place.starts_with(&self::key(&["settings", "service"])) {
                "belongs in [service.NAME.settings]"
            } else {
                continue;
            };
            return Err(self.refusal(&parts(&place), &format!("{name} {cause}")));
        }

        let is_valid = |name: String| files::is_plain_name(&name) && files::is_attachment(&name);
        match self.host_files().find(|it| !is_valid(file_name(it))) {
            Some(file) => Err(self.bad_attachment(
                file,
                "it needs a plain name that ends in .toml, and that setup does not use",
            )),
            None => Ok(()),
        }
    }

    /// Adds the line of the setting or attachment that a failure names.
    pub(crate) fn locate(&self, failure: Failure) -> Failure {
        if failure.text.starts_with(&format!("{}:", self.path.display())) {
            return failure;
        }
        let words: Vec<&str> = failure.text.split([' ', '\n', ':', ';', ',']).collect();
        if let Some(file) = self.host_files().find(|it| words.contains(&file_name(it).as_str())) {
            return self.bad_attachment(file, &failure.text);
        }

        // An unknown table is reported without the keys in it.
        let settings = self.all_settings();
        let named = settings.iter().filter_map(|(place, _)| {
            let key = on_hosts(place);
            let is_named = |length: &usize| match dotted(&key[..*length]) {
                name if *length == 1 => failure.text.contains(&format!(": {name}: ")),
                name => words.contains(&name.as_str()),
            };
            Some(((1..=key.len()).rfind(is_named)?, place))
        });
        match named.max_by_key(|(length, _)| *length) {
            Some((_, place)) => self.refusal(&parts(place), &failure.text),
            None => failure,
        }
    }

    pub(crate) fn services_of(&self, host: &HostId) -> Vec<ServiceName> {
        let own = self.services.iter().filter(|(_, table)| table.hosts.contains(host));
        own.map(|(name, _)| name.clone()).collect()
    }

    /// A value in the `settings` of a service.
    pub(crate) fn setting(&self, service: &ServiceName, name: &str) -> Option<&Value> {
        self.services.get(service)?.settings.get(name)
    }

    /// The value of one of the [`PORT_KEYS`].
    pub(crate) fn port(
        &self,
        service: &ServiceName,
        name: &[&str],
    ) -> Result<Option<u16>, Failure> {
        let Some(value) = flatten(&self.services[service].settings, &[]).remove(&key(name)) else {
            return Ok(None);
        };
        let port = value.as_integer().and_then(|it| it.try_into().ok()).filter(|port| *port > 0);
        port.map(Some).ok_or_else(|| {
            let place = [&["service", service.as_str(), "settings"], name].concat();
            self.refusal(&place, "a port must be a whole number, 1 to 65535, without quotes")
        })
    }

    /// Edits a host's files, which already have its services. Returns warnings.
    pub(crate) fn configure(
        &self,
        host: &HostId,
        files: &mut ConfigFiles,
        stored: &FleetRecord,
    ) -> Result<Vec<String>, Failure> {
        let services = files.service_names();
        let mut shared = flatten(&self.settings, &[]);
        let mut attachments: Vec<&Attachment> = self.files.iter().collect();
        for (name, table) in self.services.iter().filter(|(name, _)| services.contains(name)) {
            let mut values = flatten(&table.settings, &key(&["service", name.as_str()]));
            if table.site.is_some() || stored.site(name).is_some() {
                values.retain(|key, _| !PORT_KEYS.contains(&&parts(key)[2..]));
            }
            shared.extend(values);
            attachments.extend(&table.files);
        }
        let table = self.hosts.get(host);
        let own = table.map(|it| flatten(&it.settings, &[])).unwrap_or_default();
        attachments.extend(table.iter().flat_map(|it| &it.files));

        for table in other_kinds(&own, &shared) {
            shared.retain(|key, _| !depends_on_kind(key, &table));
        }
        set(files, &shared, false);
        set(files, &own, true);
        if let Some(added) = files.service_names().iter().find(|it| !services.contains(it)) {
            let place = ["host", host.as_str(), "settings", "service", added.as_str()];
            return Err(self.refusal(&place, &format!("{host} does not run {added}")));
        }

        for attachment in attachments {
            let name = file_name(attachment);
            let file =
                ConfigFiles([(name.clone(), self.content(attachment, files.0.get(&name))?)].into());
            let is_unknown = |it: &ServiceName| {
                !self.services.contains_key(it) && !stored.services.contains_key(it)
            };
            if let Some(unknown) = file.service_names().into_iter().find(is_unknown) {
                return Err(self.bad_attachment(attachment, &format!("no host runs {unknown}")));
            }
            files.0.remove(&name);
            files.0.extend(file.with_only(&services).0);
        }

        shared.extend(own);
        shared.retain(|key, value| {
            !value.is_table() && files.value(&parts(key)).as_ref() != Some(value)
        });
        let overridden = |key: &Key| {
            format!(
                "{} has no effect, because an attachment or a setting of this host overrides it",
                dotted(key)
            )
        };
        Ok(shared.keys().map(overridden).collect())
    }
}
