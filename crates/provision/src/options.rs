//! The options of `setup`, and of the other commands that use SSH.

use std::{
    collections::BTreeMap, fmt, net::IpAddr, path::PathBuf, str::FromStr, sync::Arc, time::Duration,
};

use clap::{Args, ValueEnum};
use ipnet::IpNet;
use model::{HostId, ServiceName, definition::Definition};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use crate::commands::setup::rebuild::Restored;

use crate::record::site::{Hold, Site};

/// Files have these values in the same form as the command line.
macro_rules! stored_as_text {
    ($($name:ty),+) => {$(
        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
            }
        }
    )+};
}

stored_as_text!(Destination, Domain, Hold, TrustedProxy);

/// Options of the commands that reach hosts by SSH.
#[derive(Debug, Clone, Default, Args)]
pub struct SshArgs {
    /// SSH configuration file to use instead of ~/.ssh/config. The fleet remembers it; `default`
    /// forgets it.
    #[arg(long, value_name = "FILE")]
    pub ssh_config: Option<PathBuf>,
    /// Check the hosts and show the plan, without changing anything.
    #[arg(long)]
    pub dry_run: bool,
}

#[derive(Debug, Clone, Default, Args)]
#[command(after_help = AFTER_HELP)]
pub struct Setup {
    /// Hosts, as you pass them to ssh: USER@HOST, an alias, or ssh://USER@HOST:PORT. The user must
    /// be root or have passwordless sudo. Required for a new fleet.
    #[arg(value_name = "HOST")]
    pub hosts: Vec<Destination>,
    /// Service to add to these hosts, with the settings that other hosts have for it. Can be
    /// repeated. Default for a new fleet: those of ./deployinator.toml.
    #[arg(long, value_name = "SERVICE")]
    pub service: Vec<ServiceName>,
    /// Give new hosts only the services named with --service. By default they also get those of
    /// the oldest host.
    #[arg(long, requires = "service")]
    pub only: bool,
    /// Port that the service listens on. Omit it for a worker, or if deployinator.toml sets it.
    /// For a service with a domain, it changes the port.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// Path of the service's HTTP health check, which overrides that of deployinator.toml. Default
    /// with --port: a TCP check, which overrides it too; but none with --domain.
    #[arg(long, value_name = "PATH", requires = "port", requires = "service")]
    pub probe: Option<String>,
    /// Account that runs the service; it is created if missing. Default: that of a service with
    /// the same persistent folder, or else the service's name. An existing service can only get
    /// another service's account.
    #[arg(long, value_name = "ACCOUNT", requires = "service")]
    pub user: Option<String>,
    /// Give the services of --service the pace that new ones get: fast checks and blue-green
    /// updates for a site, and the policy keys after_canary and rollback_parallel.
    #[arg(long, requires = "service", conflicts_with = "no_domain")]
    pub fast: bool,
    /// IP addresses at which the hosts reach each other, one for each HOST, in order. Default:
    /// that of the interface at which SSH arrives, IPv4 if possible. A host that is set up with
    /// another address moves to this one.
    #[arg(long = "address", value_name = "IP", value_delimiter = ',')]
    pub addresses: Vec<IpAddr>,
    /// Port for new agents to listen on.
    #[arg(long, value_name = "PORT", default_value_t = api::DEFAULT_PORT, value_parser = clap::value_parser!(u16).range(1..))]
    pub agent_port: u16,
    /// Add the rules that the fleet needs to ufw, on hosts where it is active. No rule is removed.
    #[arg(long)]
    pub open_ports: bool,
    /// Folder with the Linux builds of deployinatord, deployinatord-keeper and deployinator; or
    /// the folder or https URL of a release's tarballs and SHA256SUMS. Default: the folder of
    /// this program.
    #[arg(long, value_name = "FOLDER")]
    pub programs: Option<PathBuf>,
    /// Build the fleet again on one new HOST, with its name and CA. This confirms that all of its
    /// hosts are permanently gone.
    #[arg(long, requires = "hosts")]
    pub rebuild: bool,
    /// With --rebuild, restore this file from `cluster backup`.
    #[arg(long, value_name = "FILE", requires = "rebuild")]
    pub from: Option<PathBuf>,
    /// Print the fleet's hosts, services, sites and policies as a file for --file.
    #[arg(long, conflicts_with_all = EDITS, conflicts_with_all = ["file", "unset", "dry_run"])]
    pub export: bool,
    /// Show how the fleet differs from this file, and apply it. What it leaves out is kept.
    #[arg(long, value_name = "FILE", conflicts_with_all = EDITS, conflicts_with = "unset")]
    pub file: Option<PathBuf>,
    /// Remove a setting, such as service.web.before_migrate, from all hosts. Can be repeated.
    #[arg(long, value_name = "KEY")]
    pub unset: Vec<String>,
    /// Do not ask for confirmation.
    #[arg(long)]
    pub yes: bool,
    /// The services of the project in the current folder, with their ports.
    #[arg(skip)]
    pub project: BTreeMap<ServiceName, Option<u16>>,
    /// That project's manifest. Empty if there is none.
    #[arg(skip)]
    pub manifest: Definition,
    /// `setup` has filled in `service` or `hosts`, so the user has not chosen what runs where.
    #[arg(skip)]
    pub is_placement_implied: bool,
    /// With `rebuild`: the host gets all services, settings and sites of this fleet.
    #[arg(skip)]
    pub restored: Option<Arc<Restored>>,
    /// The host for the sites that have lost all their front hosts.
    #[arg(skip)]
    pub spare_front: Option<HostId>,
    /// How long to wait for all hosts to join the cluster, and for a certificate.
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = humantime::parse_duration)]
    pub timeout: Duration,
    #[command(flatten)]
    pub ssh: SshArgs,
    #[command(flatten)]
    pub https: Https,
}

