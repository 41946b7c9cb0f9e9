//! Errors that redirect the calling agent to another one.

use tonic::{Status, metadata::MetadataValue};

use crate::{
    cluster::{
        link::{LEADER_KEY, Redirect},
        lost_answers::ACCEPTED_KEY,
        successor::MEMBERS_KEY,
    },
    membership::handle::Membership,
};

pub(crate) fn redirect_status(redirect: Redirect) -> Status {
    let mut status = Status::failed_precondition(redirect.why);
    if let Some(leader) = redirect.leader.and_then(|leader| leader.to_string().parse().ok()) {
        status.metadata_mut().insert(LEADER_KEY, leader);
    }
    if redirect.maybe_accepted {
        status.metadata_mut().insert(ACCEPTED_KEY, MetadataValue::from_static("1"));
    }
    status
}

pub(crate) fn not_leader(membership: &Membership) -> Status {
    if !membership.link.is_member() {
        return not_member(membership);
    }
    redirect_status(Redirect::new(membership.link.leader(), "this agent is not the leader"))
}

/// The error from an agent that is not a Raft member, or has lost its cluster. It lists the members
/// that this agent knows, because the caller may be a new host that knows no other agent.
pub(crate) fn not_member(membership: &Membership) -> Status {
    let why = "this agent is not a member of the cluster".to_owned();
    let leader = membership.link.leader().filter(|leader| *leader != membership.link.own_address());
    let mut status = redirect_status(Redirect::new(leader, why));
    let members = membership.link.peers().members();
    let members = members.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    if let Ok(members) = members.parse() {
        status.metadata_mut().insert(MEMBERS_KEY, members);
    }
    status
}
