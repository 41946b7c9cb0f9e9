//! The certificates of sites that have not been issued or renewed in time.

use std::{collections::BTreeMap, time::SystemTime};

use api::{format::join_truncated, v1::Notice};
use model::{HostId, ServiceName, fleet::Fleet};
use tls::{Expiry, Stage};

use crate::cluster::leadership::HostProfiles;

const MAX_LISTED_DOMAINS: usize = 3;

/// Only a restart makes every version of Caddy try again at once. `setup` checks a user's new files
/// before it loads them.
pub(crate) const HINT: &str = "on the front host, `journalctl -u caddy` shows why it was not renewed; fix that, and run \
     `systemctl restart caddy`. If the certificate is your own, replace its files, and run `deployinator setup`";

pub(crate) struct Overdue<'a> {
    pub(crate) host: &'a HostId,
    pub(crate) service: &'a str,
    pub(crate) domain: &'a str,
    pub(crate) expiry: Expiry,
    pub(crate) stage: Stage,
}

pub(crate) fn overdue(profiles: &HostProfiles, now: SystemTime) -> Vec<Overdue<'_>> {
    let mut all = Vec::new();
    for (host, profile) in &profiles.0 {
        all.extend(profile.site_certificates.iter().filter_map(|site| {
            let expiry = Expiry::from_millis(site.expires_ms, site.lifetime_ms)?;
            let stage = expiry.stage(now);
            let overdue =
                Overdue { host, service: &site.service, domain: &site.domain, expiry, stage };
            (stage > Stage::Normal).then_some(overdue)
        }));
    }
    all
}

/// A host's certificates that expire on the same day share a notice.
pub(super) fn notices(
    profiles: &HostProfiles,
    only: Option<&ServiceName>,
    now: SystemTime,
) -> Vec<Notice> {
    let mut groups = BTreeMap::<_, Vec<&str>>::new();
    for Overdue { host, service, domain, expiry, stage } in overdue(profiles, now) {
        if only.is_none_or(|only| only.as_str() == service) {
            groups.entry((expiry.date(), stage, host)).or_default().push(domain);
        }
    }

    let mut notices = BTreeMap::<String, Vec<String>>::new();
    for ((date, stage, host), domains) in groups {
        let subject =
            format!("its certificate for {}", join_truncated(&domains, MAX_LISTED_DOMAINS));
        let cause = match stage {
            Stage::Normal | Stage::Overdue => format!("{subject} expires"),
            Stage::Urgent => format!("{}, because {subject} expires", Notice::RENEWAL_DUE),
            Stage::Expired => format!("{}, because {subject} expired", Notice::SITE_EXPIRED),
        };
        notices.entry(format!("{cause} on {date}: {HINT}")).or_default().push(host.to_string());
    }
    notices.into_iter().map(|(text, hosts)| Notice { hosts, text }).collect()
}

/// Names the domains of deployed sites that have never had a certificate on a front host.
pub(super) fn missing_notices(
    fleet: &Fleet,
    profiles: &HostProfiles,
    only: Option<&ServiceName>,
) -> Vec<Notice> {
    let is_deployed = |name: &str| {
        let service = name.parse::<ServiceName>().ok().and_then(|name| fleet.services.get(&name));
        service.is_some_and(|it| it.last_completed().is_some() && it.stopped().is_none())
    };
    let mut notices = Vec::new();
    for (host, profile) in &profiles.0 {
        let missing = profile.site_certificates.iter().filter(|site| {
            site.expires_ms == 0
                && only.is_none_or(|only| only.as_str() == site.service)
                && is_deployed(&site.service)
        });
        let domains: Vec<&str> = missing.map(|site| site.domain.as_str()).collect();
        if !domains.is_empty() {
            let text = format!(
                "{} {}, so visitors cannot connect: point the domain at this host, and run `deployinator setup`. \
                 On the host, `journalctl -u caddy` shows the cause",
                Notice::NO_CERTIFICATE,
                join_truncated(&domains, MAX_LISTED_DOMAINS)
            );
            notices.push(Notice { hosts: vec![host.to_string()], text });
        }
    }
    notices
}
