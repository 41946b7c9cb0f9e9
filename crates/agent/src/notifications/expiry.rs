//! The messages about certificates that expire soon.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use config::NotifyEvent;
use model::{
    HostId,
    fleet::{Message, Problem},
};
use tls::{Expiries, Expiry, Stage};

use super::messages::lines;
use crate::status::certificates::{self, Overdue};

/// Reminders are sent this many days before a certificate expires. The first message is sent as
/// soon as a host reports the upcoming expiry.
const REMINDER_DAYS: [u32; 2] = [30, 7];
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// One message for the hosts' certificates, and one for their CA. They are keyed as `Problem::Hold`
/// instead of a new variant, so that agents of every fleet level can read the outbox.
pub(super) fn warnings(
    hosts: &[(HostId, Expiries)],
    now: SystemTime,
) -> BTreeMap<Problem, Message> {
    let warning =
        |name: &str, subject: &str, hint: &str, select: fn(&Expiries) -> Option<Expiry>| {
            let mut expiring: Vec<_> =
                hosts.iter().filter_map(|(host, it)| Some((select(it)?, host))).collect();
            expiring.sort();
            let (first, _) = *expiring.first()?;
            let reminders =
                REMINDER_DAYS.iter().filter(|days| first.at < now + DAY * **days).count();
            let verb = if first.at < now { "expired" } else { "expires" };
            let message = Message {
                kind: NotifyEvent::NeedsPerson.label().into(),
                title: format!("{subject} {verb} on {}", first.date()),
                details: lines(
                    expiring
                        .iter()
                        .map(|(expiry, host)| format!("{host}: valid until {}", expiry.date())),
                ),
                next: vec![hint.to_owned()],
                ..Message::default()
            };
            Some((Problem::Hold { name: format!("{name} {reminders}"), rollout: None }, message))
        };
    let certificate =
        warning("certificate_expiry", "a host's certificate", api::RENEW_HOST_HINT, |it| {
            it.certificate
        });
    let ca = warning("ca_expiry", "the fleet's CA", api::REPLACE_CA_HINT, |it| it.ca);
    certificate.into_iter().chain(ca).collect()
}

/// One message for each site, and a reminder whenever its worst certificate reaches a later stage.
pub(super) fn site_warnings(overdue: &[Overdue<'_>]) -> BTreeMap<Problem, Message> {
    let mut sites = BTreeMap::<&str, Vec<&Overdue<'_>>>::new();
    for certificate in overdue {
        sites.entry(certificate.service).or_default().push(certificate);
    }

    let mut warnings = BTreeMap::new();
    for (service, mut site) in sites {
        site.sort_by_key(|certificate| (Reverse(certificate.stage), certificate.expiry));
        let Overdue { domain, expiry, stage, .. } = site[0];
        let verb = if *stage == Stage::Expired { "expired" } else { "expires" };
        let message = Message {
            kind: NotifyEvent::NeedsPerson.label().into(),
            services: service.parse().into_iter().collect(),
            title: format!("the certificate for {domain} {verb} on {}", expiry.date()),
            details: lines(site.iter().map(|Overdue { host, domain, expiry, .. }| {
                format!("{host}: {domain} is valid until {}", expiry.date())
            })),
            next: vec![certificates::HINT.to_owned()],
            ..Message::default()
        };
        let name = format!("site_certificate_expiry {service} {}", *stage as u8);
        warnings.insert(Problem::Hold { name, rollout: None }, message);
    }
    warnings
}
