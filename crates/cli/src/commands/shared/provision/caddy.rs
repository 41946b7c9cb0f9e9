//! The state of Caddy on a host, and the sites that `setup --domain` keeps there.
//!
//! A site's settings are in the first line of its file. So every copy of the fleet's folder sees the same sites.

use std::collections::BTreeMap;

use model::ServiceName;
use serde::{Deserialize, Serialize};

use super::{
    facts::{decode, version_number},
    ssh::{Report, Requests},
};
use crate::args::Domain;

pub(crate) const CADDYFILE: &str = "/etc/caddy/Caddyfile";
pub(crate) const SITES_DIR: &str = "/etc/caddy/deployinator";
const IMPORT_LINE: &str = "import /etc/caddy/deployinator/*.caddy";
const SITE_PREFIX: &str = "# deployinator-site ";

/// The configuration of a Caddy that `setup` installs. While it is unchanged, removing the last site uninstalls Caddy.
pub(crate) const OWN_CADDYFILE: &str = r#"# Written by "deployinator setup --install". You can add your own sites and options.
{
	# By default, every local account could change the configuration through localhost:2019.
	admin unix//var/lib/caddy/admin.sock
	# Otherwise it logs each check of an idle port.
	log default {
		exclude http.handlers.reverse_proxy.health_checker.active
	}
}

import /etc/caddy/deployinator/*.caddy
"#;

#[derive(Debug, Clone, Default)]
pub(crate) struct Caddy {
    /// The output of `caddy version`, if it is installed.
    pub(crate) version: Option<String>,
    pub(crate) is_running: bool,
    /// Its unit's `ExecStart`. Empty without a unit.
    pub(crate) command: String,
    pub(crate) caddyfile: Option<String>,
    /// The files in [`SITES_DIR`], by name.
    pub(crate) files: BTreeMap<String, String>,
    /// An interrupted run has changed these files, and has not reloaded Caddy.
    pub(crate) is_reload_due: bool,
    /// The programs that listen on port 80 or 443.
    pub(crate) web_servers: Vec<String>,
    pub(crate) has_openssl: bool,
}

/// The settings of one service's site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Site {
    pub(crate) service: ServiceName,
    pub(crate) domains: Vec<Domain>,
    pub(crate) acme_directory: Option<String>,
    pub(crate) has_acme_root: bool,
    /// All ports that Caddy sends requests to. After a change, processes use the former ones until their next start.
    pub(crate) ports: Vec<u16>,
}

impl Site {
    pub(crate) fn page_file(&self) -> String {
        format!("{}.html", self.service)
    }

    pub(crate) fn root_file(&self) -> String {
        format!("{}-acme.crt", self.service)
    }

    pub(crate) fn site_file(&self) -> String {
        format!("{}.caddy", self.service)
    }

    /// The site's own file is last, because an interrupted removal finds the others through it.
    fn files(&self) -> [String; 3] {
        [self.page_file(), self.root_file(), self.site_file()]
    }

    pub(crate) fn first_line(&self) -> String {
        format!("{SITE_PREFIX}{}", serde_json::to_string(self).expect("it has only strings and numbers"))
    }

    pub(crate) fn urls(&self) -> String {
        self.domains.iter().map(|domain| format!("https://{domain}")).collect::<Vec<_>>().join(", ")
    }
}

impl Caddy {
    pub(super) fn parse(report: &Report) -> Self {
        let text = |key| report.get(key).unwrap_or_default();
        let file = |entry: &str| {
            let (hex, name) = entry.split_once(' ')?;
            Some((name.to_owned(), decode(hex).unwrap_or_default()))
        };
        Self {
            version: report.get("caddy").map(str::to_owned),
            is_running: report.get("caddy-running").is_some(),
            command: text("caddy-command").to_owned(),
            caddyfile: report.get("caddyfile").map(|hex| decode(hex).unwrap_or_default()),
            files: report.all("caddy-file").filter_map(file).collect(),
            is_reload_due: report.all("pending").any(|action| action == "caddy"),
            web_servers: text("web-servers").split_whitespace().map(str::to_owned).collect(),
            has_openssl: report.get("openssl").is_some(),
        }
    }

    pub(crate) fn sites(&self) -> impl Iterator<Item = Site> {
        self.files
            .values()
            .filter_map(|text| serde_json::from_str(text.lines().next()?.strip_prefix(SITE_PREFIX)?).ok())
    }

    pub(crate) fn site(&self, service: &ServiceName) -> Option<Site> {
        self.sites().find(|site| site.service == *service)
    }

    /// Whether its health checks can name their target, and have thresholds. A missing Caddy may be installed in an older version.
    pub(crate) fn is_recent(&self) -> bool {
        Some([2, 9, 0]) <= self.version.as_deref().and_then(version_number)
    }

    pub(crate) fn imports_sites(&self) -> bool {
        self.caddyfile.iter().flat_map(|text| text.lines()).any(|line| line == IMPORT_LINE)
    }

    /// The value of the global option `admin`.
    pub(crate) fn admin_endpoint(&self) -> Option<&str> {
        let mut lines = self.caddyfile.iter().flat_map(|text| text.lines());
        lines.find_map(|line| line.trim().strip_prefix("admin ")?.split_whitespace().next())
    }

    /// The files in [`SITES_DIR`] that belong to none of our sites.
    pub(crate) fn other_files(&self) -> BTreeMap<String, String> {
        let ours: Vec<String> = self.sites().flat_map(|site| site.files()).collect();
        self.files.clone().into_iter().filter(|(name, _)| !ours.contains(name)).collect()
    }

    /// Whether `setup` has installed it, and it serves nothing else.
    pub(crate) fn is_ours(&self) -> bool {
        self.caddyfile.as_deref() == Some(OWN_CADDYFILE) && self.other_files().is_empty()
    }

    /// Adds the requests that remove all of our sites, if there is anything to remove.
    pub(crate) fn remove_sites(&self, requests: &mut Requests<'_>) {
        if !self.imports_sites() && self.sites().next().is_none() && !self.is_reload_due {
            return;
        }
        requests.push("schedule", "caddy");
        if self.is_ours() {
            requests.push("uninstall-caddy", "");
        } else {
            for name in self.sites().flat_map(|site| site.files()) {
                requests.push("remove", &format!("{SITES_DIR}/{name}"));
            }
            if self.other_files().is_empty() {
                requests.push("remove-import", "");
            }
            requests.push("reload-caddy", "");
        }
        requests.push("caddy-reloaded", "");
    }
}
