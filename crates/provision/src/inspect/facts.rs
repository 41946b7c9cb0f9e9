//! The state of a host, as `host.sh` reports it.

use std::{collections::BTreeMap, net::IpAddr};

use api::Failure;
use model::{HostId, ServiceName};

use super::{
    caddy::Caddy,
    firewall::Firewall,
    network::{is_public, is_shared},
};
use crate::{
    Report,
    options::Destination,
    record::{
        FleetRecord,
        files::{ConfigFiles, HOST_FILE, SYSTEM_FILES},
    },
};

/// An inspected host.
#[derive(Debug, Clone)]
pub struct Host {
    pub ssh: Destination,
    /// From `--address`.
    pub requested_address: Option<IpAddr>,
    pub facts: Facts,
}

impl Host {
    pub fn name(&self) -> HostId {
        self.facts.files.host().unwrap_or_else(|| self.ssh.name.clone())
    }

    pub fn missing_system_files(&self) -> Vec<(&'static str, &'static str)> {
        let has = |path| self.facts.system_files.iter().any(|it| it == path);
        SYSTEM_FILES.into_iter().filter(|(path, _)| !has(*path)).collect()
    }

    /// Whether the host still needs to be set up. `setup` writes [`HOST_FILE`] last, so an
    /// interrupted installation counts as new.
    pub fn is_new(&self) -> bool {
        !self.facts.files.0.contains_key(HOST_FILE) && self.facts.files.host().is_none()
    }

    /// Whether the host is known to have no agent state. The inspection checks only the default
    /// state directory, so this is false if another directory is configured.
    pub(crate) fn has_lost_state(&self) -> bool {
        !self.facts.has_state && self.facts.files.value(&["agent", "state_dir"]).is_none()
    }

    pub fn needs_programs(&self) -> bool {
        self.facts.version.is_none()
    }

    /// Whether the host belongs to another fleet: it has an agent's configuration or state, but
    /// does not trust the CA certificate `ca`.
    pub fn is_foreign(&self, ca: Option<&str>) -> bool {
        let facts = &self.facts;
        let is_ours =
            facts.ca.as_ref().zip(ca).is_some_and(|(trusted, ours)| trusted.contains(ours));
        !is_ours && (facts.ca.is_some() || facts.has_state || facts.is_running || !self.is_new())
    }

    /// A lost host's name may now lead to a bare machine, or to one of another fleet.
    pub(crate) fn is_set_up(&self, ca: Option<&str>) -> bool {
        !self.is_new() && !self.is_foreign(ca)
    }

    /// Names the host's fleet for messages, such as "fleet prod (saved here as shop)".
    pub fn describe_fleet(&self) -> String {
        match (self.facts.fleet(), &self.facts.saved_as) {
            (Some(name), Some(saved)) if name != *saved => {
                format!("fleet {name} (saved here as {saved})")
            }
            (Some(name), _) => format!("fleet {name}"),
            (None, Some(saved)) => format!("fleet {saved}"),
            (None, None) => "an unknown fleet".to_owned(),
        }
    }

    /// The value of `--fleet` that selects the host's fleet, unless it is `selected` or unknown.
    pub fn other_fleet(&self, selected: &HostId) -> Option<String> {
        let name = self.facts.saved_as.clone().or_else(|| self.facts.fleet());
        name.filter(|name| name != selected.as_str())
    }

    /// Refuses a foreign host. `otherwise` is the advice if it may be a host of `selected` with
    /// another CA.
    pub fn foreign_refusal(&self, selected: &HostId, otherwise: &str) -> Failure {
        let owner = self.describe_fleet();
        let Some(other) = self.other_fleet(selected) else {
            let cause = format!(
                "it belongs to {owner}, but its CA is not the CA of fleet {selected} on this machine"
            );
            return self.refusal(&cause, otherwise);
        };
        let next = format!(
            "a host can be in only one fleet: name another host, or select its fleet with `--fleet {other}`"
        );
        self.refusal(&format!("it belongs to {owner}, not to your fleet {selected}"), &next)
    }

    /// The path of the agent's socket on this host.
    pub fn socket(&self) -> String {
        format!("{}/agent.sock", self.facts.files.state_dir())
    }

    pub fn refusal(&self, cause: &str, next: &str) -> Failure {
        Failure::rejected(format!("{}: {cause}", self.ssh), next)
    }
}