impl Setup {
    pub(crate) fn restores_folder(&self) -> bool {
        self.restored.as_ref().is_some_and(|restored| restored.is_from_folder)
    }

    /// Without `--service`, selects all services of the project.
    pub(crate) fn imply_services(&mut self) {
        if self.service.is_empty() {
            self.service.extend(self.manifest.services.iter().map(|service| service.name.clone()));
            self.service.sort();
            self.is_placement_implied = true;
        }
    }
}

#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "HTTPS")]
pub struct Https {
    /// Serve the service at https://DOMAIN, through Caddy on one of the hosts. Can be repeated.
    /// Replaces the service's earlier domains.
    #[arg(long = "domain", value_name = "DOMAIN", value_delimiter = ',')]
    pub domains: Vec<Domain>,
    /// Add a host that runs Caddy for the site. Can be repeated, up to three hosts. Default: those
    /// that do already, or the one that the domain points to, or the first.
    #[arg(
        long = "front",
        value_name = "NAME",
        value_delimiter = ',',
        conflicts_with = "no_domain"
    )]
    pub fronts: Vec<HostId>,
    /// Take the site off this host's Caddy, once visitors reach another one. Can be repeated.
    #[arg(
        long = "no-front",
        value_name = "NAME",
        value_delimiter = ',',
        conflicts_with = "no_domain"
    )]
    pub dropped_fronts: Vec<HostId>,
    /// Install missing packages from the hosts' distribution: Caddy for --domain, and runc for
    /// container images.
    #[arg(long)]
    pub install: bool,
    /// HTML file that visitors get, with status 503, while no host serves.
    #[arg(long, value_name = "FILE")]
    pub maintenance_page: Option<PathBuf>,
    /// Directory URL of the CA that issues the domain's certificate. It is kept for this service;
    /// `default` returns to Caddy's own, which is Let's Encrypt.
    #[arg(long, value_name = "URL", requires = "domains", value_parser = acme_directory)]
    pub acme_directory: Option<String>,
    /// PEM file with the root certificate that verifies the server of --acme-directory.
    #[arg(long, value_name = "FILE", requires = "acme_directory")]
    pub acme_root: Option<PathBuf>,
    /// Remove the service's domains from Caddy, and its balancer from the hosts.
    #[arg(long, conflicts_with_all = ["domains", "maintenance_page"])]
    pub no_domain: bool,
    #[command(flatten)]
    pub features: FeatureArgs,
}

impl Https {
    /// Whether these options may be meant to move a site to another front host, as they did in
    /// release 0.4.0. Such commands must keep working, so the checks for several front hosts
    /// then warn instead of failing.
    pub(crate) fn may_be_move(&self) -> bool {
        !self.domains.is_empty() && self.fronts.len() <= 1
    }

