//! Decides which agent may propose which command.

use model::{
    HostId,
    fleet::{Command, Evidence, Mutation},
};
use tonic::Status;

use super::principal::Principal;
use crate::membership::handle::Membership;

/// A host may propose only on its own behalf. The leader's commands are accepted from any voter,
/// because the proposer may have just lost leadership.
pub(crate) fn check_proposer(
    principal: &Principal,
    command: &Command,
    membership: &Membership,
) -> Result<(), Status> {
    if matches!(
        (principal, &command.mutation),
        (
            Principal::Plaintext,
            Mutation::Key(_)
                | Mutation::Ban { .. }
                | Mutation::LiftBan { .. }
                | Mutation::RequireTls { required: true, .. }
        )
    ) {
        return Err(Status::permission_denied("this command requires TLS"));
    }
    let Principal::Host(host) = principal else { return Ok(()) };
    principal.check_is_host(
        command.proposer.split_once('/').map_or("an unknown host", |(proposer, _)| proposer),
    )?;
    match &command.mutation {
        Mutation::Enrol(enrolment) => principal.check_is_host(enrolment.host.as_str()),
        Mutation::Report { host, .. } => principal.check_is_host(host.as_str()),
        Mutation::Request { .. }
        | Mutation::DrainHost { .. }
        | Mutation::MarkReplaced { .. }
        | Mutation::RequireTls { .. }
        | Mutation::Freeze { .. }
        | Mutation::Thaw { .. }
        | Mutation::Choose { .. }
        | Mutation::SetLost { .. }
        | Mutation::Ban { .. }
        | Mutation::LiftBan { .. }
        | Mutation::Depart { evidence: Evidence::Removed(_), .. } => Ok(()),
        Mutation::Plan { .. }
        | Mutation::Job { .. }
        | Mutation::ParkHost { .. }
        | Mutation::Outbox(_)
        | Mutation::Key(_)
        | Mutation::MarkSilent { .. }
        | Mutation::LogReverted { .. }
        | Mutation::SetOrigin { .. }
        | Mutation::Depart { .. }
        | Mutation::RaiseLevel { .. } => {
            if membership.link.voter_hosts().contains(host) {
                return Ok(());
            }
            Err(Status::permission_denied(format!(
                "{host} is not a member of the cluster with a vote, so it cannot be the leader"
            )))
        }
    }
}

/// Whether a Raft member proposes to replace the cluster with one restored from a backup. This
/// needs no caller signature: a signature could not cover the backup file, and members are already
/// trusted to run recoveries.
pub(crate) fn is_restore_by_member(
    mutation: &Mutation,
    host: &HostId,
    membership: &Membership,
) -> bool {
    matches!(mutation, Mutation::MarkReplaced { .. })
        && membership.link.member_hosts().contains(host)
}
