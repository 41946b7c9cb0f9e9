//! Gives the cluster a majority again. The agents check each request against what they can see.

use std::cell::Cell;

use api::{Failure, MaybeStale as _, v1::ClusterRecoverRequest};

use super::{
    Options, plan,
    survey::{Log, Surveyed},
};
use crate::{Session, session::cluster};

pub(super) const NOT_READY: (&str, &str) = (
    "the cluster is not ready",
    "see `deployinator status`, and `journalctl -t deployinatord` on the hosts",
);

/// Waits until every agent runs, so that no log is overlooked, and inspects the hosts again. The
/// first of the result knows most.
pub(super) async fn await_agents(
    session: &Session,
    hosts: &[Surveyed],
) -> Result<Vec<Surveyed>, Failure> {
    let mut found = Vec::new();
    for old in hosts {
        let inspect = async |_: &_| {
            let host = Surveyed::inspect(session, old.host.clone()).map_err(|it| it.text)?;
            if host.agent.identity.is_none() {
                return Err(format!("the agent of {} has not started", host.name));
            }
            if host.agent.view.is_none() {
                host.client(session).await.who_am_i().await.map_err(|it| it.to_string())?;
            }
            Ok(host)
        };
        found.push(cluster::poll(session, NOT_READY, session.timeout, inspect).await?);
    }
    found.sort_by_key(|host| std::cmp::Reverse(host.rank()));

    // Revisions of different clusters cannot be compared.
    let cluster = found[0].agent.forming.cluster();
    if let Some(rival) =
        found.iter().find(|it| it.has_majority() && it.agent.forming.cluster() != cluster)
    {
        return plan::refuse_two_clusters(rival, &found[0]);
    }
    Ok(found)
}

pub(super) async fn restore(
    session: &Session,
    hosts: &[Surveyed],
    log: &Log,
    args: &Options,
) -> Result<(), Failure> {
    let client = hosts[0].client(session).await;
    let is_forming = hosts.iter().all(|it| it.agent.forming.cluster().is_none());
    if is_forming && !args.lost.is_empty() {
        client.bootstrap_without(&args.lost, session.operator.clone()).await?;
    }
    let is_lost = |name: &String| {
        let reset = hosts.iter().filter(|it| log.was_reset(it)).map(|it| &it.name);
        reset.chain(&args.lost).any(|it| it.as_str() == name)
    };

    let is_rebuilt = Cell::new(is_forming);
    // The outer error is a reason to wait; the inner one ends the command.
    let attempt = async |_: &_| {
        let status = client.status(None).await.map_err(|it| it.to_string())?;
        let Some(stale) = status.why_stale() else { return Ok(Ok(())) };
        let lost = match plan::discarded_log(&stale, args) {
            Err(question) => return Ok(Err(question)),
            Ok(Some(host)) => vec![host.to_string()],
            Ok(None) if stale.missing.iter().all(is_lost) => stale.missing.clone(),
            Ok(None) => Vec::new(),
        };
        if !lost.is_empty() && !is_rebuilt.get() {
            let by = Some(session.operator.clone().into());
            let adopt = hosts[0].agent.view.as_ref().is_none_or(|view| view.revision == 0);
            let request = ClusterRecoverRequest { lost, by, adopt, ..Default::default() };
            let rebuilt = client.recover(request, None).await.map_err(|it| it.to_string())?;
            session.progress(&format!(
                "{}: the cluster is rebuilt, as of revision {}",
                rebuilt.host, rebuilt.revision
            ));
            is_rebuilt.set(true);
        }
        Err(stale.reason)
    };
    cluster::poll(session, NOT_READY, session.timeout, attempt).await?
}
