//! Detects differences between hosts in TLS, roles, signature requirements, notification targets,
//! variables and clocks, and certificates that expire soon.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::SystemTime,
};

use model::{
    HostId, ServiceName,
    fleet::{Fleet, HostService, LEVEL_3, since},
    key::KeyId,
    planner::jobs::MAX_CLOCK_SKEW_MS,
    time::WallTime,
};
use tls::{Expiries, Expiry, Stage};

/// The reason why a fleet with older agents gets no notifications.
pub(crate) const LEVEL_NOTICE: &str =
    "sends no notifications below fleet level 3: upgrade all agents";

const MAX_NOTICES: usize = 16;
const MAX_NOTICE_CHARS: usize = 1000;
const MAX_TARGETS: usize = 64;
const MAX_SERVICES: usize = 256;
const MAX_DOMAINS: usize = 256;
const MAX_DOMAIN_BYTES: usize = 253;
/// Enough for the 16 target groups that a service may have.
const MAX_BALANCER_BYTES: usize = 4096;
/// Enough for any IPv6 network.
const MAX_SOURCE_BYTES: usize = 64;

/// Facts about a host that accompany each status report.
#[derive(Debug, Clone, Default)]
pub(crate) struct HostProfile {
    /// Notices about differences between the host and its configuration files.
    pub(crate) notices: Vec<String>,
    /// A digest of the host's roles; empty without TLS.
    pub(crate) roles: String,
    /// How far the host's clock is ahead of the leader's; `None` if its agent is too old to report
    /// that.
    pub(crate) ahead_ms: Option<i64>,
    /// The keys that the host is known to use.
    pub(crate) keys: Vec<KeyId>,
    /// The expiry dates of the host's certificate and CA, if they are near.
    pub(crate) expiries: Expiries,
    /// The certificates of this front host whose renewal is overdue.
    pub(crate) site_certificates: Vec<api::v1::SiteCertificate>,
    /// The services for which the host requires signatures.
    pub(crate) signed_services: BTreeSet<String>,
    pub(crate) notify_targets: Vec<String>,
    /// The balancer that each service currently uses, formatted as in a declaration. Empty for a
    /// service without one.
    pub(crate) applied_balancers: BTreeMap<ServiceName, String>,
    /// A checksum of the variables that the host gives to each service.
    pub(crate) variables: BTreeMap<ServiceName, u32>,
    pub(crate) silent_balancers: Vec<api::v1::SilentBalancer>,
    /// The front hosts of each site, according to this host.
    pub(crate) site_fronts: Vec<api::v1::SilentBalancer>,
    pub(crate) recorded_sites: Option<api::v1::RecordedSites>,
}

impl HostProfile {
    /// The profile of a remote host. Its notices are truncated to bound the leader's memory use.
    pub(crate) fn new(roles: String, notices: &[String], ahead_ms: Option<i64>) -> Self {
        let truncate = |text: &String| {
            text.chars().filter(|c| !c.is_control()).take(MAX_NOTICE_CHARS).collect()
        };
        Self {
            roles,
            notices: notices.iter().take(MAX_NOTICES).map(truncate).collect(),
            ahead_ms,
            ..Self::default()
        }
    }

    /// Filters a remote host's notification targets, limiting their number and length to bound the
    /// leader's memory use.
    pub(crate) fn bounded_targets(names: &[String]) -> Vec<String> {
        let is_plain =
            |name: &&String| name.len() <= MAX_NOTICE_CHARS && !name.contains(char::is_control);
        names.iter().filter(is_plain).take(MAX_TARGETS).cloned().collect()
    }

    /// Filters a remote host's balancers, limiting their number and length to bound the leader's
    /// memory use.
    pub(crate) fn bounded_balancers(
        reported: &[api::v1::AppliedBalancer],
    ) -> BTreeMap<ServiceName, String> {
        let bounded =
            reported.iter().filter(|it| it.balancer.len() <= MAX_BALANCER_BYTES).take(MAX_SERVICES);
        bounded.filter_map(|it| Some((it.service.parse().ok()?, it.balancer.clone()))).collect()
    }

    /// Filters a remote host's reports of balancers that are not sending health checks. Each
    /// `source` is quoted in advice to operators, so it must look like an address.
    pub(crate) fn bounded_silent_balancers(
        reported: &[api::v1::SilentBalancer],
    ) -> Vec<api::v1::SilentBalancer> {
        let valid = reported.iter().filter(|it| {
            it.service.parse::<ServiceName>().is_ok()
                && it.source.len() <= MAX_SOURCE_BYTES
                && it.source.chars().all(|c| c.is_ascii_alphanumeric() || ".:/".contains(c))
        });
        valid.take(MAX_SERVICES).cloned().collect()
    }

