//! The state of a host, as `host.sh` reports it.

use std::{collections::BTreeMap, net::IpAddr};

use model::HostId;

use super::{
    caddy::Caddy,
    files::{ConfigFiles, HOST_FILE},
    ssh::Report,
};
use crate::{args::Destination, failure::Failure};

/// An inspected host.
#[derive(Debug, Clone)]
pub(crate) struct Host {
    pub(crate) ssh: Destination,
    /// From `--address`.
    pub(crate) requested_address: Option<IpAddr>,
    pub(crate) facts: Facts,
}

impl Host {
    pub(crate) fn name(&self) -> HostId {
        self.facts.files.host().unwrap_or_else(|| self.ssh.name.clone())
    }

    /// The host file is written last, so a host stays new until its installation is complete.
    pub(crate) fn is_new(&self) -> bool {
        !self.facts.files.0.contains_key(HOST_FILE) && self.facts.files.host().is_none()
    }

    pub(crate) fn needs_programs(&self) -> bool {
        self.facts.version.is_none()
    }

    /// Whether it has an agent's configuration or state, but does not trust the CA with this certificate.
    pub(crate) fn is_foreign(&self, ca: Option<&str>) -> bool {
        let facts = &self.facts;
        let is_ours = facts.ca.as_ref().zip(ca).is_some_and(|(trusted, ours)| trusted.contains(ours));
        !is_ours && (facts.ca.is_some() || facts.has_state || facts.is_running || !self.is_new())
    }

    /// The path of its agent's socket.
    pub(crate) fn socket(&self) -> String {
        format!("{}/agent.sock", self.facts.files.state_dir())
    }

    pub(crate) fn refusal(&self, cause: &str, next: &str) -> Failure {
        Failure::new(api::Exit::Rejected, format!("{}: {cause}", self.ssh), Some(next))
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Facts {
    pub(crate) system: String,
    pub(crate) processor: String,
    /// The host's clock at the inspection, in seconds since 1970.
    pub(crate) time: u64,
    /// The host's own end of the SSH connection. Behind NAT, this is its private address.
    pub(crate) ssh_address: Option<IpAddr>,
    /// Empty if the host has no `ip` program.
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) ports_in_use: Vec<u16>,
    /// User ids by name.
    pub(crate) accounts: BTreeMap<String, u32>,
    pub(crate) groups: Vec<String>,
    pub(crate) has_systemd: bool,
    pub(crate) has_useradd: bool,
    pub(crate) has_runc: bool,
    /// An agent has run here before.
    pub(crate) has_state: bool,
    pub(crate) is_read_only: bool,
    pub(crate) is_running: bool,
    /// The output of `deployinatord --version`, if it is installed.
    pub(crate) version: Option<String>,
    /// The path of `deployinatord`, unless that is a link.
    pub(crate) program: Option<String>,
    /// An interrupted run has changed its files, and has not reloaded or restarted the agent.
    pub(crate) is_refresh_due: bool,
    pub(crate) units: Vec<String>,
    pub(crate) ca: Option<String>,
    pub(crate) files: ConfigFiles,
    pub(crate) caddy: Caddy,
}

impl Facts {
    pub(crate) fn parse(report: &Report) -> Result<Self, String> {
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
            // The name is used as a path on other hosts.
            let is_valid = name.ends_with(".toml") && !name.contains('/');
            let text =
                decode(hex).filter(|_| is_valid).ok_or_else(|| format!("{name} is not a text file"))?;
            Ok((name.to_owned(), text))
        };
        Ok(Self {
            system: text("system").to_owned(),
            processor: text("processor").to_owned(),
            time: text("time").parse().unwrap_or_default(),
            ssh_address: words("connection").nth(2).and_then(|ip| ip.parse().ok()),
            addresses: words("addresses").filter_map(|ip| ip.parse().ok()).collect(),
            ports_in_use: words("listeners").filter_map(|at| at.rsplit(':').next()?.parse().ok()).collect(),
            accounts: words("accounts").filter_map(account).collect(),
            groups: words("groups").map(str::to_owned).collect(),
            has_systemd: has("systemd"),
            has_useradd: has("useradd"),
            has_runc: has("runc"),
            has_state: has("state"),
            is_read_only: has("read-only"),
            is_running: has("running"),
            version: report.get("version").map(str::to_owned),
            program: report.get("program").filter(|_| !has("linked")).map(str::to_owned),
            is_refresh_due: report.all("pending").any(|action| action != "caddy"),
            caddy: Caddy::parse(report),
            units: report.all("unit").map(str::to_owned).collect(),
            ca: report.get("ca").map(|hex| decode(hex).unwrap_or_default()),
            files: ConfigFiles(report.all("file").map(file).collect::<Result<_, String>>()?),
        })
    }
}

/// The first version number in a program's output, such as `deployinatord 0.4.0 (1a2b3c4)` or `v2.9.1 h1:…`.
pub(crate) fn version_number(output: &str) -> Option<[u32; 3]> {
    output.split_whitespace().find_map(|word| {
        let mut parts = word.trim_start_matches('v').split(['.', '-', '+']).map(|part| part.parse().ok());
        Some([parts.next()??, parts.next()??, parts.next()??])
    })
}

pub(super) fn decode(hex: &str) -> Option<String> {
    let bytes = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok());
    model::text::decode(&bytes.collect::<Option<Vec<u8>>>()?).ok()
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
    fn facts_are_read_between_the_output_of_login_scripts() {
        let lines = [
            "systemd ",
            "system Linux",
            "connection 10.0.0.9 5 10.0.0.1 22",
            "listeners [::]:22 *:80",
            "file 230a a b.toml",
        ];
        let facts = parse(&lines).unwrap();
        assert_eq!((facts.system.as_str(), facts.has_systemd, facts.has_state), ("Linux", true, false));
        assert_eq!((facts.ssh_address, facts.ports_in_use), (Some([10, 0, 0, 1].into()), vec![22, 80]));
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
