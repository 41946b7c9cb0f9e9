//! Finds the possible voters of this agent's cluster that do not respond.
//!
//! Guarantee P11: a cluster whose majority may still be running is not treated as lost just because
//! it is unreachable from here. The operator must name each silent voter.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use api::{
    refusal,
    v1::{HoldsResponse, RecoveredVoter},
};
use model::{ClusterId, HostId};
use tonic::Status;

use crate::{
    context::Context,
    membership::{handle::Membership, recovery::backup::Backup},
};

/// One row for each possible voter that is missing from `responses`, and so may still have the
/// cluster's log.
pub(super) async fn unreachable_voters(
    context: &Context,
    membership: &Membership,
    backup: &Backup,
    responses: &BTreeMap<SocketAddr, HoldsResponse>,
) -> Result<Vec<RecoveredVoter>, Status> {
    let ours = membership.link.cluster();
    let lost = &backup.header.cluster;
    let members = membership.link.peers().members();
    let all = membership.link.peers().all();
    let responded: BTreeSet<&str> =
        responses.values().map(|response| response.host.as_str()).collect();
    match silent_addresses(&members, &all, &responses.keys().copied().collect()) {
        Some(silent) => {
            let inventory = context.inventory.list().await.unwrap_or_default();
            let inventory =
                inventory.into_iter().map(|listed| (listed.address, listed.host)).collect();
            rows(
                lost,
                &silent,
                &hosts_by_address(hosts_in_backup(backup), inventory, &responded),
                &responded,
            )
        }
        // The backup lists the voters.
        None if ours == lost => Ok(Vec::new()),
        None => {
            let text = format!(
                "cannot rebuild {lost}: this agent is in another cluster, {ours}, and does not know its voters"
            );
            Err(refusal::rejected(text, Some("use another agent in that cluster")))
        }
    }
}

/// The possible voters that did not respond, out of the last known members or, if none are known,
/// out of all listed hosts. `None` if no possible voter is known.
fn silent_addresses(
    members: &BTreeSet<SocketAddr>,
    all: &[SocketAddr],
    responses: &BTreeSet<SocketAddr>,
) -> Option<BTreeSet<SocketAddr>> {
    if !members.is_empty() {
        return Some(members.difference(responses).copied().collect());
    }
    let silent: BTreeSet<SocketAddr> =
        all.iter().filter(|address| !responses.contains(address)).copied().collect();
    (!silent.is_empty()).then_some(silent)
}

/// The host at each address when the backup was taken.
fn hosts_in_backup(backup: &Backup) -> BTreeMap<SocketAddr, HostId> {
    let hosts = backup.fleet.hosts.iter().map(|(host, known)| (known.address, host.clone()));
    let voters = backup.header.voters.iter();
    let voters =
        voters.filter_map(|voter| Some((voter.address, crate::host_of(voter.node.as_str())?)));
    hosts.chain(voters).collect()
}

/// The best known host for each address. The inventory takes precedence. A host that responded is
/// dropped from `from_backup`: if its old address is silent, another host may be there, which must
/// not count as reachable.
fn hosts_by_address(
    mut from_backup: BTreeMap<SocketAddr, HostId>,
    inventory: BTreeMap<SocketAddr, HostId>,
    responded: &BTreeSet<&str>,
) -> BTreeMap<SocketAddr, HostId> {
    from_backup.retain(|_, host| !responded.contains(host.as_str()));
    from_backup.extend(inventory);
    from_backup
}

