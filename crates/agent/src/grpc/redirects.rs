//! How another agent is told to ask elsewhere.

use tonic::{Status, metadata::MetadataValue};

use crate::{
    core::Core,
    link::{LEADER_KEY, Redirect},
    recovery::successor::MEMBERS_KEY,
    taken::TAKEN_KEY,
};

pub(super) fn not_here(redirect: Redirect) -> Status {
    let mut status = Status::failed_precondition(redirect.why);
    if let Some(leader) = redirect.leader.and_then(|leader| leader.to_string().parse().ok()) {
        status.metadata_mut().insert(LEADER_KEY, leader);
    }
    if redirect.taken {
        status.metadata_mut().insert(TAKEN_KEY, MetadataValue::from_static("1"));
    }
    status
}

pub(super) fn no_leader(core: &Core) -> Status {
    if !core.link.is_member() {
        return no_member(core);
    }
    not_here(Redirect::new(core.link.leader(), "this agent does not lead"))
}

/// Who follows, or has lost its group, names whom it would ask itself. A newcomer may know nobody else.
pub(super) fn no_member(core: &Core) -> Status {
    let why = "this agent is no member of the group itself".to_owned();
    let leader = core.link.leader().filter(|leader| *leader != core.link.me());
    let mut status = not_here(Redirect::new(leader, why));
    let members = core.link.members().members();
    let members = members.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    if let Ok(members) = members.parse() {
        status.metadata_mut().insert(MEMBERS_KEY, members);
    }
    status
}