#[derive(Debug, Clone, Default)]
pub struct Facts {
    pub system: String,
    pub processor: String,
    /// The host's clock at the inspection, in seconds since 1970.
    pub time: u64,
    /// `ID` and `ID_LIKE` of its `os-release`.
    pub distribution: Vec<String>,
    /// The host's own end of the SSH connection. Behind NAT, this is its private address.
    pub ssh_address: Option<IpAddr>,
    pub ssh_port: Option<u16>,
    /// The other end of the SSH connection, as the host sees it.
    pub ssh_client: Option<IpAddr>,
    /// The host's IP addresses, each with the name of its interface. An interface's primary
    /// address comes first. Empty if the host has no `ip` program.
    pub addresses: Vec<(IpAddr, String)>,
    pub(crate) firewall: Option<Firewall>,
    pub ports_in_use: Vec<u16>,
    /// User ids by name.
    pub accounts: BTreeMap<String, u32>,
    /// The accounts that `setup` has created.
    pub own_accounts: Vec<String>,
    pub groups: Vec<String>,
    pub has_systemd: bool,
    pub has_useradd: bool,
    pub has_runc: bool,
    pub enforces_selinux: bool,
    pub is_on_ec2: bool,
    /// An agent has run here before.
    pub has_state: bool,
    pub is_read_only: bool,
    pub is_running: bool,
    /// The output of `deployinatord --version`, if it is installed.
    pub version: Option<String>,
    /// The path of `deployinatord`, unless that is a link.
    pub program: Option<String>,
    /// An interrupted command has changed the host's files, but has not reloaded or restarted the
    /// agent.
    pub is_refresh_due: bool,
    /// The files for systemd and needrestart that the host already has, or does not need.
    pub system_files: Vec<String>,
    pub ca: Option<String>,
    /// The name under which this machine has saved the host's fleet.
    pub saved_as: Option<String>,
    pub files: ConfigFiles,
    pub caddy: Caddy,
    /// This host's copy.
    pub record: Option<FleetRecord>,
    /// The mark of the last command that changed the host.
    pub(crate) claim: String,
}

impl Facts {
    /// The fleet's name in the host's configuration.
    pub(crate) fn fleet(&self) -> Option<String> {
        Some(self.files.value(&["cluster", "name"])?.as_str()?.to_owned())
    }

    /// The service's account, if it is named after a service as `setup` names them: `web` or `web-2`.
    /// Any other name is the user's choice.
    #[must_use]
    pub fn derived_account(&self, service: &ServiceName) -> Option<String> {
        let user = self.files.service_value(service, &["user"])?.as_str()?.to_owned();
        let numbered = user.rsplit_once('-').filter(|(_, number)| number.parse::<u32>().is_ok());
        let is_source = |name: &ServiceName| {
            name.as_str() == user || numbered.is_some_and(|(base, _)| name.as_str() == base)
        };
        self.record.as_ref()?.services.keys().any(is_source).then_some(user)
    }

    pub fn parse(report: &Report) -> Result<Self, String> {
        if let Some(error) = report.get("broken") {
            return Err(format!("the installed deployinatord does not run: {error}"));
        }
        let text = |key| report.get(key).unwrap_or_default();
        let words = |key| text(key).split_whitespace();
        let has = |key| report.get(key).is_some();
        let account = |entry: &str| {
            let (name, id) = entry.split_once(':')?;
            Some((name.to_owned(), id.parse().ok()?))
        };
        let file = |entry: &str| {
            let (hex, name) = entry.split_once(' ').unwrap_or_default();
            // Validate the file name, because it is used as a path on other hosts.
            let is_valid = name.ends_with(".toml") && !name.contains('/');
            let text = decode_hex(hex)
                .filter(|_| is_valid)
                .ok_or_else(|| format!("{name} is not a text file"))?;
            Ok((name.to_owned(), text))
        };
        let address = |entry: &str| {
            let (ip, interface) = entry.split_once('=')?;
            Some((ip.parse().ok()?, interface.to_owned()))
        };
        Ok(Self {
            distribution: words("distribution").map(str::to_owned).collect(),
            firewall: Firewall::parse(report),
            saved_as: None,
            own_accounts: words("own-accounts").map(str::to_owned).collect(),
            ssh_client: words("connection").next().and_then(|ip| ip.parse().ok()),
            ssh_port: words("connection").nth(3).and_then(|port| port.parse().ok()),
            system: text("system").to_owned(),
            processor: text("processor").to_owned(),
            time: text("time").parse().unwrap_or_default(),
            ssh_address: words("connection").nth(2).and_then(|ip| ip.parse().ok()),
            addresses: words("addresses").filter_map(address).collect(),
            ports_in_use: words("listeners")
                .filter_map(|at| at.rsplit(':').next()?.parse().ok())
                .collect(),
            accounts: words("accounts").filter_map(account).collect(),
            groups: words("groups").map(str::to_owned).collect(),
            has_systemd: has("systemd"),
            has_useradd: has("useradd"),
            has_runc: has("runc"),
            enforces_selinux: has("selinux"),
            is_on_ec2: has("ec2"),
            has_state: has("state"),
            is_read_only: has("read-only"),
            is_running: has("running"),
            version: report.get("version").map(str::to_owned),
            program: report.get("program").filter(|_| !has("linked")).map(str::to_owned),
            is_refresh_due: report.all("pending").any(|action| action != "caddy"),
            caddy: Caddy::parse(report),
            record: FleetRecord::decode(text("record"))?,
            claim: text("claim").to_owned(),
            system_files: report.all("system-file").map(str::to_owned).collect(),
            ca: report.get("ca").map(|hex| decode_hex(hex).unwrap_or_default()),
            files: ConfigFiles(report.all("file").map(file).collect::<Result<_, String>>()?),
        })
    }

