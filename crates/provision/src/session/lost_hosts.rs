//! Keeps lost hosts out of the cluster, until a command names them.

use api::{Failure, Operation, v1::MarkHostLostRequest};
use model::{HostId, fleet::since};

use super::cluster;
use crate::Session;

const NO_ANSWER: (&str, &str) = ("the cluster does not answer", "see `deployinator status`");

/// Marks the hosts as lost, except where a member has taken the name. Returns the summary's lines.
pub(crate) async fn keep_out(
    session: &Session,
    hosts: &[HostId],
    is_rebuild: bool,
) -> Result<Vec<String>, Failure> {
    let cluster = cluster::poll(session, NO_ANSWER, session.timeout, cluster::show).await?;
    // A new cluster raises its level just after it has formed, and the call waits for that.
    let is_supported = cluster.level_held.is_none()
        && cluster.hosts.iter().all(|host| host.level >= since::LOST_HOSTS);

    let mut lines = Vec::new();
    for host in hosts.iter().filter(|it| cluster.hosts.iter().all(|own| own.host != it.as_str())) {
        let command = format!("`deployinator recover USER@{host}`");
        let is_marked = is_supported || cluster.fleet_level >= since::LOST_HOSTS;
        if is_marked && !cluster.lost.contains(&host.to_string()) {
            mark(session, host).await?;
        }
        lines.push(if is_rebuild {
            // It is in the old cluster, and never hears of the mark.
            format!("keep {host} off: it would serve its old data, and run its jobs, until you run {command}")
        } else if is_marked {
            format!("if {host} returns, it gets no vote or work until you run {command}")
        } else {
            format!("below fleet level 7, {host} joins by itself if it returns: then run {command} at once")
        });
    }
    Ok(lines)
}

/// Lets those of the hosts join that are marked as lost.
pub(crate) async fn take_back(session: &Session, hosts: &[HostId]) -> Result<(), Failure> {
    let lost = cluster::poll(session, NO_ANSWER, session.timeout, cluster::show).await?.lost;
    for host in hosts.iter().filter(|host| lost.contains(&host.to_string())) {
        session.progress(&format!("{host}: letting it join again"));
        let by = Some(session.by("setup").into());
        let request = MarkHostLostRequest { host: host.to_string(), by, undo: true };
        session.client.operate(Operation::MarkHostLost(request)).await?;
    }
    Ok(())
}

pub(crate) async fn mark(session: &Session, host: &HostId) -> Result<(), Failure> {
    let by = Some(session.operator.clone().into());
    let request = MarkHostLostRequest { host: host.to_string(), by, undo: false };
    session.client.operate(Operation::MarkHostLost(request)).await?;
    Ok(())
}
