//! Notices about hosts that are up, but do not follow the log or the record.

use std::time::Duration;

use api::{refusal::lost_host_hint, v1::Notice};
use model::fleet::Fleet;

use crate::cluster::leadership::LeaderView;

/// A refused host tries to enrol every five seconds.
const MAX_ENROLMENT_AGE: Duration = Duration::from_secs(15);

pub(super) fn notices(fleet: &Fleet, view: &LeaderView) -> Vec<Notice> {
    let mut notices = Vec::new();
    for host in &view.lagging {
        let text = format!(
            "{}, so it gets no changes, and cannot replace a lost voter. Check that the leader can \
             reach its agent, and read that agent's log. See \"A member stays behind\" in the \
             manual's page on recovery",
            Notice::LAGGING
        );
        notices.push(Notice { hosts: vec![host.to_string()], text });
    }

    for host in fleet.lost_hosts() {
        if view.returned.get(host).is_some_and(|age| *age < MAX_ENROLMENT_AGE) {
            let text = format!(
                "{}. It gets no vote or work, and its services get no updates: {}",
                Notice::RETURNED,
                lost_host_hint(host.as_str())
            );
            notices.push(Notice { hosts: vec![host.to_string()], text });
        }
    }

    let reachable = fleet
        .hosts
        .iter()
        .filter(|(host, it)| it.departed.is_none() && !view.silent.contains_key(*host));
    notices.extend(super::old_settings::notice(reachable.filter_map(|(host, _)| {
        let profile = view.profiles.0.get(host)?;
        Some((host, profile.roles.as_str(), profile.recorded_sites.as_ref()?))
    })));
    notices
}
