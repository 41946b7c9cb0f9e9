//! Reports a rollout's result and its probation, and waits for that with `--until stable`.

use std::collections::BTreeMap;

use api::{
    Exit,
    v1::{Ended, Probation, RolloutKind, StatusResponse},
};
use model::{RolloutId, ServiceName};
use tokio::time::{Instant, sleep};

use super::{
    FollowOptions, FollowState, IfDown, StreamEnd, service_states, stream_until_done, watch_command,
};
use crate::{
    args::Until,
    commands::{
        Context,
        shared::wait::{OUTAGE_TIMEOUT, POLL_INTERVAL},
    },
    failure::Failure,
    render,
};

pub(super) async fn follow(
    context: &mut Context,
    options: &mut FollowOptions,
    state: &mut FollowState,
    ended: &Ended,
) -> Result<u8, Failure> {
    let service = options.service.clone();
    let id = RolloutId(ended.rollout);
    let push = match options.until {
        Until::Stable => push_to_await(context, options, state, ended).await?,
        Until::Canary | Until::Held | Until::Done => None,
    };
    let Some(push) = push else {
        let states = if ended.exit() == 0 || ended.services.is_empty() {
            BTreeMap::new()
        } else {
            service_states(context, service.as_str(), id.0).await
        };
        // The status says nothing about an earlier rollout.
        if ended.exit() != 0 && (state.was_active || options.outlives_reader) {
            context.printer.record_aftermath(&state.status);
        }
        context.printer.ended(&service, ended, &states);
        context.printer.probations(&state.status, id, Some(&watch_command(&service, Some(id))));
        return Ok(ended.exit());
    };
    options.rollout = Some(push);

    context.printer.probations(&state.status, push, None);
    state.awaits_probation = true;
    let Some(probation) = wait_for_end(context, &service, push, state).await? else {
        render::warn(&format!(
            "{push} has no probation: only a push gets one, if its policy sets probation"
        ));
        let status = context.client.status(None).await?;
        IfDown::Fail.check(status.service(service.as_str()).into_iter())?;
        context.printer.ended(&service, ended, &BTreeMap::new());
        return Ok(Exit::Done.code());
    };
    state.awaits_probation = false;

    let exit = match (probation.state.as_str(), probation.rollback) {
        (Probation::PASSED, _) => {
            // A failure in the last moments has not lasted long enough to fail the probation.
            let status = context.client.status(None).await?;
            let pushed = status.services.iter().filter(|it| it.last_good_push == push.0);
            IfDown::Fail.check(pushed)?;
            Exit::Done
        }
        (Probation::INTERRUPTED, _) => Exit::Superseded,
        (_, Some(rollback)) => {
            let exit = follow_rollback(context, options, state, RolloutId(rollback)).await?;
            // The status says nothing about an earlier rollback.
            if state.seen_on_probation.contains(&push.0) {
                context.printer.record_aftermath(&state.status);
            }
            exit
        }
        (_, None) => Exit::RollbackFailed,
    };
    context.printer.probation_ended(&service, &probation, exit);
    Ok(exit.code())
}

/// The pushes that are on probation.
pub(super) fn running_in(status: &StatusResponse) -> impl Iterator<Item = u64> {
    let probations = status.services.iter().filter_map(|it| it.probation.as_ref());
    probations.filter(|it| it.state == Probation::RUNNING).map(|it| it.rollout)
}

/// The push whose probation decides the exit code, or `None` if the rollout's own failure does.
async fn push_to_await(
    context: &Context,
    options: &FollowOptions,
    state: &FollowState,
    ended: &Ended,
) -> Result<Option<RolloutId>, Failure> {
    let has_completed = ended.exit() == Exit::Done.code();
    let mut push = has_completed.then_some(ended.rollout);

    // The rollout may be the fleet's own rollback, or a restart of a release that has not passed.
    let history = context.client.history(&options.service, 0).await?.rollouts;
    let mut probations = history.iter().filter_map(|it| it.probation.as_ref());
    let running =
        probations.find(|it| it.state == Probation::RUNNING && it.rollout <= ended.rollout);
    if let Some(probation) = running.filter(|_| has_completed) {
        return Ok(Some(RolloutId(probation.rollout)));
    }

    let release_of = |id| Some(&history.iter().find(|it| it.id == id)?.target.as_ref()?.id);
    let last_push = history.iter().find(|it| {
        it.id <= ended.rollout && it.kind() == RolloutKind::Push && it.exit_code() == Some(0)
    });
    // A rollout that began after the failure may be its fix.
    let is_live = options.rollout.is_some() && !options.has_ended;
    if let Some(probation) = last_push.and_then(|it| it.probation.as_ref())
        && probation.has_failed()
        && (!is_live || state.seen_on_probation.contains(&probation.rollout))
    {
        let is_its_rollback =
            options.rollout.is_none() && probation.rollback == Some(ended.rollout);
        let has_its_release = release_of(probation.rollout) == release_of(ended.rollout);
        if is_its_rollback || (has_completed && has_its_release) {
            push = Some(probation.rollout);
        }
    }
    Ok(push.map(RolloutId))
}

/// Polls the history, because the status drops a probation that has passed or was interrupted.
async fn wait_for_end(
    context: &Context,
    service: &ServiceName,
    push: RolloutId,
    state: &mut FollowState,
) -> Result<Option<Probation>, Failure> {
    let mut last_answer = Instant::now();
    loop {
        match context.client.without_retries().history(service, 0).await {
            Ok(history) if history.stale => state.no_quorum = Some(history.stale_reason),
            Ok(history) => {
                let rollout = history.rollouts.into_iter().find(|it| it.id == push.0);
                let probation = rollout.and_then(|it| it.probation);
                state.no_quorum = None;
                last_answer = Instant::now();
                if probation.as_ref().is_none_or(|it| it.state != Probation::RUNNING) {
                    return Ok(probation);
                }
            }
            Err(error) if error.exit() == Exit::Unavailable => {
                state.no_quorum = Some(error.to_string());
            }
            Err(error) => return Err(error.into()),
        }

        if let Some(reason) = &state.no_quorum
            && !state.has_timeout
            && last_answer.elapsed() > OUTAGE_TIMEOUT
        {
            let text = format!("wait for the probation of {push}: {reason}");
            let next =
                format!("keep watching: `{} --until stable`", watch_command(service, Some(push)));
            return Err(Failure::unavailable(text, &next));
        }
        sleep(2 * POLL_INTERVAL).await;
    }
}

async fn follow_rollback(
    context: &mut Context,
    push: &FollowOptions,
    state: &mut FollowState,
    rollback: RolloutId,
) -> Result<Exit, Failure> {
    let mut options = FollowOptions { rollout: Some(rollback), after: None, ..push.clone() };
    // A service that the push has added takes no part in the rollback.
    for service in state.status.services.iter().filter_map(|it| it.service.parse().ok()) {
        let history = context.client.history(&service, 0).await?;
        if history.rollouts.iter().any(|it| it.id == rollback.0) {
            options.service = service;
            break;
        }
    }

    Ok(match stream_until_done(context, &options, state).await? {
        StreamEnd::Outcome(ended) if ended.exit() == Exit::Done.code() => Exit::Failed,
        StreamEnd::Outcome(ended) if ended.exit() == Exit::Halted.code() => Exit::Halted,
        _ => Exit::RollbackFailed,
    })
}