    pub fn has_firewall(&self) -> bool {
        self.firewall.is_some()
    }

    pub(crate) fn ips(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses.iter().map(|(ip, _)| *ip)
    }

    pub(crate) fn interface_of(&self, address: IpAddr) -> Option<&str> {
        self.addresses
            .iter()
            .find(|(ip, _)| *ip == address)
            .map(|(_, interface)| interface.as_str())
    }

    /// The IPv4 address of the interface at which SSH arrives.
    pub(crate) fn ipv4_address(&self) -> Option<IpAddr> {
        let ssh = self.ssh_address?;
        if ssh.is_ipv4() {
            return Some(ssh);
        }
        let own =
            self.addresses.iter().filter(|(_, name)| Some(name.as_str()) == self.interface_of(ssh));
        // Some providers give an IPv6-only host a shared (carrier-grade NAT) IPv4 address, which
        // other hosts cannot reach.
        let is_usable = |ip: &IpAddr| match ip {
            IpAddr::V4(v4) => !(v4.is_link_local() || (is_shared(*ip) && is_public(ssh))),
            IpAddr::V6(_) => false,
        };
        own.map(|(ip, _)| *ip).find(is_usable)
    }

    /// One of the host's public addresses, preferably IPv4.
    pub(crate) fn public_address(&self) -> Option<IpAddr> {
        self.ips().chain(self.ssh_address).filter(|ip| is_public(*ip)).min_by_key(IpAddr::is_ipv6)
    }
}

/// The first version number in a program's output, such as `deployinatord 0.4.0 (1a2b3c4)` or
/// `v2.9.1 h1:…`.
pub fn version_number(output: &str) -> Option<[u32; 3]> {
    output.split_whitespace().find_map(|word| {
        let mut parts =
            word.trim_start_matches('v').split(['.', '-', '+']).map(|part| part.parse().ok());
        Some([parts.next()??, parts.next()??, parts.next()??])
    })
}

pub(crate) fn decode_hex(hex: &str) -> Option<String> {
    let bytes =
        (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok());
    model::text::decode_exact(&bytes.collect::<Option<Vec<u8>>>()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(lines: &[&str]) -> Result<Facts, String> {
        Facts::parse(&Report(
            lines.iter().map(|line| format!("Welcome!\ndeployinator-setup {line}\n")).collect(),
        ))
    }

    #[test]
    fn parser_ignores_login_script_output() {
        let lines = [
            "systemd ",
            "system Linux",
            "connection 10.0.0.9 5 10.0.0.1 22",
            "listeners [::]:22 *:80",
            "file 230a a b.toml",
        ];
        let facts = parse(&lines).unwrap();
        assert_eq!(
            (facts.system.as_str(), facts.has_systemd, facts.has_state),
            ("Linux", true, false)
        );
        assert_eq!(
            (facts.ssh_address, facts.ports_in_use),
            (Some([10, 0, 0, 1].into()), vec![22, 80])
        );
        assert_eq!(facts.files.0["a b.toml"], "#\n");
    }

    #[test]
    fn versions_are_compared_as_numbers() {
        assert_eq!(version_number("deployinatord 0.4.0 (1a2b3c4)"), Some([0, 4, 0]));
        assert!(version_number("2.6.2") < version_number("v2.10.0-beta.1 h1:abc="));
        assert_eq!(version_number("(devel)"), None);
    }

    #[test]
    fn a_malformed_file_is_an_error() {
        for line in ["file 23 ../a.toml", "file 2 a.toml", "file e9 a.toml", "file 23"] {
            assert!(parse(&[line]).is_err(), "{line}");
        }
    }
}
