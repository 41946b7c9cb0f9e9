//! Distributes release signatures to the hosts, which verify them.
//!
//! Guarantees: the number of signatures is bounded. Eviction starts with those of the caller or
//! agent that submitted the most.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    HostId, ReleaseId, ServiceName,
    fleet::{
        Caller, EventKind, Fleet, Operator, Refusal, Rejection, Reply, Report, Service,
        context::ServiceContext, since,
    },
    signature::{MAX_REQUIRED_SIGNERS, Signature},
};

/// The maximum number of signatures per release.
pub const SIGNATURES_KEPT: usize = 3 * MAX_REQUIRED_SIGNERS;

/// A signature and its submitter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submission {
    pub signature: Signature,
    pub caller: Option<Box<Caller>>,
    /// The host whose agent proposed the signature.
    pub agent: String,
}

impl Fleet {
    /// Drops missing-signature errors of obsolete releases. Only a few staging errors are kept per
    /// host, and old ones must not crowd out the error of the wanted release, which the planner
    /// needs.
    pub(in crate::fleet) fn prune_signature_errors(
        &mut self,
        host: &HostId,
        service: &ServiceName,
        report: &Report,
    ) {
        if self.level < since::SIGNATURES || !matches!(report, Report::NotStaged { .. }) {
            return;
        }
        if let Some(wanted) = self.services.get(service).map(Service::wanted_releases)
            && let Some(record) =
                self.hosts.get_mut(host).filter(|record| record.departed.is_none())
            && let Some(host_service) = Arc::make_mut(record).services.get_mut(service)
        {
            host_service.staging_errors.retain(|id, reason| {
                crate::signature::shortfall(reason).is_none()
                    || wanted.iter().any(|release| release.id == *id)
            });
        }
    }
}

impl ServiceContext<'_> {
    pub(in crate::fleet) fn sign(
        &mut self,
        release: &ReleaseId,
        signature: &Signature,
        by: &Operator,
        proposer: &str,
    ) -> Result<Reply, Refusal> {
        signature
            .check_form()
            .map_err(|problem| Rejection::MalformedSignature { problem: problem.into() })?;
        let open = [self.service.active(), self.service.next()].into_iter().flatten();
        let in_use = open.flat_map(|rollout| [&rollout.target, &rollout.before]).flatten();
        let in_use: BTreeSet<ReleaseId> =
            in_use.chain(self.service.completed()).map(|release| release.id.clone()).collect();
        if !in_use.contains(release) {
            return Err(Rejection::NothingToSign { release: release.clone() }.into());
        }
        self.service.releases.signatures.retain(|id, _| in_use.contains(id));
        let submissions =
            Arc::make_mut(self.service.releases.signatures.entry(release.clone()).or_default());
        let agent = proposer.split('/').next().unwrap_or_default().to_owned();
        let new = Submission { signature: signature.clone(), caller: by.caller.clone(), agent };
        if submissions.contains(&new) {
            return Ok(Reply::Done);
        }
        submissions.push(new);
        evict_if_full(submissions);
        let action = format!("signature added to {release}");
        self.emit(
            self.rollout_with(release),
            None,
            EventKind::OperatorAction { action, by: by.clone() },
        );
        Ok(Reply::Done)
    }
}

/// Evicts the oldest signature of the submitter that has the most. The fleet cannot tell which
/// signatures are valid.
fn evict_if_full(submissions: &mut Vec<Submission>) {
    if submissions.len() <= SIGNATURES_KEPT {
        return;
    }
    let share = |submission: &Submission| -> usize {
        submissions
            .iter()
            .map(|other| {
                usize::from(other.caller == submission.caller)
                    + usize::from(other.agent == submission.agent)
            })
            .sum()
    };
    if let Some(at) =
        (0..submissions.len()).max_by_key(|at| (share(&submissions[*at]), Reverse(*at)))
    {
        submissions.remove(at);
    }
}
