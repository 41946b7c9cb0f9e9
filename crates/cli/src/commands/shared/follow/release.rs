//! Finds the rollout for `watch --release`. It polls, because the release may not have been pushed
//! yet.

use api::{
    ClientError, Exit,
    application::Names,
    v1::{Channel, HistoryResponse, Rollout, RolloutKind, ServiceStatus, StatusResponse},
};
use model::{RolloutId, ServiceName, output::redact};
use tokio::time::{Instant, sleep};

use super::{FollowState, channel::UnpushedRelease};
use crate::{
    commands::{
        Context,
        shared::{
            lookup::{self, is_same_revision, is_source, matches_prefix},
            wait::{OUTAGE_TIMEOUT, POLL_INTERVAL, is_transient},
        },
    },
    failure::Failure,
};

enum Search<'a> {
    /// `None` if the release is deployed, but the history lacks its rollout.
    Found(Option<&'a Rollout>),
    NotPushed(String),
}

/// Waits for the release's newest rollout. Returns `None` if the release is deployed, and the
/// history has no such rollout.
pub(super) async fn wait_for_rollout(
    context: &mut Context,
    service: &ServiceName,
    query: &str,
    state: &mut FollowState,
) -> Result<Option<Rollout>, Failure> {
    let mut last_response_at = Instant::now();
    loop {
        let outage = match read(context, service).await {
            Ok((history, status)) if !history.stale && !status.stale => {
                (last_response_at, state.no_agent, state.status) = (Instant::now(), None, status);
                let service_status =
                    state.status.service(service.as_str()).cloned().unwrap_or_default();
                match search(&service_status, &history, query)? {
                    Search::Found(rollout) => {
                        state.not_pushed = None;
                        return Ok(rollout.cloned());
                    }
                    Search::NotPushed(why) => state.wait_for_push(context, service, why).await,
                }
                continue;
            }
            Ok((_, status)) => format!("no quorum: {}", status.stale_reason),
            Err(error) if is_transient(&error) => error.to_string(),
            Err(error) => return Err(error.into()),
        };
        if !state.has_timeout && last_response_at.elapsed() > OUTAGE_TIMEOUT {
            let next = "check the agents: `deployinator cluster show`";
            return Err(Failure::unavailable(format!("watch {service}: {outage}"), next));
        }
        state.no_agent = Some(outage);
        sleep(POLL_INTERVAL).await;
    }
}

/// Reads the history first, so that the status includes the effect of every rollout that has ended.
async fn read(
    context: &Context,
    service: &ServiceName,
) -> Result<(HistoryResponse, StatusResponse), ClientError> {
    let client = context.client.without_retries();
    Ok((client.history(service, 0).await?, client.status(Some(service)).await?))
}

fn search<'a>(
    service_status: &'a ServiceStatus,
    history: &'a HistoryResponse,
    query: &str,
) -> Result<Search<'a>, Failure> {
    let all = service_status.next.iter().chain(&service_status.active).chain(&history.rollouts);
    let requested = all.filter(|it| !it.is_undo() && it.kind() != RolloutKind::Restart);
    let is_labelled = |rollout: &&Rollout| {
        rollout
            .provenance
            .as_ref()
            .is_some_and(|provenance| is_same_revision(&provenance.git_rev, query))
            || rollout.target.as_ref().is_some_and(|target| is_source(target, query))
            || lookup::is_rollout(rollout, query)
    };
    let mut ids: Vec<&String> =
        requested.clone().filter(is_labelled).flat_map(|it| &it.target).map(|it| &it.id).collect();
    // A commit that does not change the release gets no rollout, so only the status and the channel
    // record it.
    ids.extend(
        service_status
            .completed
            .iter()
            .filter(|_| is_same_revision(service_status.git_rev(), query))
            .map(|it| &it.id),
    );
    let matching_channel =
        service_status.channel.as_ref().filter(|channel| channel_matches(channel, query));
    ids.extend(matching_channel.and_then(|channel| channel.release.as_ref()));
    let known = || {
        lookup::releases(Some(service_status), history)
            .map(|it| &it.id)
            .filter(|id| matches_prefix(id, query))
    };
    if known().next().is_some() {
        let id = lookup::release(known(), query, &format!("watch {}", service_status.service), "")?;
        ids.extend(known().find(|known| **known == id));
    }
    let newest = requested
        .filter(|it| it.target.as_ref().is_some_and(|it| ids.contains(&&it.id)))
        .max_by_key(|it| it.id);
    if matching_channel.is_some()
        && let Some(unpushed) = UnpushedRelease::after(service_status, newest.map_or(0, |it| it.id))
    {
        return Ok(Search::NotPushed(unpushed.check_will_retry()?));
    }
    let is_rolling_back =
        service_status.active.as_ref().is_some_and(|it| it.kind() == RolloutKind::Rollback);
    let is_current = !is_rolling_back
        && !service_status.mixed
        && service_status.completed.as_ref().is_some_and(|it| ids.contains(&&it.id));
    if let Some(host) = newest.and_then(|it| returning_host(service_status, history, it))
        && is_current
    {
        return Ok(Search::NotPushed(format!("{host} has not returned to {query} yet")));
    }
    match newest {
        Some(rollout) if rollout.exit_code() == Some(0) && !is_current => {
            Err(replaced_error(service_status, history, rollout))
        }
        None if !is_current => {
            // Mention the channel's problem, which may concern this release. The CLI cannot always
            // tell, because older agents do not report the channel's commit.
            let problem = service_status
                .channel
                .as_ref()
                .and_then(|it| it.trouble.as_ref().or(it.refused.as_ref()));
            let problem = problem.map(|why| format!(" (channel: {why})")).unwrap_or_default();
            Ok(Search::NotPushed(format!("{query} has not been pushed yet{problem}")))
        }
        _ => Ok(Search::Found(newest)),
    }
}

