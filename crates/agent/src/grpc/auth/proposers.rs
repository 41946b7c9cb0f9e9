//! Decides which agent may propose which command.

use model::{
    HostId,
    fleet::{Act, Command, Evidence},
};
use tonic::Status;

use super::principal::Principal;
use crate::membership::handle::Membership;

/// A host may propose only on its own behalf. The leader's commands are accepted from any voter, because the proposer
/// may have just lost leadership.
pub(crate) fn check_proposer(
    principal: &Principal,
    command: &Command,
    membership: &Membership,
) -> Result<(), Status> {
    if matches!(
        (principal, &command.act),
        (
            Principal::Plaintext,
            Act::Key(_) | Act::Ban { .. } | Act::LiftBan { .. } | Act::RequireTls { required: true, .. }
        )
    ) {
        return Err(Status::permission_denied("this command requires TLS"));
    }
    let Principal::Host(host) = principal else { return Ok(()) };
    principal
        .check_is(command.proposer.split_once('/').map_or("an unknown host", |(proposer, _)| proposer))?;
    match &command.act {
        Act::Enrol(enrolment) => principal.check_is(enrolment.host.as_str()),
        Act::Report { host, .. } => principal.check_is(host.as_str()),
        Act::Ask { .. }
        | Act::DrainHost { .. }
        | Act::GiveWay { .. }
        | Act::RequireTls { .. }
        | Act::Freeze { .. }
        | Act::Thaw { .. }
        | Act::Ban { .. }
        | Act::LiftBan { .. }
        | Act::Depart { evidence: Evidence::Removed(_), .. } => Ok(()),
        Act::Plan { .. }
        | Act::Job { .. }
        | Act::ParkHost { .. }
        | Act::Outbox(_)
        | Act::Key(_)
        | Act::Silent { .. }
        | Act::Depart { .. }
        | Act::RaiseLevel { .. } => {
            if membership.link.voter_hosts().contains(host) {
                return Ok(());
            }
            Err(Status::permission_denied(format!(
                "{host} is not a member of the cluster with a vote, so it cannot be the leader"
            )))
        }
    }
}

/// Whether a member proposes to supersede the cluster with a backup. No signature covers a backup, and members are
/// trusted about recoveries anyway.
pub(crate) fn is_restore_by_member(act: &Act, host: &HostId, membership: &Membership) -> bool {
    matches!(act, Act::GiveWay { .. }) && membership.link.member_hosts().contains(host)
}