    /// The domains of `--domain`, or else those that the site has.
    pub(crate) fn domains_or(&self, site: Option<&Site>) -> Vec<Domain> {
        site.filter(|_| self.domains.is_empty()).map_or(&self.domains, |site| &site.domains).clone()
    }
}

// A site keeps each of these until it is given again, or disabled.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
#[group(conflicts_with = "no_domain")]
pub struct FeatureArgs {
    /// Redirect this domain of the site to the same name with or without www, or else to the
    /// site's first other domain. Can be repeated.
    #[arg(long = "redirect", value_name = "DOMAIN", value_delimiter = ',')]
    pub redirects: Vec<Domain>,
    /// Compress text responses, except event streams. The default for a new site.
    #[arg(long)]
    pub compress: bool,
    /// Keep a log of up to 30 MiB for `hosts requests`. The default for a new site.
    #[arg(long)]
    pub access_log: bool,
    /// Take the visitor's address from this proxy in front of Caddy: `cloudflare`, an address or a
    /// network. Can be repeated.
    #[arg(long = "trusted-proxy", value_name = "PROXY", value_delimiter = ',')]
    pub trusted_proxies: Vec<TrustedProxy>,
    /// File with your own Caddy directives for the site. Caddy checks it, and the site keeps it.
    #[arg(long, value_name = "FILE")]
    pub directives: Option<PathBuf>,
    /// How long a request waits while no host serves, from 3s to 10m. A new site gets 3s. With a
    /// hold, not even a GET is repeated once it has reached the service.
    #[arg(long, value_name = "DURATION")]
    pub hold: Option<Hold>,
    /// Turn off an option of the site. Can be repeated.
    #[arg(long, value_name = "OPTION", value_delimiter = ',')]
    pub disable: Vec<Feature>,
}

impl FeatureArgs {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn enables(&self, feature: Feature) -> bool {
        match feature {
            Feature::Redirect => !self.redirects.is_empty(),
            Feature::Compress => self.compress,
            Feature::AccessLog => self.access_log,
            Feature::TrustedProxy => !self.trusted_proxies.is_empty(),
            Feature::Directives => self.directives.is_some(),
            Feature::Hold => self.hold.is_some(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Feature {
    Redirect,
    Compress,
    AccessLog,
    TrustedProxy,
    Directives,
    Hold,
}

/// A proxy that appends the visitor's address to `X-Forwarded-For`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TrustedProxy {
    Cloudflare,
    Network(IpNet),
}

impl FromStr for TrustedProxy {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.eq_ignore_ascii_case("cloudflare") {
            return Ok(Self::Cloudflare);
        }
        match text.parse::<IpAddr>().map(IpNet::from).or_else(|_| text.parse::<IpNet>()) {
            Ok(network) if network.prefix_len() > 0 => Ok(Self::Network(network.trunc())),
            Ok(_) => {
                Err("every visitor could then forge an address; name only the proxy's network")
            }
            Err(_) => Err("must be `cloudflare`, an IP address, or a network such as 10.0.0.0/24"),
        }
    }
}

impl fmt::Display for TrustedProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cloudflare => f.write_str("cloudflare"),
            Self::Network(network) => network.fmt(f),
        }
    }
}

#[derive(Debug, Default, Args)]
pub struct ReplaceCa {
    /// All hosts of the fleet, as you pass them to ssh. Those that this machine has set up can be
    /// omitted.
    #[arg(value_name = "HOST")]
    pub hosts: Vec<Destination>,
    /// Name under which you become an admin. Default: your name in the fleet, or else $USER.
    #[arg(long, value_name = "NAME")]
    pub admin: Option<HostId>,
    /// Lost host to leave out. Can be repeated. The command exits with 1 until you have removed it
    /// from the fleet.
    #[arg(long, value_name = "NAME")]
    pub without: Vec<HostId>,
    /// Do not ask for confirmation.
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub ssh: SshArgs,
}

/// The value of `--acme-directory` that selects Caddy's own CAs.
pub const DEFAULT_ACME: &str = "default";

