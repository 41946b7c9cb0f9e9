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
    // A summary folds restarts into one row, so it needs more rollouts than it has rows.
    let limit = if context.json || context.printer.details { args.limit } else { 0 };
    for service in context.services(named).await? {
        let mut response = context.client.history(&service, limit).await?;
        rollouts.append(&mut response.rollouts);
        if !history.stale {
            history = response;
        }
    }
    rollouts.sort_by_key(|rollout| Reverse(rollout.id));
    history.rollouts = rollouts;
    context.printer.history(&history, args.limit);
    Ok(stale_exit_code(history.stale))
}
