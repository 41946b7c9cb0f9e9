//! `history`: the rollouts of a service.

use api::{Stale, v1};
use model::{ServiceName, fleet::Rollout};
use tonic::Status;

use crate::{
    membership::handle::Membership,
    status::{Source, find_service},
};

pub(in crate::grpc) fn history(
    membership: &Membership,
    service: &ServiceName,
    request: &v1::HistoryRequest,
    source: Source,
) -> Result<v1::HistoryResponse, Status> {
    let fleet = membership.link.node().state().borrow().clone();
    let service = find_service(&fleet, service)?;
    let limit = if request.limit == 0 { usize::MAX } else { request.limit as usize };
    let rollouts = service.rollouts().values().rev().take(limit).map(|rollout| {
        let mut rollout = Rollout::clone(rollout);
        if request.brief {
            rollout.parts.clear();
        }
        rollout.into()
    });

    let (stale, stale_reason, missing) = Stale::fields(source.into_parts().1);
    Ok(v1::HistoryResponse {
        rollouts: rollouts.collect(),
        stale,
        stale_reason,
        missing,
        answered_by: membership.link.host().to_string(),
        revision: fleet.revision.0,
    })
}
