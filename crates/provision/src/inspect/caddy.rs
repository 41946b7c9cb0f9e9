//! The state of Caddy on a host, and the sites that `setup --domain` keeps there.

pub mod access_log;
mod adapted;

use std::collections::BTreeMap;

use model::ServiceName;

pub(crate) use self::adapted::Adapted;
use super::facts::{decode_hex, version_number};
use crate::{
    Report,
    record::site::{SITE_PREFIX, Site},
};

pub(crate) const CADDYFILE: &str = "/etc/caddy/Caddyfile";
pub(crate) const SITES_DIR: &str = "/etc/caddy/deployinator";
pub(crate) const DEFAULT_PAGE: &str = include_str!("caddy/maintenance.html");
const IMPORT_LINE: &str = "import /etc/caddy/deployinator/*.caddy";

/// The Caddyfile that `setup` writes when it installs Caddy. If the user has not edited it,
/// removing the last site also uninstalls Caddy.
pub(crate) const OWN_CADDYFILE: &str = r#"# Written by "deployinator setup --install". You can add your own sites and options.
{
	# By default, every local account could change the configuration through localhost:2019.
	admin unix//run/caddy/admin.sock
	# Otherwise it logs each check of an idle port.
	log default {
		exclude http.handlers.reverse_proxy.health_checker.active
	}
}

import /etc/caddy/deployinator/*.caddy
"#;

/// Caddy's admin socket. SELinux allows it below `/run`, but not in Caddy's home, where
/// Deployinator 0.4.0 put it.
const SOCKET: &str = "/run/caddy/admin.sock";
const LEGACY_SOCKET: &str = "/var/lib/caddy/admin.sock";

pub(crate) const DROP_IN: &str = "/etc/systemd/system/caddy.service.d/deployinator.conf";
pub(crate) const OWN_DROP_IN: &str = "[Unit]
StartLimitIntervalSec=0

[Service]
RuntimeDirectory=caddy
RuntimeDirectoryMode=0700
Restart=on-failure
RestartSec=2
";

#[derive(Debug, Clone, Default)]
pub struct Caddy {
    /// The output of `caddy version`, if it is installed.
    pub version: Option<String>,
    pub is_running: bool,
    /// The `ExecStart` of Caddy's systemd unit. Empty if there is no unit.
    pub command: String,
    /// The `Restart` setting of that unit.
    pub restart: String,
    /// The remote ports of Caddy's open connections.
    pub peer_ports: Vec<u16>,
    pub caddyfile: Option<String>,
    /// The files in [`SITES_DIR`], by name.
    pub files: BTreeMap<String, String>,
    /// An interrupted command has changed these files, or the user a certificate, since Caddy has
    /// read them.
    pub is_reload_due: bool,
    /// The programs that listen on port 80 or 443.
    pub web_servers: Vec<String>,
    pub has_openssl: bool,
    pub adapted: Adapted,
}

impl Caddy {
    pub(crate) fn parse(report: &Report) -> Self {
        let text = |key| report.get(key).unwrap_or_default();
        let file = |entry: &str| {
            let (hex, name) = entry.split_once(' ')?;
            Some((name.to_owned(), decode_hex(hex).unwrap_or_default()))
        };
        Self {
            version: report.get("caddy").map(str::to_owned),
            is_running: report.get("caddy-running").is_some(),
            command: text("caddy-command").to_owned(),
            restart: text("caddy-restart").to_owned(),
            peer_ports: text("caddy-peer-ports")
                .split_whitespace()
                .filter_map(|it| it.parse().ok())
                .collect(),
            caddyfile: report.get("caddyfile").map(|hex| decode_hex(hex).unwrap_or_default()),
            files: report.all("caddy-file").filter_map(file).collect(),
            is_reload_due: report.all("pending").any(|action| action == "caddy"),
            web_servers: text("web-servers").split_whitespace().map(str::to_owned).collect(),
            has_openssl: report.get("openssl").is_some(),
            adapted: Adapted::parse(report),
        }
    }

    pub fn sites(&self) -> impl Iterator<Item = Site> {
        self.files.values().filter_map(|text| {
            serde_json::from_str(text.lines().next()?.strip_prefix(SITE_PREFIX)?).ok()
        })
    }

    pub fn site(&self, service: &ServiceName) -> Option<Site> {
        self.sites().find(|site| site.service == *service)
    }

    /// Whether Caddy is 2.9 or later, in which health checks can name their target and have
    /// thresholds. False if Caddy is not installed yet, because the version that gets installed
    /// may be older.
    pub fn is_recent(&self) -> bool {
        Some([2, 9, 0]) <= self.version.as_deref().and_then(version_number)
    }

    pub fn imports_sites(&self) -> bool {
        self.caddyfile.iter().flat_map(|text| text.lines()).any(|line| line == IMPORT_LINE)
    }

    /// The value of the global option `admin`.
    pub fn admin_endpoint(&self) -> Option<&str> {
        let mut lines = self.caddyfile.iter().flat_map(|text| text.lines());
        lines.find_map(|line| line.trim().strip_prefix("admin ")?.split_whitespace().next())
    }

    /// The files in [`SITES_DIR`] that belong to none of our sites.
    pub fn other_files(&self) -> BTreeMap<String, String> {
        let ours: Vec<String> = self.sites().flat_map(|site| site.files()).collect();
        self.files.clone().into_iter().filter(|(name, _)| !ours.contains(name)).collect()
    }

    /// Whether `setup` has installed Caddy, and Caddy serves only the sites that `setup` manages.
    pub fn is_ours(&self) -> bool {
        let is_own = |text: &String| text.replace(LEGACY_SOCKET, SOCKET) == OWN_CADDYFILE;
        self.caddyfile.as_ref().is_some_and(is_own) && self.other_files().is_empty()
    }

    /// Whether an earlier `setup` installed Caddy without the systemd drop-in that restarts it
    /// after a crash. Only the Caddyfile's first line is compared, because the user may have
    /// added sites since.
    pub(crate) fn needs_drop_in(&self) -> bool {
        let is_own = |text: &String| text.lines().next() == OWN_CADDYFILE.lines().next();
        self.version.is_some()
            && self.restart == "no"
            && self.caddyfile.as_ref().is_some_and(is_own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_site_removes_caddy_only_if_we_installed_it() {
        let file = |name: &str| {
            let site =
                format!(r#"{{"service":"{name}","domains":[],"has_acme_root":false,"ports":[]}}"#);
            (format!("{name}.caddy"), format!("{SITE_PREFIX}{site}"))
        };
        let files = ["web", "blog"].map(file).into();
        let mut caddy =
            Caddy { caddyfile: Some(OWN_CADDYFILE.to_owned()), files, ..Caddy::default() };
        assert!(caddy.is_ours());
        caddy.caddyfile = Some(IMPORT_LINE.to_owned());
        assert!(!caddy.is_ours());
    }

    #[test]
    fn caddy_installed_by_0_4_is_recognised() {
        let caddyfile = Some(OWN_CADDYFILE.replace("/run/caddy/", "/var/lib/caddy/"));
        assert!(Caddy { caddyfile, ..Caddy::default() }.is_ours());
    }
}
