//! How another agent is told to ask elsewhere.

use tonic::{Status, metadata::MetadataValue};

use crate::{
    cluster::{
        link::{LEADER_KEY, Redirect},
        lost_answers::TAKEN_KEY,
        recovery::successor::MEMBERS_KEY,
    },
    context::Membership,
};

pub(crate) fn not_here(redirect: Redirect) -> Status {
    let mut status = Status::failed_precondition(redirect.why);
    if let Some(leader) = redirect.leader.and_then(|leader| leader.to_string().parse().ok()) {
        status.metadata_mut().insert(LEADER_KEY, leader);
    }
    if redirect.taken {
        status.metadata_mut().insert(TAKEN_KEY, MetadataValue::from_static("1"));
    }
    status
}

pub(crate) fn no_leader(membership: &Membership) -> Status {
    if !membership.link.is_member() {
        return no_member(membership);
    }
    not_here(Redirect::new(membership.link.leader(), "this agent does not lead"))
}

/// Who follows, or has lost its group, names whom it would ask itself. A newcomer may know nobody else.
pub(crate) fn no_member(membership: &Membership) -> Status {
    let why = "this agent is no member of the group itself".to_owned();
    let leader = membership.link.leader().filter(|leader| *leader != membership.link.me());
    let mut status = not_here(Redirect::new(leader, why));
    let members = membership.link.peers().members();
    let members = members.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    if let Ok(members) = members.parse() {
        status.metadata_mut().insert(MEMBERS_KEY, members);
    }
    status
}
