//! The state of a host, as `host.sh` reports it.

use std::{collections::BTreeMap, net::IpAddr};

use super::{files::ConfigFiles, ssh::Report};

#[derive(Debug, Clone, Default)]
pub(super) struct Facts {
    pub(super) system: String,
    pub(super) processor: String,
    /// The host's own end of the SSH connection. Behind NAT, this is its private address.
    pub(super) ssh_address: Option<IpAddr>,
    /// Empty if the host has no `ip` program.
    pub(super) addresses: Vec<IpAddr>,
    pub(super) ports_in_use: Vec<u16>,
    /// User ids by name.
    pub(super) accounts: BTreeMap<String, u32>,
    pub(super) groups: Vec<String>,
    pub(super) has_systemd: bool,
    pub(super) has_useradd: bool,
    /// An agent has run here before.
    pub(super) has_state: bool,
    pub(super) is_read_only: bool,
    pub(super) is_running: bool,
    /// The output of `deployinatord --version`, if it is installed.
    pub(super) version: Option<String>,
    pub(super) units: Vec<String>,
    pub(super) ca: Option<String>,
    pub(super) files: ConfigFiles,
}

impl Facts {
    pub(super) fn parse(report: &Report) -> Result<Self, String> {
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
            ssh_address: words("connection").nth(2).and_then(|ip| ip.parse().ok()),
            addresses: words("addresses").filter_map(|ip| ip.parse().ok()).collect(),
            ports_in_use: words("listeners").filter_map(|at| at.rsplit(':').next()?.parse().ok()).collect(),
            accounts: words("accounts").filter_map(account).collect(),
            groups: words("groups").map(str::to_owned).collect(),
            has_systemd: has("systemd"),
            has_useradd: has("useradd"),
            has_state: has("state"),
            is_read_only: has("read-only"),
            is_running: has("running"),
            version: report.get("version").map(str::to_owned),
            units: report.all("unit").map(str::to_owned).collect(),
            ca: report.get("ca").map(|hex| decode(hex).unwrap_or_default()),
            files: ConfigFiles(report.all("file").map(file).collect::<Result<_, String>>()?),
        })
    }
}

fn decode(hex: &str) -> Option<String> {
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
    fn a_malformed_file_is_an_error() {
        for line in ["file 23 ../a.toml", "file 2 a.toml", "file e9 a.toml", "file 23"] {
            assert!(parse(&[line]).is_err(), "{line}");
        }
    }
}
