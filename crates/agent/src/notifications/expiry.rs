//! The messages about certificates that expire soon.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use config::NotifyEvent;
use model::{
    HostId,
    fleet::{Message, Problem},
};
use tls::{Expiries, Expiry};

use super::messages::lines;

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
                REMINDER_DAYS.iter().filter(|days| first.0 < now + DAY * **days).count();
            let verb = if first.0 < now { "expired" } else { "expires" };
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
