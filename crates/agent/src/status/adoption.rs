//! The notices of a cluster that began after the loss of its log.

use std::collections::BTreeSet;

use api::v1::Notice;
use model::{
    ServiceName,
    fleet::{Fleet, MigrationState, Origin, since},
    secrets::list,
};

use crate::cluster::leadership::LeaderView;

/// Names the services that no host was left to adopt from.
pub(super) fn undeployed_notice(
    fleet: &Fleet,
    view: Option<&LeaderView>,
    only: Option<&ServiceName>,
) -> Option<Notice> {
    let is_replacement = match fleet.origin {
        Origin::Unknown => view.is_some_and(|view| view.replaces_cluster),
        Origin::Replacement => true,
        Origin::Established => false,
    };
    if !is_replacement {
        return None;
    }
    let host = fleet.oldest_host()?;
    let mut names = fleet.possibly_lost_services();
    names.retain(|name| only.is_none_or(|only| only == *name));
    let mut text = format!(
        "{} in an older Auto Scaling group, and has had no push or restart of {}. If the group had \
         a fleet, its secrets, policies and history were lost with its hosts. ",
        Notice::EMPTY_CLUSTER,
        list(&names)
    );
    if !fleet.has_history() {
        text.push_str(
            "If you have a cluster backup, restore it first: \
             `deployinator cluster recover --from FILE --lost OLD_HOST --reason WHY --dry-run`. ",
        );
    }
    text.push_str("Set the secrets and the policy, and push: `deployinator push RELEASE --wait`. ");
    if names.iter().any(|name| fleet.services[*name].last_completed().is_some()) {
        text.push_str(
            "If a channel has deployed a service already, restart it instead: \
             `deployinator restart SERVICE --wait`. ",
        );
    }
    text.push_str(
        "If you do not need a service, stop it: `deployinator stop SERVICE --reason WHY`",
    );
    (!names.is_empty()).then(|| Notice { hosts: vec![host.to_string()], text })
}

/// Tells the operator what was lost with the log. An adopted service is listed until its first
/// rollout.
pub(super) fn notices(fleet: &Fleet) -> Vec<Notice> {
    let adopted = || fleet.services.iter().filter(|(_, service)| service.adoption.is_some());
    let names: Vec<&ServiceName> = adopted().map(|(name, _)| name).collect();
    let notice = |services: &[&ServiceName], text| {
        let hosts = services.iter().flat_map(|name| fleet.hosts_declaring(name));
        let hosts: BTreeSet<String> = hosts.map(|(host, _)| host.to_string()).collect();
        Notice { hosts: hosts.into_iter().collect(), text }
    };
    let mut text = format!(
        "the cluster's log was lost, and {} continued from the hosts' disks. Gone are the history, \
         approvals of gates, exclusions, signatures, the list of database backups, and grants of secrets to \
         future hosts",
        list(&names)
    );
    if !fleet.has_history() {
        text.push_str(
            ". If you have a cluster backup, restore it before the next rollout: \
             `deployinator cluster recover --from FILE --lost HOST --reason WHY --dry-run`",
        );
    }
    let mut notices = vec![notice(&names, text)];
    for (name, service) in adopted() {
        let mut add = |text| notices.push(notice(&[name], text));
        if service.adoption.as_ref().is_some_and(|adoption| adoption.checkpoint.is_partial) {
            add(format!(
                "the gates, alarms and rollback target of {name} are gone too. Check its policy: \
                 `deployinator policy show --service {name}`"
            ));
        }
        if service
            .adoption
            .as_ref()
            .is_some_and(|it| it.checkpoint.level() < since::DISK_COMPARISON)
        {
            add(format!(
                "older agents saved {name}, so its quarantines and any freeze are gone too"
            ));
        }
        let mut states = service.migrations().values().flat_map(|known| known.states());
        if states.any(|(_, state)| matches!(state, MigrationState::Unknown { .. })) {
            add(format!(
                "some migrations of {name} have an unknown result, and do not run again until you decide: \
                 `deployinator migration show --service {name}`"
            ));
        }
    }
    notices.retain(|notice| !notice.hosts.is_empty());
    notices
}
