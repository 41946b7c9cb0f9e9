//! Notices about hosts that serve a quarantined release, or one that the log does not record for
//! them. They make `status --check` fail.

use std::{collections::BTreeMap, time::Duration};

use api::{millis, v1::Notice};
use host::clock;
use model::{
    HostId, ServiceName,
    fleet::{Fleet, PhaseKind, Rollout},
    host::Sighting,
};

use crate::cluster::leadership::LeaderView;

/// Allows for a status report's way to the leader, and for differences between clocks.
const REPORT_DELAY: Duration = Duration::from_secs(10);

pub(super) fn notices(fleet: &Fleet, view: &LeaderView, only: Option<&ServiceName>) -> Vec<Notice> {
    let mut found: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (host, _) in fleet.present().filter(|(host, _)| !view.silent.contains_key(*host)) {
        let Some((age, reports)) = view.hosts.get(host) else { continue };
        for (name, report) in reports {
            if only.is_none_or(|only| only == name)
                && let Some(problem) = problem(fleet, host, name, report, *age)
            {
                let text = format!("{} of {name}: {problem}", Notice::WRONG_RELEASE);
                found.entry(text).or_default().push(host.to_string());
            }
        }
    }
    found.into_iter().map(|(text, hosts)| Notice { hosts, text }).collect()
}

fn problem(
    fleet: &Fleet,
    host: &HostId,
    name: &ServiceName,
    report: &Sighting,
    age: Duration,
) -> Option<String> {
    let service = fleet.services.get(name)?;
    let record = fleet.hosts.get(host)?.services.get(name)?;
    let running = report.release.as_ref()?;

    // An excluded host on a quarantined release already degrades its service, and so does a claim.
    let is_exempt = name.is_system()
        || service.is_removed()
        || service.stopped().is_some()
        || record.parked.is_some()
        || record.claim().is_some()
        || record.excluded.is_some();
    let is_changing = record.change.is_some() || report.phase != PhaseKind::Steady;
    if is_exempt || is_changing || report.health.up() == 0 {
        return None;
    }

    let recorded = record.current.as_ref().map(|release| &release.id);
    if recorded != Some(running) {
        if report.unanswered > 0 || may_predate_log(fleet, host, report, age) {
            return None;
        }
        let recorded = recorded.map_or("none", |release| release.as_str());
        return Some(format!(
            "{running} is running, but the cluster's log records {recorded}. If this lasts, \
             read `journalctl -t deployinatord` on that host"
        ));
    }

    let rolls_back = service.active().into_iter().chain(service.next()).any(Rollout::is_rollback);
    if rolls_back || !service.quarantine().contains_key(running) {
        return None;
    }
    Some(format!(
        "{running} is quarantined. Unless this host awaits an update, roll back or push a fix"
    ))
}

/// Whether the report may be older than the host's last entry in the log.
fn may_predate_log(fleet: &Fleet, host: &HostId, report: &Sighting, age: Duration) -> bool {
    let last = fleet.events.iter().rfind(|event| event.host.as_ref() == Some(host));
    let sent_after = clock::wall().0.saturating_sub(millis(age + REPORT_DELAY));
    last.is_some_and(|event| report.revision < Some(event.revision) && event.at.0 >= sent_after)
}

#[cfg(test)]
mod tests {
    use model::Revision;
    use serde_json::json;

    use super::*;
    use crate::cluster::fixtures::fleet_behind;

    #[test]
    fn unrecorded_release_counts_only_in_a_settled_report() {
        let fleet = fleet_behind("group");
        let settled: Sighting = serde_json::from_value(json!({
            "revision": fleet.revision,
            "phase": PhaseKind::Steady,
            "release": "r2",
            "since": Duration::ZERO,
            "availability": model::fleet::Availability::In,
            "restarts": 0,
            "health": { "instances": [{ "pid": 7, "restarts": 0 }] },
            "staged": [],
            "unanswered": 0,
        }))
        .unwrap();
        let host: HostId = "h1".parse().unwrap();
        let web = "web".parse().unwrap();
        let check = |report: &Sighting| problem(&fleet, &host, &web, report, Duration::ZERO);

        let text = check(&settled).unwrap();
        assert!(text.starts_with("r2 is running, but the cluster's log records none"), "{text}");
        assert_eq!(check(&Sighting { unanswered: 1, ..settled.clone() }), None);
        assert_eq!(check(&Sighting { phase: PhaseKind::Draining, ..settled.clone() }), None);

        let lagging = Sighting { revision: Some(Revision(0)), ..settled };
        assert!(check(&lagging).is_some(), "the host's last entry is old");
        let sent_before_entry = Duration::from_millis(clock::wall().0);
        assert_eq!(problem(&fleet, &host, &web, &lagging, sent_before_entry), None);
    }
}
