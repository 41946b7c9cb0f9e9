//! `cluster show`: the cluster's members and hosts.

use std::net::SocketAddr;

use api::{Stale, millis, v1};
use model::{HostId, fleet::Host};
use raft::NodeId;

use crate::{
    cluster::leadership::LeaderView, host_of, membership::handle::Membership, status::Source,
};

pub(in crate::grpc) fn cluster(membership: &Membership, source: Source) -> v1::ClusterShowResponse {
    let (view, stale) = source.into_parts();
    let raft = membership.link.node().status().borrow().clone();
    let fleet = membership.link.node().state().borrow().clone();
    let silent = fleet.present().map(|(host, _)| host);
    let silent =
        silent.filter(|host| view.as_ref().is_some_and(|view| view.silent.contains_key(host)));
    let (stale, stale_reason, missing) = Stale::fields(stale);
    v1::ClusterShowResponse {
        cluster: membership.link.cluster().to_string(),
        leader: raft.leader.as_ref().and_then(|leader| host_of(leader.as_str())).map(Into::into),
        revision: fleet.revision.0,
        answered_by: membership.link.host().to_string(),
        // A leaving node votes until its removal is committed. Stopping it earlier could cost the
        // cluster its quorum.
        voters: members(raft.voters.iter().chain(&raft.leaving)),
        learners: members(
            raft.learners.iter().filter(|(node, _)| !raft.leaving.contains_key(node)),
        ),
        silent: silent.map(ToString::to_string).collect(),
        stale,
        stale_reason,
        missing,
        hosts: fleet
            .present()
            .map(|(host, record)| fleet_host(host, record, view.as_ref()))
            .collect(),
        lost: fleet.lost_hosts().map(ToString::to_string).collect(),
        fleet_level: fleet.level,
        level_held: crate::status::system::level_blocker(&fleet),
    }
}

fn members<'a>(nodes: impl Iterator<Item = (&'a NodeId, &'a SocketAddr)>) -> Vec<v1::Member> {
    nodes.filter_map(|(node, address)| member(node, *address)).collect()
}

/// Converts a Raft node to its API form.
pub(super) fn member(node: &NodeId, address: SocketAddr) -> Option<v1::Member> {
    let host = host_of(node.as_str())?.to_string();
    Some(v1::Member { host, node: node.to_string(), address: address.to_string() })
}

fn fleet_host(host: &HostId, record: &Host, view: Option<&LeaderView>) -> v1::FleetHost {
    let quiet_for = view
        .and_then(|view| view.hosts.get(host).map(|(quiet, _)| quiet).or(view.silent.get(host)));
    v1::FleetHost {
        host: host.to_string(),
        address: record.address.to_string(),
        zone: record.zone.clone(),
        level: record.level,
        quiet_ms: quiet_for.copied().map(millis),
    }
}