/// A host that still runs a later push, which was superseded by one that failed. Such hosts go back
/// outside any rollout.
fn returning_host<'a>(
    service: &'a ServiceStatus,
    history: &HistoryResponse,
    deployed: &Rollout,
) -> Option<&'a str> {
    let later = history.rollouts.iter().filter(|it| it.id > deployed.id);
    let superseded = later.filter(|it| it.exit_code() == Some(Exit::Superseded.code()));
    let mut releases: Vec<_> = superseded.flat_map(|it| &it.target).map(|it| &it.id).collect();
    releases.retain(|id| {
        deployed.target.iter().all(|it| it.id != **id)
            && service.quarantine.iter().all(|it| it.release != **id)
    });

    let mut hosts = service.hosts.iter().filter(|it| it.is_included() && it.silent_ms.is_none());
    let host = hosts.find(|it| it.current.as_ref().is_some_and(|it| releases.contains(&&it.id)))?;
    service.active.is_none().then_some(&host.host)
}

fn channel_matches(channel: &Channel, query: &str) -> bool {
    // The last part of a store path is its id, even if the path could not be resolved.
    let name = channel.source().rsplit('/').next().filter(|_| channel.source().starts_with('/'));
    is_same_revision(channel.git_rev(), query)
        || channel.source() == redact(query)
        || channel.release.as_deref().or(name).is_some_and(|id| matches_prefix(id, query))
}

/// The error for a rollout that completed, but whose release the service has left since.
fn replaced_error(
    service_status: &ServiceStatus,
    history: &HistoryResponse,
    rollout: &Rollout,
) -> Failure {
    let service = &service_status.service;
    let release = rollout.target.as_ref().map_or("", |it| &it.id);
    let mut later =
        service_status.active.iter().chain(&history.rollouts).filter(|it| rollout.id < it.id);
    let is_rolled_back = later.any(|it| {
        it.kind() == RolloutKind::Rollback && it.before.as_ref().is_some_and(|it| it.id == release)
    });
    let (exit, how) =
        if is_rolled_back { (Exit::Failed, "rolled back") } else { (Exit::Superseded, "replaced") };
    let mut names = Names::default();
    names.add_rollouts(history.rollouts.iter());
    let text = format!(
        "watch {service}: {} deployed {}, but it was {how} later",
        RolloutId(rollout.id),
        names.of(release)
    );
    Failure::new(exit, text, Some(&format!("see `deployinator history --service {service}`")))
}

/// Fails if a later, failed release is still on a host, so that the earlier success is out of date.
pub(super) fn check_no_failed_release(service: &ServiceStatus) -> Result<(), Failure> {
    let is_failed = |id: &str| service.quarantine.iter().any(|entry| entry.release == id);
    let mut hosts = service.hosts.iter().filter(|host| host.is_included());
    let Some(host) = hosts.find(|host| host.current.as_ref().is_some_and(|it| is_failed(&it.id)))
    else {
        return Ok(());
    };
    let text = format!("watch {}: {} still runs a quarantined release", service.service, host.host);
    Err(Failure::new(
        Exit::RollbackFailed,
        text,
        Some(&format!("see why: `deployinator status {}`", service.service)),
    ))
}
