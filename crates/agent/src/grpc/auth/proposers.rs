//! Which agent may propose which command.

use model::{
    HostId,
    fleet::{Act, Command, Evidence},
};
use tonic::Status;

use super::principal::Principal;
use crate::context::Membership;

/// A host speaks for itself. What the leader proposes comes from a member only, as it may have lost the lead just now.
pub(crate) fn check_speaker(
    who: &Principal,
    command: &Command,
    membership: &Membership,
) -> Result<(), Status> {
    if matches!(
        (who, &command.act),
        (
            Principal::Plaintext,
            Act::Key(_) | Act::Ban { .. } | Act::LiftBan { .. } | Act::RequireTls { required: true, .. }
        )
    ) {
        return Err(Status::permission_denied("this is not taken in plaintext"));
    }
    let Principal::Host(host) = who else { return Ok(()) };
    who.check_is(command.proposer.split_once('/').map_or("nobody", |(proposer, _)| proposer))?;
    match &command.act {
        Act::Enrol(enrolment) => who.check_is(enrolment.host.as_str()),
        Act::Report { host, .. } => who.check_is(host.as_str()),
        Act::Ask { .. }
        | Act::DrainHost { .. }
        | Act::GiveWay { .. }
        | Act::RequireTls { .. }
        | Act::Ban { .. }
        | Act::LiftBan { .. }
        | Act::Depart { evidence: Evidence::Removed(_), .. } => Ok(()),
        Act::Plan { .. }
        | Act::ParkHost { .. }
        | Act::Key(_)
        | Act::Silent { .. }
        | Act::Depart { .. }
        | Act::RaiseLevel { .. } => {
            if membership.link.member_hosts().contains(host) {
                return Ok(());
            }
            Err(Status::permission_denied(format!("{host} is no member of the group, and leads nobody")))
        }
    }
}

/// No signature covers a backup, and a member's word is believed about a recovery anyway.
pub(crate) fn is_members_own(act: &Act, host: &HostId, membership: &Membership) -> bool {
    matches!(act, Act::GiveWay { .. }) && membership.link.member_hosts().contains(host)
}
