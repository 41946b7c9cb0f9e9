//! Distributes release signatures to the hosts, which verify them.
//!
//! Guarantees: the number of signatures is bounded. Eviction starts with those of the caller or agent that submitted the most.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    HostId, ReleaseId, ServiceName,
    fleet::{
        Caller, EventKind, Fleet, Operator, Refusal, Rejection, Reply, Report, Service,
        context::ServiceContext,
    },
    signature::{PEOPLE_LIMIT, Signature},
};

/// The first fleet level at which the log may contain signatures.
pub(in crate::fleet) const SIGNATURES_LEVEL: u32 = 2;
/// The maximum number of signatures per release.
pub const SIGNATURES_KEPT: usize = 3 * PEOPLE_LIMIT;

/// A signature and its submitter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submitted {
    pub signature: Signature,
    pub caller: Option<Box<Caller>>,
    /// The host whose agent proposed the signature.
    pub agent: String,
}

impl Fleet {
    /// Drops missing-signature errors of obsolete releases. Few errors are kept, and the planner needs the current one.
    pub(in crate::fleet) fn prune_signature_errors(
        &mut self,
        host: &HostId,
        service: &ServiceName,
        report: &Report,
    ) {
        if self.level < SIGNATURES_LEVEL || !matches!(report, Report::NotStaged { .. }) {
            return;
        }
        if let Some(wanted) = self.services.get(service).map(Service::wanted)
            && let Some(record) = self.hosts.get_mut(host).filter(|record| record.departed.is_none())
            && let Some(here) = Arc::make_mut(record).services.get_mut(service)
        {
            here.stage_trouble.retain(|id, reason| {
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
            in_use.chain(&self.service.completed).map(|release| release.id.clone()).collect();
        if !in_use.contains(release) {
            return Err(Rejection::NothingToSign { release: release.clone() }.into());
        }
        self.service.signatures.retain(|id, _| in_use.contains(id));
        let kept = Arc::make_mut(self.service.signatures.entry(release.clone()).or_default());
        let agent = proposer.split('/').next().unwrap_or_default().to_owned();
        let new = Submitted { signature: signature.clone(), caller: by.caller.clone(), agent };
        if kept.contains(&new) {
            return Ok(Reply::Done);
        }
        kept.push(new);
        evict_if_full(kept);
        let what = format!("signature added to {release}");
        self.emit(self.rollout_with(release), None, EventKind::Asked { what, by: by.clone() });
        Ok(Reply::Done)
    }
}

/// Evicts the oldest signature of the submitter that has the most. The fleet cannot tell which signatures are valid.
fn evict_if_full(kept: &mut Vec<Submitted>) {
    if kept.len() <= SIGNATURES_KEPT {
        return;
    }
    let share = |one: &Submitted| -> usize {
        kept.iter()
            .map(|other| usize::from(other.caller == one.caller) + usize::from(other.agent == one.agent))
            .sum()
    };
    if let Some(at) = (0..kept.len()).max_by_key(|at| (share(&kept[*at]), Reverse(*at))) {
        kept.remove(at);
    }
}
