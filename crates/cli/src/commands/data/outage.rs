//! Tells the user what the stop of a service costs: visitors' requests, or a client's probation.

use std::{collections::BTreeSet, time::Duration};

use api::{
    Client, Step,
    format::seconds,
    v1::{self, HostPhase, Probation, SettledWord, event::Detail, events_response::Item},
};
use model::ServiceName;
use provision::join;
use tokio::time::timeout;

use super::location::Location;
use crate::render::warn;

/// The agent that answers may be a moment behind the leader.
const EVENTS_TIMEOUT: Duration = Duration::from_secs(5);
/// The limits of `setup --hold`.
const MIN_HOLD_MS: u64 = 3_000;
const MAX_HOLD_MS: u64 = 600_000;
const MINUTE_MS: u64 = 60_000;

/// The fleet cannot tell a bad release from one that crashes because its database is stopped.
pub(super) fn warn_of_probations(status: &v1::StatusResponse, stopped: &[String]) {
    for service in &status.services {
        let name = &service.service;
        let is_running =
            service.probation.as_ref().is_some_and(|it| it.state == Probation::RUNNING);
        let others = join(BTreeSet::from_iter(stopped.iter().filter(|it| *it != name)));
        if is_running && !others.is_empty() {
            warn(&format!(
                "{name} is on probation, and may be rolled back if it keeps crashing without {others}. \
                 To wait for the probation's end: `deployinator watch {name} --until stable`"
            ));
        }
    }
}

/// Call it once the services of `stops` serve again. The times come from the fleet's events,
/// because the service usually returns while this command is busy with the download.
pub(super) async fn warn_of_short_holds(
    client: &Client,
    source: &Location,
    stops: &[v1::DataStop],
) {
    let status = client.status(None).await.unwrap_or_default();
    for stop in stops {
        let Some(service) = status.service(&stop.service) else { continue };
        let site = source.listing.sites.iter().find(|site| site.service == stop.service);
        let has_other_host = service.hosts.iter().any(|host| {
            host.host != source.target.host
                && !host.stands_by
                && host.availability() == v1::Availability::In
        });
        if has_other_host || (site.is_none() && service.domains.is_empty()) {
            continue;
        }

        let lasted = timeout(EVENTS_TIMEOUT, stop_ms(client, &source.target.host, stop)).await;
        if let Ok(Some(stop_ms)) = lasted
            && let Some(text) = advice(&stop.service, stop_ms, site.map(|site| site.hold_ms))
        {
            warn(&text);
        }
    }
}

/// The time from the start of the drain until the host was in service again.
async fn stop_ms(client: &Client, host: &str, stop: &v1::DataStop) -> Option<u64> {
    let service: ServiceName = stop.service.parse().ok()?;
    let before = v1::Cursor { revision: stop.fence?.revision.saturating_sub(1), index: 0 };
    let mut events = client.events(Some(&service), Some(before), true);
    let mut began_ms = None;
    loop {
        let Step::Item(Item::Event(event)) = events.next().await.ok()?? else { continue };
        if event.host.as_deref() != Some(host) {
            continue;
        }
        let is_back = match &event.detail {
            Some(Detail::Granted(granted)) if granted.fence == stop.fence => {
                began_ms = Some(event.at_ms);
                false
            }
            Some(Detail::HostMoved(moved)) => moved.to() == HostPhase::Soaking,
            Some(Detail::HostSettled(settled)) => settled.end() != SettledWord::Parked,
            _ => false,
        };
        if let Some(began_ms) = began_ms.filter(|_| is_back) {
            return Some(event.at_ms.saturating_sub(began_ms));
        }
    }
}

/// An agent before 0.8.0 does not report the hold.
fn advice(service: &str, stop_ms: u64, hold_ms: Option<u64>) -> Option<String> {
    if stop_ms <= hold_ms.unwrap_or(MIN_HOLD_MS) {
        return None;
    }
    let stopped = format!("{service} was stopped for {}", seconds(stop_ms));
    if stop_ms > MAX_HOLD_MS {
        return Some(format!("{stopped}, which is longer than any site can hold its requests"));
    }

    // The next stop may take longer.
    let longer_s = (2 * stop_ms).next_multiple_of(MINUTE_MS).min(MAX_HOLD_MS) / 1000;
    let hold = format!("{longer_s}s");
    let command = format!("`deployinator setup --service {service} --hold {hold}`");
    Some(match hold_ms {
        Some(hold_ms) => format!(
            "{stopped}, but its site holds requests for only {} s. To hold them longer: {command}",
            hold_ms / 1000
        ),
        None => format!("{stopped}. If its site's hold is shorter, raise it: {command}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advised_hold_covers_the_stop_and_is_allowed() {
        for (stop_ms, hold_ms, expected) in [
            (3_000, Some(3_000), None),
            (59_000, Some(60_000), None),
            (2_000, None, None),
            (3_100, Some(3_000), Some("--hold 60s`")),
            (61_000, Some(60_000), Some("--hold 180s`")),
            (400_000, Some(300_000), Some("--hold 600s`")),
            (601_000, Some(600_000), Some("longer than any site")),
            (10_000, None, Some("If its site's hold is shorter")),
        ] {
            let text = advice("web", stop_ms, hold_ms);
            assert_eq!(text.is_some(), expected.is_some(), "{stop_ms}: {text:?}");
            assert!(text.zip(expected).is_none_or(|(text, part)| text.contains(part)), "{stop_ms}");
        }
    }
}
