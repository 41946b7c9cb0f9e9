//! The configuration files and units that `setup` writes.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    rc::Rc,
    thread::LocalKey,
};

use config::Settings;
use model::{HostId, ServiceName};
use toml::{Table, Value};

use crate::Request;

pub const CONFIG_DIR: &str = "/etc/deployinator";
pub(crate) const TLS_DIR: &str = "/etc/deployinator/tls";
pub const HOST_FILE: &str = "10-host.toml";
pub const FLEET_FILE: &str = "20-fleet.toml";
pub const INVENTORY_FILE: &str = "30-inventory.toml";
/// The `[settings]` of a fleet file.
pub(crate) const SETTINGS_FILE: &str = "21-settings.toml";
/// A host's `settings` in a fleet file. They override those of the fleet and its services.
pub(crate) const HOST_SETTINGS_FILE: &str = "48-host-settings.toml";
/// It sorts last, so that a user's file does not turn a job on again.
pub(crate) const NO_JOBS_FILE: &str = "zz-fleet-without-jobs.toml";

pub const DEFAULT_STATE_DIR: &str = "/var/lib/deployinator";

/// The configuration keys that may not be edited, because a different value would cut the host off
/// from its fleet.
pub(crate) const FIXED_KEYS: [&str; 6] = [
    "agent.host",
    "agent.listen",
    "agent.advertise",
    "agent.state_dir",
    "cluster.name",
    "transport.tls",
];

const EDIT_ADVICE: &str =
    "# After an edit, run: deployinatord check && systemctl reload deployinatord";

const AGENT_UNIT: &str = include_str!("../../../../packaging/systemd/deployinatord.service");
/// Makes an agent unit from an earlier release drain the services at shutdown.
const SHUTDOWN_DROP_IN: &str = include_str!("shutdown.conf");

/// The path and content of each file for systemd and needrestart. They are added where missing, and
/// not replaced, because the user may have edited them.
pub(crate) const SYSTEM_FILES: [(&str, &str); 6] = [
    (
        "/etc/systemd/system/deployinator-services.service",
        include_str!("../../../../packaging/systemd/deployinator-services.service"),
    ),
    (
        "/etc/systemd/system/deployinator-drain.service",
        include_str!("../../../../packaging/systemd/deployinator-drain.service"),
    ),
    ("/etc/systemd/system/deployinatord.service", AGENT_UNIT),
    ("/etc/systemd/system/deployinatord.service.d/10-shutdown.conf", SHUTDOWN_DROP_IN),
    // The drain unit of earlier releases lacks this order.
    (
        "/etc/systemd/system/deployinator-drain.service.d/10-order.conf",
        "[Unit]\nAfter=default.target\n",
    ),
    // The Debian package owns `deployinator.conf`.
    (
        "/etc/needrestart/conf.d/deployinator-setup.conf",
        include_str!("../../../../packaging/needrestart.conf"),
    ),
];

