//! A host in memory. A test in `ssh.rs` compares it with the real script.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use model::forming::{self, FormingState};

use crate::{
    Request,
    inspect::caddy::{CADDYFILE, OWN_CADDYFILE, SITES_DIR},
    record::files::{CONFIG_DIR, ConfigFiles, TLS_DIR},
    ssh::request::Action,
};

pub(super) const CLUSTER: &str = "c1";
pub(super) const SITES_PATH: &str = "/var/lib/deployinator/sites.json";

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Machine {
    pub(super) number: usize,
    pub(super) is_off: bool,
    /// Replaces the address that follows from its number.
    pub(super) new_address: Option<IpAddr>,
    pub(super) disk: BTreeMap<String, String>,
    /// The files that the running agent has loaded.
    pub(super) agent: Option<ConfigFiles>,
    /// The files that Caddy has loaded.
    pub(super) caddy: BTreeMap<String, String>,
    /// The file with the sites, as it was when the agent last loaded its files.
    pub(super) sites_at_load: Option<String>,
    accounts: BTreeSet<String>,
    claim: String,
    is_refresh_due: bool,
    is_reload_due: bool,
}

pub(super) fn report(key: &str, value: &str) -> String {
    format!("deployinator-setup {key} {value}\n")
}

fn hex(text: &str) -> String {
    let digits = text.bytes().flat_map(|byte| [byte / 16, byte % 16]);
    digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])).collect()
}

impl Machine {
    pub(crate) fn new(number: usize) -> Self {
        Self { number, ..Self::default() }
    }

    pub(super) fn address(&self) -> IpAddr {
        self.new_address.unwrap_or_else(|| format!("192.0.2.{}", self.number).parse().unwrap())
    }

    /// An agent cannot run at an address that its machine lacks.
    pub(super) fn is_running(&self) -> bool {
        let configured = self.agent.as_ref().and_then(ConfigFiles::address);
        configured.is_some_and(|at| self.new_address.is_none_or(|ip| ip == at.ip()))
    }

    pub(super) fn folder(&self, folder: &str) -> BTreeMap<String, String> {
        let prefix = format!("{folder}/");
        let files = self.disk.iter().filter_map(|(path, text)| {
            Some((path.strip_prefix(&prefix)?.to_owned(), text.clone()))
        });
        files.filter(|(name, _)| folder != CONFIG_DIR || name.ends_with(".toml")).collect()
    }

    /// Returns the output, or `None` for a failure.
    pub(crate) fn run(&mut self, request: &Request<'_>) -> Option<String> {
        let absolute = |path: &str| path.trim_start_matches('.').to_owned();
        match request {
            Request::Inspect => return Some(self.inspect()),
            Request::InspectState(_) if self.agent.is_some() => return Some(self.inspect_state()),
            Request::FindFile(path) | Request::FindCaddyFile(path)
                if self.disk.contains_key(*path) =>
            {
                return Some(report("found", path));
            }
            Request::InspectDisk(_) => return Some(report("free", "9000000")),
            Request::Write { path, content, .. } => {
                self.disk.insert(absolute(path), String::from_utf8(content.to_vec()).unwrap());
            }
            Request::Remove(path) => drop(self.disk.remove(&absolute(path))),
            Request::Claim(mark) => (*mark).clone_into(&mut self.claim),
            Request::ExpectClaim(mark) if *mark != self.claim => return None,
            Request::Schedule(Action::ReloadCaddy) => self.is_reload_due = true,
            Request::Schedule(_) => self.is_refresh_due = true,
            Request::Check => drop(ConfigFiles(self.folder(CONFIG_DIR)).settings().ok()?),
            Request::AddAccount(name) => drop(self.accounts.insert((*name).to_owned())),
            Request::Draft { content, .. } => {
                let text = String::from_utf8(content.to_vec()).unwrap();
                let file = ConfigFiles([("draft.toml".to_owned(), text)].into());
                for service in file.service_names() {
                    if let Some(user) = file.service_value(&service, &["user"]) {
                        self.accounts.get(user.as_str()?)?;
                    }
                }
            }
            Request::InstallKey { folder } => {
                let certificate = self.disk.remove(&format!("{folder}/.new/tls.crt"))?;
                self.disk.insert(format!("{folder}/tls.crt"), certificate);
            }
            Request::Refresh { .. } if !self.is_refresh_due => (),
            Request::Refresh { .. } | Request::Activate => {
                self.agent = Some(ConfigFiles(self.folder(CONFIG_DIR)));
                self.sites_at_load = self.disk.get(SITES_PATH).cloned();
                self.is_refresh_due = false;
            }
            Request::ReloadCaddy { .. } => self.caddy = self.folder(SITES_DIR),
            Request::CaddyReloaded => self.is_reload_due = false,
            Request::UninstallCaddy => {
                self.disk.retain(|path, _| !path.starts_with(SITES_DIR));
                self.caddy.clear();
            }
            Request::NewKey { .. } => {
                let key = tls::Authority::new(&"request".parse().unwrap()).unwrap();
                return Some(report("request", &hex(key.certificate())));
            }
            Request::AwaitCertificate { .. } => return Some(report("issuer", "test")),
            _ => (),
        }
        Some(String::new())
    }

    fn inspect_state(&self) -> String {
        let forming = forming::Record {
            state: FormingState::Member { cluster: CLUSTER.parse().unwrap() },
            ..Default::default()
        };
        report("identity", &format!(r#"{{"state":"{}"}}"#, self.number))
            + &report("forming", &serde_json::to_string(&forming).unwrap())
            + &report("certificate", &hex(&self.disk[&format!("{TLS_DIR}/tls.crt")]))
            + &report("bans", r#"{"bans":[]}"#)
    }

    fn inspect(&self) -> String {
        // With this version, `setup` sets no policy, which the scripted cluster would not store.
        let mut text = report("version", "deployinatord 0.4.0")
            + &report("system", "Linux")
            + &report("connection", &format!("192.0.2.99 1 {} 22", self.address()))
            + &report("claim", &self.claim)
            + &report("caddy", "v2.9.1")
            + &report("caddy-command", CADDYFILE)
            + &report("caddyfile", &hex(OWN_CADDYFILE));
        text.extend(["systemd", "useradd", "openssl", "caddy-running"].map(|key| report(key, "")));
        text.extend(self.agent.as_ref().map(|_| report("state", "")));
        text.extend(self.is_running().then(|| report("running", "")));
        text.extend(self.new_address.map(|ip| report("addresses", &format!("{ip}=eth0"))));
        let accounts = Vec::from_iter(self.accounts.iter().cloned());
        text += &report("accounts", &format!("{}:900", accounts.join(":900 ")));
        text += &report("own-accounts", &accounts.join(" "));
        text.extend(self.is_refresh_due.then(|| report("pending", "reload")));
        text.extend(self.is_reload_due.then(|| report("pending", "caddy")));

        text.extend(
            self.disk.get("/var/lib/deployinator/record.json").map(|it| report("record", it)),
        );
        text.extend(self.disk.get(&format!("{TLS_DIR}/ca.crt")).map(|it| report("ca", &hex(it))));
        text.extend(self.disk.keys().map(|path| report("system-file", path)));
        for (key, folder) in [("file", CONFIG_DIR), ("caddy-file", SITES_DIR)] {
            let files = self.folder(folder).into_iter();
            text.extend(files.map(|(name, it)| report(key, &format!("{} {name}", hex(&it)))));
        }
        text
    }
}
