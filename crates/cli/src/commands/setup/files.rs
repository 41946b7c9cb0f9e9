//! The configuration files and units that `setup` writes.

use std::{collections::BTreeMap, net::SocketAddr};

use config::Settings;
use model::{HostId, ServiceName};
use toml::{Table, Value};

pub(super) const CONFIG_DIR: &str = "/etc/deployinator";
pub(super) const HOST_FILE: &str = "10-host.toml";
pub(super) const FLEET_FILE: &str = "20-fleet.toml";
pub(super) const INVENTORY_FILE: &str = "30-inventory.toml";

pub(super) const UNIT_DIR: &str = "/etc/systemd/system";
pub(super) const UNITS: [(&str, &str); 2] = [
    (
        "deployinator-services.service",
        include_str!("../../../../../packaging/systemd/deployinator-services.service"),
    ),
    ("deployinatord.service", include_str!("../../../../../packaging/systemd/deployinatord.service")),
];

/// A host's configuration files, by name.
#[derive(Debug, Clone, Default)]
pub(super) struct ConfigFiles(pub(super) BTreeMap<String, String>);

impl ConfigFiles {
    /// The value of a key in the last file that sets it. Works on an incomplete configuration too.
    pub(super) fn value(&self, path: &[&str]) -> Option<Value> {
        self.0.values().rev().find_map(|text| {
            tomldepth::check(text).ok()?;
            let root = Value::Table(text.parse::<Table>().ok()?);
            path.iter().try_fold(&root, |value, key| value.get(key)).cloned()
        })
    }

    pub(super) fn host(&self) -> Option<HostId> {
        self.value(&["agent", "host"])?.as_str()?.parse().ok()
    }

    pub(super) fn address(&self) -> Option<SocketAddr> {
        self.value(&["agent", "advertise"])
            .or_else(|| self.value(&["agent", "listen"]))?
            .as_str()?
            .parse()
            .ok()
    }

    /// The files that are not specific to one host.
    pub(super) fn shared(&self) -> impl Iterator<Item = (&String, &String)> {
        self.0.iter().filter(|(name, _)| ![HOST_FILE, INVENTORY_FILE].contains(&name.as_str()))
    }

    pub(super) fn settings(&self) -> Result<Settings, String> {
        let sources: Vec<_> = self.0.clone().into_iter().collect();
        config::parse(CONFIG_DIR, &sources)
            .map_err(|problems| problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))
    }
}

pub(super) fn host(name: &HostId, address: SocketAddr) -> String {
    format!(
        r#"# Settings of this host only. This file is not copied to new hosts.
[agent]
host = "{name}"
listen = "{address}"
"#
    )
}

pub(super) fn fleet(name: &HostId, admin: &HostId) -> String {
    format!(
        r#"# Keep this file the same on all hosts.
[cluster]
name = "{name}"

[transport]
tls = "{CONFIG_DIR}/tls"

[access]
unlisted = "none"

[people]
"{admin}".role = "admin"

[store]
kind = "directory"
"#
    )
}

pub(super) fn service_file(name: &ServiceName) -> String {
    format!("40-service-{name}.toml")
}

pub(super) fn service(name: &ServiceName, user: &str, port: Option<u16>, probe: Option<&str>) -> String {
    let key = if name.as_str().contains('.') { format!("\"{name}\"") } else { name.to_string() };
    let mut text = format!(
        r#"# After an edit, run: deployinatord check && systemctl reload deployinatord
[service.{key}]
user = {}
# Allowed sources of releases. Add a URL, or a directory on the hosts, to push from there.
sources = ["upload"]
"#,
        Value::from(user)
    );
    let Some(port) = port else { return text };
    let probe = match probe {
        Some(path) => format!("kind = \"http\", path = {}", Value::from(path)),
        None => "kind = \"tcp\"".to_owned(),
    };
    let check_port = if port == 8079 { 8078 } else { 8079 };
    text.push_str(&format!(
        r#"port = {port}
probe = {{ {probe} }}

# To drop no request during a rollout, enable one of these on every host.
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

pub(super) fn inventory(hosts: &[(HostId, SocketAddr)], bootstrap_expect: usize) -> String {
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
    format!("{}\n{body}", checksum_line(&body))
}

/// Whether the text is exactly as [`inventory`] wrote it.
pub(super) fn is_unedited(text: &str) -> bool {
    text.split_once('\n').is_some_and(|(first, body)| first == checksum_line(body))
}

/// FNV-1a: unlike the standard library's hash, it is the same in every build.
fn checksum_line(body: &str) -> String {
    let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    format!("# checksum: {:016x}", body.bytes().fold(0xcbf2_9ce4_8422_2325, step))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_is_stable() {
        assert!(is_unedited("# checksum: 85944171f73967e8\nfoobar"));
        assert!(!is_unedited("# checksum: 85944171f73967e8\nfoobar\n"));
    }

    #[test]
    fn a_probe_path_cannot_add_keys() {
        let path = "/a'\" }\nuser = \"root\"\n#\\";
        let text = service(&"my.web".parse().unwrap(), "web", Some(8080), Some(path));
        let files = ConfigFiles([("a.toml".to_owned(), text)].into());
        assert_eq!(files.value(&["service", "my.web", "probe", "path"]), Some(path.into()));
        assert_eq!(files.value(&["service", "my.web", "user"]), Some("web".into()));
    }
}