    pub(crate) fn bounded_sites(mut sites: api::v1::RecordedSites) -> api::v1::RecordedSites {
        sites.fronts.retain(|it| {
            it.service.parse::<ServiceName>().is_ok() && it.host.parse::<HostId>().is_ok()
        });
        sites.fronts.truncate(MAX_SERVICES);
        sites
    }

    /// Filters a remote host's certificates. Each domain is quoted in advice to operators, so it
    /// must look like one.
    pub(crate) fn bounded_certificates(
        reported: &[api::v1::SiteCertificate],
    ) -> Vec<api::v1::SiteCertificate> {
        let valid = reported.iter().filter(|certificate| {
            let domain = &certificate.domain;
            certificate.service.parse::<ServiceName>().is_ok()
                && domain.len() <= MAX_DOMAIN_BYTES
                && domain.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
        });
        valid.take(MAX_DOMAINS).cloned().collect()
    }

    pub(crate) fn bounded_variables(
        reported: &[api::v1::VariablesDigest],
    ) -> BTreeMap<ServiceName, u32> {
        reported
            .iter()
            .take(MAX_SERVICES)
            .filter_map(|it| Some((it.service.parse().ok()?, it.digest)))
            .collect()
    }

    /// The balancer that a service currently uses on this host. For older agents, which do not
    /// report it, falls back to the host's declaration. That reflects the configuration files,
    /// which the host may not have applied yet.
    pub(crate) fn applied_balancer<'a>(
        &'a self,
        service: &ServiceName,
        host_service: &'a HostService,
    ) -> Option<&'a str> {
        self.applied_balancers
            .get(service)
            .or(host_service.declaration.balancer.as_ref())
            .map(String::as_str)
    }

    fn notification_notices(&self, level: u32, targets: &BTreeSet<&String>) -> Vec<String> {
        if level < since::NOTIFICATIONS {
            return self
                .notify_targets
                .first()
                .map(|_| LEVEL_NOTICE.to_owned())
                .into_iter()
                .collect();
        }
        let missing = targets.iter().filter(|name| !self.notify_targets.contains(name));
        missing.map(|name| format!("lacks notify.{name}, whose messages wait while this host leads: configure all hosts alike")).collect()
    }
}

/// The profiles of all hosts that have reported to the leader.
#[derive(Debug, Clone, Default)]
pub(crate) struct HostProfiles(pub BTreeMap<HostId, HostProfile>);

impl HostProfiles {
    /// The profiles without departed hosts.
    pub(crate) fn present(&self, fleet: &Fleet) -> Self {
        Self(
            fleet
                .present()
                .filter_map(|(host, _)| Some((host.clone(), self.0.get(host)?.clone())))
                .collect(),
        )
    }

    /// The hosts without TLS. Empty if no host has TLS.
    pub(crate) fn plaintext(&self) -> Vec<String> {
        let any_has_tls = self.0.values().any(|profile| !profile.roles.is_empty());
        self.hosts(|profile| any_has_tls && profile.roles.is_empty())
    }

    /// The hosts whose roles differ from those of `reference`.
    pub(crate) fn role_mismatches(&self, reference: &HostId) -> Vec<String> {
        let expected =
            self.0.get(reference).map(|profile| &profile.roles).filter(|roles| !roles.is_empty());
        self.hosts(|profile| {
            expected.is_some_and(|expected| !profile.roles.is_empty() && profile.roles != *expected)
        })
    }

    /// Whether every host has reported that it does not have this notification target.
    pub(crate) fn all_lack_target(&self, fleet: &Fleet, name: &String) -> bool {
        !self.0.is_empty()
            && fleet.present().all(|(host, _)| {
                self.0.get(host).is_some_and(|it| !it.notify_targets.contains(name))
            })
    }