fn rows(
    lost: &ClusterId,
    silent: &BTreeSet<SocketAddr>,
    listed: &BTreeMap<SocketAddr, HostId>,
    responded: &BTreeSet<&str>,
) -> Result<Vec<RecoveredVoter>, Status> {
    let unnamed: Vec<String> = silent
        .iter()
        .filter(|address| !listed.contains_key(address))
        .map(ToString::to_string)
        .collect();
    if !unnamed.is_empty() {
        let text = format!(
            "cannot rebuild {lost}: no answer from {}, a voter's address whose host name is unknown",
            unnamed.join(", ")
        );
        let hint = "bring it back; if it is permanently gone, add it to the inventory by name and pass it with --lost";
        return Err(refusal::rejected(text, Some(hint)));
    }
    let row = |(address, host): (&SocketAddr, &HostId)| RecoveredVoter {
        host: host.to_string(),
        address: address.to_string(),
        answers: false,
        revision: 0,
    };
    // A host that is listed at a silent address but responded from another one is reachable.
    let is_silent = |(address, host): &(&SocketAddr, &HostId)| {
        silent.contains(address) && !responded.contains(host.as_str())
    };
    Ok(listed.iter().filter(is_silent).map(row).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(ports: &[u16]) -> BTreeSet<SocketAddr> {
        ports.iter().map(|port| SocketAddr::from(([127, 0, 0, 1], *port))).collect()
    }

    #[test]
    fn silent_set_includes_all_possible_voters() {
        let check = |members: &[u16], all: &[u16], responses: &[u16], expected: Option<&[u16]>| {
            let all: Vec<SocketAddr> = addresses(all).into_iter().collect();
            assert_eq!(
                silent_addresses(&addresses(members), &all, &addresses(responses)),
                expected.map(addresses),
                "{members:?} {responses:?}"
            );
        };
        check(&[1, 2], &[1, 2, 3, 4], &[3, 4], Some(&[1, 2]));
        check(&[1, 2], &[1, 2, 3, 4], &[1, 3], Some(&[2]));
        check(&[1, 2], &[1, 2, 3], &[1, 2, 3], Some(&[]));
        // The voters are unknown, so any silent host may be one.
        check(&[], &[1, 2, 3], &[3], Some(&[1, 2]));
        // All listed hosts responded, so some voter is not even listed.
        check(&[], &[2, 3], &[2, 3], None);
    }

    fn names(hosts: &[(u16, &str)]) -> BTreeMap<SocketAddr, HostId> {
        let named =
            |(port, host): &(u16, &str)| (([127, 0, 0, 1], *port).into(), host.parse().unwrap());
        hosts.iter().map(named).collect()
    }

    fn silent_host_names(
        silent: &[u16],
        listed: &BTreeMap<SocketAddr, HostId>,
        responded: &[&str],
    ) -> Result<String, String> {
        let result = rows(
            &"c1-x".parse().unwrap(),
            &addresses(silent),
            listed,
            &responded.iter().copied().collect(),
        );
        let result = result.map_err(|status| status.message().to_owned())?;
        Ok(result.iter().map(|row| row.host.as_str()).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn a_silent_address_without_a_host_name_is_an_error() {
        let listed = names(&[(1, "a"), (2, "b"), (3, "c")]);
        assert_eq!(silent_host_names(&[1, 3], &listed, &[]).as_deref(), Ok("a c"));
        let error = silent_host_names(&[1, 9], &listed, &[]).unwrap_err();
        assert!(error.contains("127.0.0.1:9, a voter's address"), "{error}");
    }

    #[test]
    fn old_address_of_moved_host_is_still_checked() {
        let listed = |inventory: &[(u16, &str)]| {
            hosts_by_address(
                names(&[(1, "a"), (2, "b")]),
                names(inventory),
                &["a"].into_iter().collect(),
            )
        };
        // The host is listed at the silent address, and responded from another.
        assert_eq!(silent_host_names(&[1, 2], &listed(&[(1, "a")]), &["a"]).as_deref(), Ok("b"));
        // Another host is at that address now.
        assert_eq!(silent_host_names(&[1, 2], &listed(&[(1, "c")]), &["a"]).as_deref(), Ok("c b"));
        // Another host may be at that address.
        let error = silent_host_names(&[1, 2], &listed(&[]), &["a"]).unwrap_err();
        assert!(error.contains("127.0.0.1:1, a voter's address"), "{error}");
    }
}