/// The options for which a fleet file has keys.
const EDITS: [&str; 11] = [
    "hosts",
    "service",
    "port",
    "addresses",
    "agent_port",
    "domains",
    "fronts",
    "dropped_fronts",
    "maintenance_page",
    "no_domain",
    "FeatureArgs",
];

const AFTER_HELP: &str = "\
The hosts join the fleet named by --fleet, or the default fleet, or a new fleet named prod.
Run it again to add hosts or to resume. Files that you have edited are kept.";

/// A DNS name that is safe to write into a Caddyfile, and to pass to a script.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Domain(String);

impl FromStr for Domain {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let name = text.trim().trim_end_matches('.').to_ascii_lowercase();
        let is_label = |label: &str| {
            (1..=63).contains(&label.len())
                && !label.starts_with('-')
                && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
        };
        if name.contains('*') {
            Err(
                "a wildcard needs ACME's DNS challenge, which the distributions' Caddy lacks; list each domain",
            )
        } else if !name.is_ascii() {
            Err("write an international name in its xn-- form")
        } else if name.parse::<IpAddr>().is_ok()
            || !name.contains('.')
            || !name.split('.').all(is_label)
        {
            Err("must be a DNS name such as shop.example.com, without https:// or a port")
        } else {
            Ok(Self(name))
        }
    }
}

impl fmt::Display for Domain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

pub(crate) fn acme_directory(url: &str) -> Result<String, &'static str> {
    let is_plain = url.chars().all(|c| c.is_ascii_graphic() && !"\"`{}\\#".contains(c));
    if url == DEFAULT_ACME || (url.starts_with("https://") && is_plain) {
        Ok(url.to_owned())
    } else {
        Err("must be an https:// URL")
    }
}

/// An SSH destination that is safe to pass to `ssh`, which may expand it in a `ProxyCommand`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Destination {
    text: String,
    /// The name that a new host gets in the fleet.
    pub name: HostId,
}

impl FromStr for Destination {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let uri = text.strip_prefix("ssh://");
        let login = uri.unwrap_or(text);
        let host = login.rsplit('@').next().unwrap_or(login);
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.@:[]".contains(c);
        if !login.chars().all(is_allowed) || login.starts_with(['-', '@']) || host.starts_with('-')
        {
            return Err("must be HOST, USER@HOST or ssh://USER@HOST:PORT".into());
        }
        if uri.is_none() && host.matches(':').count() == 1 {
            return Err(format!("to name a port, write ssh://{text}"));
        }
        let name = host.replace(['[', ']'], "").replace(':', "-").to_ascii_lowercase();
        let name =
            name.parse().map_err(|error| format!("{error}; use an alias from ~/.ssh/config"))?;
        Ok(Self { text: text.to_owned(), name })
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_named_after_its_destination() {
        for (text, name) in [
            ("h1", "h1"),
            ("ann@corp@Web1.example.com", "web1.example.com"),
            ("root@10.0.0.1", "10.0.0.1"),
            ("root@fd00::1", "fd00--1"),
            ("ssh://root@gateway:2201", "gateway-2201"),
        ] {
            assert_eq!(text.parse::<Destination>().unwrap().name.as_str(), name);
        }
    }

    #[test]
    fn a_domain_is_a_plain_dns_name() {
        assert_eq!("Shop.Example.com.".parse::<Domain>().unwrap().to_string(), "shop.example.com");
        for text in [
            "shop",
            "https://a.b",
            "a.b:443",
            "*.a.b",
            "10.0.0.1",
            "a..b",
            "a.b {",
            "-a.b",
            "bücher.de",
        ] {
            assert!(text.parse::<Domain>().is_err(), "{text}");
        }
    }

    #[test]
    fn trusted_proxy_rejects_names_and_the_whole_internet() {
        for text in ["0.0.0.0/0", "::/0", "fastly", "10.0.0.0/33", ""] {
            assert!(text.parse::<TrustedProxy>().is_err(), "{text}");
        }
    }

    #[test]
    fn options_and_shell_syntax_are_not_destinations() {
        for text in [
            "",
            "root@",
            "@h1",
            "-v",
            "root@-v",
            "ssh://-v@h1",
            "h1;id",
            "$(id)@h1",
            "a b",
            "h1:22",
        ] {
            assert!(text.parse::<Destination>().is_err(), "{text}");
        }
    }
}
