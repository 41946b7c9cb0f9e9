//! `history`: lists the recent rollouts of services.

use std::cmp::Reverse;

use api::v1::HistoryResponse;

use super::{Context, stale_exit_code};
use crate::{args::History, failure::Failure};

pub(super) async fn run(context: &mut Context, args: History) -> Result<u8, Failure> {
    let mut history = HistoryResponse::default();
    let mut rollouts = Vec::new();
    let mut named = context.expand(args.service_arg.named.as_slice(), |_| true).await;
    named.extend(args.service_arg.service);
    for service in context.services(named).await? {
        let mut response = context.client.history(&service, args.limit).await?;
        rollouts.append(&mut response.rollouts);
        if !history.stale {
            history = response;
        }
    }
    rollouts.sort_by_key(|rollout| Reverse(rollout.id));
    if args.limit > 0 && !context.json && !context.printer.details {
        // The limit applies to each service, so older pushes may lack some of their rollouts.
        let pushes = rollouts.chunk_by(|a, b| a.id == b.id).take(args.limit as usize);
        rollouts = pushes.flatten().cloned().collect();
    }
    history.rollouts = rollouts;
    context.printer.history(&history);
    Ok(stale_exit_code(history.stale))
}