/// The requests that install some of the files for systemd and needrestart.
pub fn install_system_files(files: &[(&str, &'static str)]) -> Vec<Request<'static>> {
    let writes = files.iter().map(|(path, text)| Request::public(path, text));
    writes.chain((!files.is_empty()).then_some(Request::ReloadUnits)).collect()
}

/// A host's configuration files, by name.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct ConfigFiles(pub BTreeMap<String, String>);

impl ConfigFiles {
    /// The value of a key in the last file that sets it. Works on an incomplete configuration too.
    pub fn value(&self, path: &[&str]) -> Option<Value> {
        self.0.values().rev().find_map(|text| {
            let (first, rest) = path.split_first()?;
            rest.iter().try_fold(parse(text)?.get(*first)?, |value, key| value.get(key)).cloned()
        })
    }

    pub(crate) fn from_table(table: &Table) -> Self {
        Self([(String::new(), table.to_string())].into())
    }

    pub(crate) fn service_value(&self, service: &ServiceName, keys: &[&str]) -> Option<Value> {
        self.value(&[&["service", service.as_str()], keys].concat())
    }

    pub(crate) fn service_number(&self, service: &ServiceName, keys: &[&str]) -> Option<u16> {
        self.service_value(service, keys)?.as_integer()?.try_into().ok()
    }

    pub fn service_names(&self) -> Vec<ServiceName> {
        self.services().iter().filter_map(|name| name.parse().ok()).collect()
    }

    /// These files, cut down to the table of one service.
    pub(crate) fn part_of(&self, service: &ServiceName) -> Self {
        let part = |(name, text): (&String, &String)| {
            let table = parse(text)?;
            let own = service_table(service, services_in(&table)?.get(service.as_str())?.clone());
            Some((name.clone(), if own == *table { text.clone() } else { own.to_string() }))
        };
        Self(self.0.iter().filter_map(part).collect())
    }

    pub fn host(&self) -> Option<HostId> {
        self.value(&["agent", "host"])?.as_str()?.parse().ok()
    }

    pub fn address(&self) -> Option<SocketAddr> {
        self.value(&["agent", "advertise"])
            .or_else(|| self.value(&["agent", "listen"]))?
            .as_str()?
            .parse()
            .ok()
    }

    pub(crate) fn listen_address(&self) -> Option<SocketAddr> {
        self.value(&["agent", "listen"])?.as_str()?.parse().ok()
    }

    pub fn state_dir(&self) -> String {
        let configured = self.value(&["agent", "state_dir"]);
        configured.as_ref().and_then(Value::as_str).unwrap_or(DEFAULT_STATE_DIR).to_owned()
    }

    /// The hosts of a static inventory.
    pub fn listed_hosts(&self) -> Vec<HostId> {
        match self.settings().map(|settings| settings.inventory) {
            Ok(config::Inventory::Static { hosts }) => {
                hosts.into_iter().map(|it| it.host).collect()
            }
            _ => Vec::new(),
        }
    }

    /// The files that a new host gets copies of.
    pub fn shared(&self) -> Self {
        self.filter(|name| !is_generated(name))
    }

    /// A set with only the file `name`. Empty if there is no such file.
    pub fn only(&self, name: &str) -> Self {
        self.filter(|other| other == name)
    }

    pub(crate) fn filter(&self, is_kept: impl Fn(&str) -> bool) -> Self {
        let kept = self.0.iter().filter(|(name, _)| is_kept(name));
        Self(kept.map(|(name, text)| (name.clone(), text.clone())).collect())
    }

    /// Whether the service is behind Caddy.
    pub(crate) fn has_site(&self, service: &ServiceName) -> bool {
        self.0.contains_key(&config::https_file(service.as_str()))
    }

    /// Every key that is set, by its dotted name, with its value as TOML.
    pub fn keys(&self) -> BTreeMap<String, String> {
        cached(&KEYS, self, || config::keys(&self.sources()))
    }

    /// The absolute paths among the values, which may name files that the host needs.
    pub(crate) fn paths(&self) -> BTreeSet<String> {
        // Skip environment variables, which only the application interprets, and `.path` keys, such
        // as a probe's URL path.
        let keys = self
            .keys()
            .into_iter()
            .filter(|(key, _)| !key.contains(".environment.") && !key.ends_with(".path"));
        let values =
            keys.filter_map(|(_, value)| value.parse::<Value>().ok()).flat_map(
                |value| match value {
                    Value::Array(items) => items,
                    single => vec![single],
                },
            );
        values
            .filter_map(|value| value.as_str().filter(|it| it.starts_with('/')).map(str::to_owned))
            .collect()
    }

    /// Unlike [`Self::paths`], this has optional files, mounts and files with headers, and lacks
    /// the folders that a new host can do without.
    pub(super) fn needed_paths(&self) -> BTreeSet<String> {
        const UNNEEDED: [&str; 5] = [".path", ".sources", ".state_dir", ".first_policy", ".tls"];
        let mut keys = self.keys();
        keys.retain(|key, _| {
            !key.contains(".environment.") && !UNNEEDED.iter().any(|end| key.ends_with(end))
        });
        let strings = keys.values().flat_map(|value| value.split(['"', '\'']));
        let words =
            strings.filter_map(|text| text.trim_start_matches('-').split([':', ' ']).next());
        words.filter(|word| word.starts_with('/')).map(str::to_owned).collect()
    }

    /// The keys that `after` adds, removes or changes.
    pub fn changed_keys(&self, after: &Self) -> BTreeSet<String> {
        let old = self.keys();
        let new = after.keys();
        old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key)).cloned().collect()
    }

    /// Whether an agent with these files needs more than a reload to apply `after`.
    pub fn needs_restart(&self, after: &Self) -> bool {
        let uses_aws = |files: &Self| {
            files
                .settings()
                .is_ok_and(|settings| config::keys_needing_aws(&settings).next().is_some())
        };
        // `beside` needs a restart too, because an agent sets up a service's second port only at
        // startup.
        self.changed_keys(after)
            .iter()
            .any(|key| !config::is_reloadable(key) || key.ends_with(".beside"))
            || (uses_aws(after) && !uses_aws(self))
    }

    fn sources(&self) -> Vec<(String, String)> {
        self.0.clone().into_iter().collect()
    }

    pub fn services(&self) -> BTreeSet<String> {
        self.0.values().flat_map(|text| services_of(text)).collect()
    }

    /// These files with only the `[service.*]` tables of `services`. A file from which a table is
    /// removed is serialised again, and so loses its comments.
    pub fn with_only(self, services: &[ServiceName]) -> Self {
        let is_kept = |name: &str| services.iter().any(|service| service.as_str() == name);
        let filter = |(name, text): (String, String)| {
            let Some(mut table) = parse(&text)
                .filter(|it| services_in(it).is_some_and(|all| !all.keys().all(|it| is_kept(it))))
                .map(Rc::unwrap_or_clone)
            else {
                return Some((name, text));
            };
            if let Some(Value::Table(mut kept)) = table.remove("service") {
                kept.retain(|name, _| is_kept(name));
                table.extend((!kept.is_empty()).then(|| ("service".to_owned(), kept.into())));
            }
            (!table.is_empty()).then(|| (name, table.to_string()))
        };
        Self(self.0.into_iter().filter_map(filter).collect())
    }

    pub fn settings(&self) -> Result<Settings, String> {
        cached(&SETTINGS, self, || {
            config::parse(CONFIG_DIR, &self.sources()).map_err(|problems| {
                problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
            })
        })
    }
}

/// Whether `setup` writes this file for each host, and keeps it up to date.
pub fn is_generated(name: &str) -> bool {
    is_derived(name) || [HOST_FILE, HOST_SETTINGS_FILE].contains(&name)
}

/// Whether the file follows from the record, which therefore does not store it.
pub fn is_derived(name: &str) -> bool {
    [INVENTORY_FILE, NO_JOBS_FILE].contains(&name) || name.starts_with("45-https-")
}

/// Whether the user has written this file. An export only names it.
pub(crate) fn is_attachment(name: &str) -> bool {
    !(is_generated(name)
        || [FLEET_FILE, SETTINGS_FILE].contains(&name)
        || name.starts_with("25-person-")
        || name.starts_with("40-service-"))
}

pub fn is_plain_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.ends_with(".toml")
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

/// Whether a value may have a password, and must stay out of repositories and CI logs.
pub(crate) fn is_secret(key: &str, value: &str) -> bool {
    let has_login = |url: &str| {
        url.split(['/', '"', ' ']).next().is_some_and(|it| it.contains('@')) || url.contains('?')
    };
    let key = format!(".{key}");
    key.contains(".environment.")
        || key.contains(".headers.")
        || value.split("://").skip(1).any(has_login)
        || ["password=", "token=", "secret=", "--password", "--token", "bearer "]
            .iter()
            .any(|word| value.to_lowercase().contains(word))
        || ["\"-p", " -p"]
            .iter()
            .flat_map(|flag| value.split(flag).skip(1))
            .any(|rest| !rest.starts_with(['"', ' ']))
}

type Cache<K, V> = RefCell<BTreeMap<K, V>>;

// A command asks many questions of the same few files, so each is parsed once.
thread_local! {
    static TABLES: Cache<String, Option<Rc<Table>>> = Cache::default();
    static KEYS: Cache<ConfigFiles, BTreeMap<String, String>> = Cache::default();
    static SETTINGS: Cache<ConfigFiles, Result<Settings, String>> = Cache::default();
}

fn cached<K: Ord + ToOwned<Owned: Ord> + ?Sized, V: Clone>(
    cache: &'static LocalKey<Cache<K::Owned, V>>,
    key: &K,
    compute: impl FnOnce() -> V,
) -> V {
    cache.with_borrow_mut(|values| match values.get(key) {
        Some(value) => value.clone(),
        None => values.entry(key.to_owned()).or_insert_with(compute).clone(),
    })
}

pub(crate) fn parse(text: &str) -> Option<Rc<Table>> {
    cached(&TABLES, text, || {
        let text = model::text::fix_line_ends(text);
        tomldepth::check(&text).ok()?;
        text.parse().ok().map(Rc::new)
    })
}

pub(crate) fn services_of(text: &str) -> Vec<String> {
    parse(text).and_then(|it| Some(services_in(&it)?.keys().cloned().collect())).unwrap_or_default()
}

fn services_in(file: &Table) -> Option<&Table> {
    file.get("service")?.as_table()
}

fn service_table(name: &ServiceName, settings: Value) -> Table {
    Table::from_iter([(
        "service".to_owned(),
        Table::from_iter([(name.to_string(), settings)]).into(),
    )])
}

/// Merges as the agent does: tables key by key, while other values are replaced.
pub(crate) fn merge(earlier: Value, later: Value) -> Value {
    match (earlier, later) {
        (Value::Table(mut merged), Value::Table(later)) => {
            for (key, value) in later {
                let value = merged
                    .remove(&key)
                    .into_iter()
                    .fold(value, |later, earlier| merge(earlier, later));
                merged.insert(key, value);
            }
            merged.into()
        }
        (_, later) => later,
    }
}

/// The content of [`HOST_FILE`]. With `wildcard`, the agent also listens on the host's other
/// addresses.
pub fn host(name: &HostId, address: SocketAddr, wildcard: Option<IpAddr>) -> String {
    let addresses = match wildcard {
        Some(ip) => {
            format!(
                "listen = \"{}\"\nadvertise = \"{address}\"",
                SocketAddr::new(ip, address.port())
            )
        }
        None => format!("listen = \"{address}\""),
    };
    format!(
        r#"# Settings of this host only. This file is not copied to new hosts.
[agent]
host = "{name}"
{addresses}
"#
    )
}

pub fn fleet(name: &HostId, admin: &HostId) -> String {
    format!(
        r#"# Keep this file the same on all hosts.
[cluster]
name = "{name}"

[transport]
tls = "{TLS_DIR}"

[access]
unlisted = "none"

[people]
{admin}
[store]
kind = "directory"
"#,
        admin = first_admin_line(admin)
    )
}

/// The line of the fleet's file that names its first admin.
pub fn first_admin_line(admin: &HostId) -> String {
    format!("\"{admin}\".role = \"admin\"\n")
}

/// A service's name as a TOML key.
pub fn service_key(name: &ServiceName) -> String {
    if name.as_str().contains('.') { format!("\"{name}\"") } else { name.to_string() }
}

pub fn person_file(name: &HostId) -> String {
    format!("25-person-{name}.toml")
}

pub fn service_file(name: &ServiceName) -> String {
    format!("40-service-{name}.toml")
}

/// The health check in a service's file. It overrides the release's.
#[derive(Clone, Copy)]
pub enum Probe<'a> {
    Http(&'a str),
    Tcp,
}

pub fn service(
    name: &ServiceName,
    user: &str,
    port: Option<u16>,
    probe: Option<Probe<'_>>,
) -> String {
    let key = service_key(name);
    let mut text = format!(
        r#"{EDIT_ADVICE}
[service.{key}]
user = {}
# Allowed sources of releases. Add a URL, or a directory on the hosts, to push from there.
sources = ["upload"]
"#,
        Value::from(user)
    );
    let Some(port) = port else { return text };
    let probe = match probe {
        Some(Probe::Http(path)) => {
            format!("probe = {{ kind = \"http\", path = {} }}\n", Value::from(path))
        }
        Some(Probe::Tcp) => "probe = { kind = \"tcp\" }\n".to_owned(),
        None => String::new(),
    };
    let check_port = if port == 8079 { 8078 } else { 8079 };
    text.push_str(&format!(
        r#"port = {port}
{probe}
# To drop no request during a rollout, use "deployinator setup --domain", or enable one of these on every host.
#
# Behind a load balancer: set "from" to its addresses, and point its health check at port {check_port}.
# "deployinatord check" then prints the configuration for HAProxy and Caddy.
# balancer = {{ kind = "check", port = {check_port}, interval = "2s", fall = 2, rise = 2, from = ["10.0.0.0/24"] }}
#
# Without one: clients wait during a restart. Needs an HTTP probe, and bin/serve must support socket activation.
# socket = "held"
"#
    ));
    text
}

pub fn inventory(hosts: &[(HostId, SocketAddr)], bootstrap_expect: usize) -> String {
    let line = |(host, address): &(HostId, SocketAddr)| {
        format!("    {{ host = \"{host}\", address = \"{address}\" }},\n")
    };
    let hosts: String = hosts.iter().map(line).collect();
    let body = format!(
        r#"# "deployinator setup" updates this file, unless you have edited it.
[cluster]
bootstrap_expect = {bootstrap_expect}

[inventory]
kind = "static"
hosts = [
{hosts}]
"#
    );
    with_checksum(&body)
}

/// Marks the text of an inventory as unedited.
pub(crate) fn with_checksum(body: &str) -> String {
    format!("{}\n{body}", checksum_line(body))
}

/// Whether the text is exactly as [`inventory`] wrote it.
pub fn is_unedited(text: &str) -> bool {
    text.split_once('\n').is_some_and(|(first, body)| first == checksum_line(body))
}

fn checksum_line(body: &str) -> String {
    format!("# checksum: {}", checksum(body.as_bytes()))
}

/// FNV-1a, which is the same in every build, unlike the standard library's hash.
pub(crate) fn checksum(bytes: &[u8]) -> String {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    format!("{:016x}", bytes.iter().fold(0xcbf2_9ce4_8422_2325, step))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_drop_in_matches_the_packaged_unit() {
        for line in SHUTDOWN_DROP_IN.lines() {
            assert!(AGENT_UNIT.lines().any(|it| it == line), "{line}");
        }
    }

    #[test]
    fn the_checksum_is_stable() {
        assert!(is_unedited("# checksum: 85944171f73967e8\nfoobar"));
        assert!(!is_unedited("# checksum: 85944171f73967e8\nfoobar\n"));
    }

    #[test]
    fn paths_are_found_except_in_probes_and_variables() {
        let text = "[service.web]\nenvironment_files = ['/etc/web.env']\nenvironment.HOME = '/srv'\nprobe.path = '/up'\n\
                    [notify.team]\nurl_file = '/etc/url'";
        let paths = ConfigFiles([("a.toml".to_owned(), text.to_owned())].into()).paths();
        assert_eq!(Vec::from_iter(paths), ["/etc/url", "/etc/web.env"]);
    }

    #[test]
    fn needed_paths_include_optional_files_mounts_and_headers() {
        let text = "store.headers = [{ url = 'https://a/b', file = '/etc/headers' }]\n[service.web]\n\
                    environment_files = ['-/etc/web.env']\nmounts = ['/srv/maps:/maps:rw']\n\
                    sources = ['/srv/releases']\nenvironment.HOME = '/srv'\nprobe.path = '/up'";
        let paths = ConfigFiles([("a.toml".to_owned(), text.to_owned())].into()).needed_paths();
        assert_eq!(Vec::from_iter(paths), ["/etc/headers", "/etc/web.env", "/srv/maps"]);
    }

    #[test]
    fn a_probe_path_cannot_add_keys() {
        let path = "/a'\" }\nuser = \"root\"\n#\\";
        let text = service(&"my.web".parse().unwrap(), "web", Some(8080), Some(Probe::Http(path)));
        let files = ConfigFiles([("a.toml".to_owned(), text)].into());
        assert_eq!(files.value(&["service", "my.web", "probe", "path"]), Some(path.into()));
        assert_eq!(files.value(&["service", "my.web", "user"]), Some("web".into()));
    }
}
