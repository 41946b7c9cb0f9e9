//! Notices about hosts that serve a quarantined release, one that the log does not record for them,
//! or another one than their service has completed. They make `status --check` fail.

use std::{collections::BTreeMap, time::Duration};

use api::{millis, v1::Notice};
use host::clock;
use model::{
    HostId, Release, ServiceName,
    fleet::{Fleet, Outcome, PhaseKind, Rollout, Service},
    host::Sighting,
    planner::TimedHold,
};

use crate::cluster::leadership::LeaderView;

/// Allows for a status report's way to the leader, and for differences between clocks.
const REPORT_DELAY: Duration = Duration::from_secs(10);
/// How long a returning host may wait for the completed release, for example to fetch it.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(600);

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
    for (name, service) in &fleet.services {
        if only.is_some_and(|only| only != name) {
            continue;
        }
        for (host, release) in left_behind(fleet, view, name, service) {
            let has_release = service.last_completed().is_some_and(|it| it.id == release.id);
            let kept = if has_release { "older secrets" } else { release.id.as_str() };
            let text = format!(
                "{} of {name}: it stays on {kept}, not on the completed release. Clear its blocker, or deploy something that all hosts can run",
                Notice::WRONG_RELEASE
            );
            found.entry(text).or_default().push(host.to_string());
        }
    }
    found.into_iter().map(|(text, hosts)| Notice { hosts, text }).collect()
}

/// The hosts that do not get the completed release, although no operator has accepted that.
fn left_behind<'a>(
    fleet: &'a Fleet,
    view: &LeaderView,
    name: &'a ServiceName,
    service: &Service,
) -> Vec<(&'a HostId, &'a Release)> {
    let was_left = service.is_mixed() && !service.awaits_choice();
    if name.is_system() || service.active().is_some() || service.stopped().is_some() || was_left {
        return Vec::new();
    }
    let Some(completed) = service.last_completed() else { return Vec::new() };

    let mut running = Vec::new();
    let mut is_converging = false;
    for (host, record) in fleet.hosts_declaring(name) {
        if record.is_included() && !record.is_stuck() && !view.silent.contains_key(host) {
            is_converging |= record.change.is_some();
            running.extend(record.current.as_ref().map(|release| (host, release)));
        }
    }
    let is_blocked = view.holds.iter().any(|TimedHold { hold, lasted, .. }| {
        hold.service == *name && (hold.needs_person || *lasted > CONVERGENCE_TIMEOUT)
    });
    let differs = |a: &Release, b: &Release| a.id != b.id || a.secrets != b.secrets;
    if is_converging || !(is_blocked || service.awaits_choice()) {
        return Vec::new();
    }

    let mut rollouts = service.rollouts().values().filter(|rollout| !rollout.is_undo());
    let last = rollouts.rfind(|rollout| rollout.outcome() == Some(&Outcome::Completed));
    let tolerated = last.map_or(&[][..], |rollout| &rollout.failures);
    running.retain(|(host, release)| {
        differs(release, completed)
            && tolerated.iter().all(|(failed, _)| failed != *host)
            // Such a host has its own notice.
            && !service.quarantine().contains_key(&release.id)
    });
    running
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
