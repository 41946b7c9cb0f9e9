//! Confirms that this host still accepts new connections to its agent and to sshd during a system
//! change.
//!
//! A witness tests this by connecting to the host. It is normally another agent. In a single-host
//! fleet it is a CLI client that runs with `--witness`, and if `system.witnesses` is 0 it is this
//! agent itself.

mod ssh;
mod sshd;
#[cfg(test)]
mod tests;

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use api::v1::{CallBackRequest, KnockRequest, reachability_client::ReachabilityClient};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use host::system::Confirmation;
use model::HostId;
use tokio::time::{sleep, timeout};
use tonic::{Status, transport::Channel};

use crate::{
    cluster::link::{Link, with_timeout},
    context::Context,
};

const WITNESSES_PER_ATTEMPT: usize = 3;
/// How long to wait for one witness before also asking the next.
const STAGGER: Duration = Duration::from_millis(700);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const KNOCK_TIMEOUT: Duration = Duration::from_secs(3);
/// Covers the witness's `Knock` call, its pause to avoid sshd's penalties, and its SSH connection.
const CALL_BACK_TIMEOUT: Duration = Duration::from_secs(12);
const COMMAND_LINE_TIMEOUT: Duration = Duration::from_secs(5);

/// Makes one attempt. Returns the SSH host keys that the witness saw.
pub(crate) async fn confirm(
    context: &Arc<Context>,
    link: &Link,
    checks: &Confirmation,
) -> Result<Vec<String>, String> {
    let witnesses = &context.witnesses;
    let challenge = witnesses.for_agents.open();
    let request = CallBackRequest {
        cluster: link.cluster().to_string(),
        host: link.host().to_string(),
        address: link.own_address().to_string(),
        nonce: challenge.nonce().to_owned(),
        logins: sshd::permitted(
            &checks.ssh,
            SocketAddr::new(link.own_address().ip(), checks.ssh_port),
        )
        .await?,
        ssh_port: checks.ssh_port.into(),
        host_keys: checks.host_keys.clone(),
    };
    if !checks.needs_witness {
        return check_reachable(context, link.host(), link.own_address(), &request).await;
    }
    let mut peers = peers(link);
    if peers.is_empty() {
        timeout(COMMAND_LINE_TIMEOUT, witnesses.for_clients.open().answered()).await.map_err(|_| {
            "no command line has reached the fleet's only host: use --witness, or set system.witnesses = 0"
        })?;
        return ssh::check(&witnesses.pacing, link.own_address().ip(), &request).await;
    }
    let first = witnesses.failed_attempts.fetch_add(1, Ordering::Relaxed) * WITNESSES_PER_ATTEMPT
        % peers.len();
    peers.rotate_left(first);
    peers.truncate(WITNESSES_PER_ATTEMPT);
    let host_keys = ask_witnesses(context, &peers, &request).await?;
    witnesses.failed_attempts.store(0, Ordering::Relaxed);
    Ok(host_keys)
}

/// The other agents, the best witnesses first.
pub(crate) fn peers(link: &Link) -> Vec<SocketAddr> {
    let fleet = link.node().state().borrow().clone();
    let Some(own) = fleet.hosts.get(link.host()).filter(|_| link.has_replica()) else {
        let members = link.peers().members();
        let known =
            if members.is_empty() { link.peers().all() } else { members.into_iter().collect() };
        return known.into_iter().filter(|address| *address != link.own_address()).collect();
    };
    let mut others: Vec<_> =
        fleet.present().filter(|(host, _)| *host != link.host()).map(|(_, it)| it).collect();
    others.sort_by_key(|other| (other.system_change().is_some(), other.zone == own.zone));
    others.iter().map(|other| other.address).collect()
}

/// Asks the witnesses, and returns the first successful result. If all fail, reports a failed check
/// in preference to an unreachable witness.
async fn ask_witnesses(
    context: &Context,
    peers: &[SocketAddr],
    request: &CallBackRequest,
) -> Result<Vec<String>, String> {
    let call = |peer: SocketAddr| async move {
        (
            peer,
            with_timeout(
                CALL_BACK_TIMEOUT,
                connect(context, peer, None).call_back(request.clone()),
            )
            .await,
        )
    };
    let mut waiting = peers.iter().copied();
    let mut pending = FuturesUnordered::new();
    let mut failed = None;
    let mut unreachable = Vec::new();
    loop {
        pending.extend(waiting.next().map(call));
        let answer = tokio::select! {
            answer = pending.next() => answer,
            () = sleep(STAGGER), if waiting.len() != 0 => continue,
        };
        match answer {
            Some((peer, Ok(answer))) => match &answer.get_ref().failure {
                None => return Ok(answer.into_inner().host_keys),
                Some(why) => failed = Some(format!("witness {peer}: {}", one_line(why))),
            },
            Some((peer, Err(status))) => unreachable.push(format!("{peer}: {}", cause(&status))),
            None => {
                return Err(failed.unwrap_or_else(|| {
                    format!("no witness is available ({})", unreachable.join("; "))
                }));
            }
        }
    }
}

/// Runs on the witness: connects to the host's agent, then to its sshd. The agent confirms the
/// nonce first, so SSH is tried only on a machine that has asked for the check.
pub(crate) async fn check_reachable(
    context: &Context,
    host: &HostId,
    address: SocketAddr,
    request: &CallBackRequest,
) -> Result<Vec<String>, String> {
    let knock = KnockRequest { nonce: request.nonce.clone() };
    with_timeout(KNOCK_TIMEOUT, connect(context, address, Some(host.clone())).knock(knock))
        .await
        .map_err(|status| format!("cannot reach the agent at {address}: {}", cause(&status)))?;
    ssh::check(&context.witnesses.pacing, address.ip(), request).await
}

/// Always opens a new connection, because a firewall may block new connections while allowing
/// established ones.
fn connect(
    context: &Context,
    address: SocketAddr,
    host: Option<HostId>,
) -> ReachabilityClient<Channel> {
    ReachabilityClient::new(
        context.connections.connect(address, host, |it| it.connect_timeout(CONNECT_TIMEOUT)),
    )
}

fn cause(status: &Status) -> String {
    let root =
        std::iter::successors(std::error::Error::source(status), |error| error.source()).last();
    one_line(&root.map_or_else(|| status.message().to_owned(), ToString::to_string))
}

fn one_line(text: &str) -> String {
    const MAX_CHARS: usize = 300;
    text.trim().chars().map(|it| if it.is_control() { ' ' } else { it }).take(MAX_CHARS).collect()
}
