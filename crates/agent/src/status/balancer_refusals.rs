//! Shows the balancers that keep answering their hosts with a permanent error.
//!
//! The fleet state still counts such hosts as in service, so that no rollout acts on the refusal.

use api::v1::{self, Notice};
use model::{
    ServiceName,
    fleet::Fleet,
    host::{BalancerRefusal, Sighting},
};

use crate::cluster::leadership::LeaderView;

/// One notice for all hosts of the service, because each host's error names that host.
pub(super) fn notice(fleet: &Fleet, view: &LeaderView, name: &ServiceName) -> Option<Notice> {
    if fleet.services.get(name)?.stopped().is_some() {
        return None;
    }
    let hosts = fleet
        .hosts_declaring(name)
        // An excluded host still serves.
        .filter(|(_, record)| record.parked.is_none() && !record.stands_by)
        .filter(|(host, _)| !view.silent.contains_key(*host));
    let refusals: Vec<_> = hosts
        .filter_map(|(host, _)| Some((host, refusal(view.hosts.get(host)?.1.get(name)?)?)))
        .collect();

    let (_, first) = refusals.first()?;
    let remedy = if first.is_group_missing {
        "Restore the target group, or name the new one in the hosts' configuration"
    } else {
        "Visitors may still be served, but no update can succeed. Correct the balancer, or the hosts' access to it"
    };
    Some(Notice {
        hosts: refusals.iter().map(|(host, _)| host.to_string()).collect(),
        text: format!("{} of {name}: {}. {remedy}", Notice::REFUSED, first.cause),
    })
}

/// Shows a host as out of service if its target group is missing. It changes only the fields that
/// clients of all versions read.
pub(super) fn apply(mut host: v1::HostStatus, sighting: Option<&Sighting>) -> v1::HostStatus {
    if sighting.and_then(refusal).is_some_and(|refusal| refusal.is_group_missing) {
        host.set_availability(v1::Availability::Out);
        if let Some(health) = &mut host.health {
            health.standing = Some("it gets no requests (the target group is missing)".to_owned());
            health.serving = Some(0);
        }
    }
    host
}

fn refusal(sighting: &Sighting) -> Option<&BalancerRefusal> {
    sighting.health.refusal.as_ref()
}