    /// Each notice, with the hosts that it applies to. `expired` lists the hosts whose calls were
    /// refused because their certificates have expired.
    pub(crate) fn notices(
        &self,
        fleet: &Fleet,
        expired: &BTreeMap<HostId, Expiry>,
    ) -> Vec<api::v1::Notice> {
        let mut all: BTreeMap<String, Vec<String>> = BTreeMap::new();
        let signed: BTreeSet<&String> =
            self.0.values().flat_map(|profile| &profile.signed_services).collect();
        let targets = self
            .0
            .values()
            .flat_map(|it| &it.notify_targets)
            .chain(fleet.outbox.targets.keys())
            .collect();
        for (host, record) in fleet.present() {
            let profile = self.0.get(host);
            let expiries = profile.map(|profile| profile.expiries).unwrap_or_default();
            let certificate = expired.get(host).copied().or(expiries.certificate);
            let certificate =
                certificate.map(|it| expiry_notice("certificate", it, api::RENEW_HOST_HINT));
            let ca = expiries.ca.map(|it| expiry_notice("CA", it, api::REPLACE_CA_HINT));
            let unsigned = record.services.keys().map(ToString::to_string).filter(|service| {
                signed.contains(service)
                    && record.level >= LEVEL_3
                    && profile.is_some_and(|profile| !profile.signed_services.contains(service))
            });
            let unsigned = unsigned.map(|service| format!("runs unsigned releases of {service}, while other hosts require signatures: set service.{service}.signatures"));
            let reported = profile.into_iter().flat_map(|profile| profile.notices.iter().cloned());
            let notify =
                profile.into_iter().flat_map(|it| it.notification_notices(fleet.level, &targets));
            for text in reported.chain(certificate).chain(ca).chain(unsigned).chain(notify) {
                all.entry(text).or_default().push(host.to_string());
            }
        }
        all.extend(
            fleet.services.keys().filter_map(|service| self.variables_notice(fleet, service)),
        );
        all.into_iter().map(|(text, hosts)| api::v1::Notice { text, hosts }).collect()
    }

    /// The notice for hosts whose environment variables differ from those of most other hosts.
    /// Returns `None` if there are three or more hosts and all of them differ, because a
    /// variable is then assumed to be host-specific.
    fn variables_notice(
        &self,
        fleet: &Fleet,
        service: &ServiceName,
    ) -> Option<(String, Vec<String>)> {
        let mut groups: BTreeMap<u32, Vec<String>> = BTreeMap::new();
        for (host, _) in fleet.hosts_declaring(service) {
            if let Some(digest) =
                self.0.get(host).and_then(|profile| profile.variables.get(service))
            {
                groups.entry(*digest).or_default().push(host.to_string());
            }
        }
        let mut groups: Vec<Vec<String>> = groups.into_values().collect();
        groups.sort_by_key(|hosts| (std::cmp::Reverse(hosts.len()), hosts[0].clone()));
        let (largest, others) = groups.split_first()?;
        let text = format!(
            "gives {service} other variables than {} does: compare their environment and environment_files",
            largest[0]
        );
        (others.len() == 1 || (!others.is_empty() && largest.len() > 1))
            .then(|| (text, others.concat()))
    }

    /// The hosts whose clocks are far from most others.
    pub(crate) fn wrong_clocks(&self) -> Vec<String> {
        let median = self.median_ms();
        self.hosts(|profile| {
            profile.ahead_ms.is_some_and(|ahead| ahead.abs_diff(median) > MAX_CLOCK_SKEW_MS)
        })
    }

    /// The median of the hosts' clocks.
    pub(crate) fn median_time(&self, leader_time: WallTime) -> WallTime {
        WallTime(leader_time.0.saturating_add_signed(self.median_ms()))
    }

    /// The median offset of the hosts' clocks from the leader's. Returns 0 for fewer than three
    /// reports, so that a single host with a wrong clock cannot determine the result.
    fn median_ms(&self) -> i64 {
        let mut all: Vec<i64> = self.0.values().filter_map(|profile| profile.ahead_ms).collect();
        all.sort_unstable();
        if all.len() < 3 { 0 } else { all[all.len() / 2] }
    }

    fn hosts(&self, predicate: impl Fn(&HostProfile) -> bool) -> Vec<String> {
        self.0
            .iter()
            .filter(|(_, profile)| predicate(profile))
            .map(|(host, _)| host.to_string())
            .collect()
    }
}

/// Formats an expiry notice. It omits the time of day, so that certificates that were issued
/// together share one notice.
fn expiry_notice(subject: &str, expiry: Expiry, remedy: &str) -> String {
    let expires = if expiry.has_passed() { "expired" } else { "expires" };
    let text = format!("its {subject} {expires} on {}: {remedy}", expiry.date());
    if expiry.stage(SystemTime::now()) < Stage::Urgent {
        return text;
    }
    format!("{}, because {text}", api::v1::Notice::RENEWAL_DUE)
}
