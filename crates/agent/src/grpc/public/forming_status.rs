//! Diagnoses a cluster that has not formed yet: which hosts are listed, and which respond. Every
//! listed host is queried afresh, because a forming agent contacts only some of them on its own.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, ErrorKind},
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use api::v1::{FormRequest, agent_client::AgentClient};
use futures_util::{StreamExt as _, stream};
use model::{
    HostId,
    forming::{
        self, FormingHold, Identity, RequestBody, RequestMessage, ResponseBody, ResponseMessage,
        StateUuid,
    },
};
use ports::{ListedState, fault::Chain, inventory::ListedHost};
use tokio::{
    net::{TcpSocket, TcpStream},
    sync::Semaphore,
    time::{Instant, timeout, timeout_at},
};
use tonic::{Code, Status};

use super::refusals;
use crate::grpc::backend::Backend;
use crate::{
    cluster::{connections::source, link::VERSION},
    context::Context,
};

/// The timeout for one host, applied to the connection and again to the response.
const HOST_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for all hosts together. The caller waits for 5 s.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(4);
const MAX_CONCURRENT_QUERIES: usize = 128;
/// Limits how many hosts' problems are listed, because an error message has a size limit.
const MAX_PROBLEMS_SHOWN: usize = 20;
/// Allows one diagnosis at a time. Concurrent callers get only the reasons for waiting that this
/// agent already knows.
static DIAGNOSIS_LOCK: Semaphore = Semaphore::const_new(1);

/// The result of querying one host.
#[derive(Debug, PartialEq, Eq)]
enum Finding {
    /// The host is ready to form a cluster.
    Ready,
    /// The host responds, but its cluster or its inventory differs.
    Mismatch(String),
    /// The host cannot take part, for this reason.
    Failed(String),
}

/// Explains, host by host, why the cluster has not formed.
pub(crate) async fn not_formed(backend: &Backend) -> Status {
    let context = backend.handle.context();
    let holds = backend.forming.borrow().clone();
    let Ok(_permit) = DIAGNOSIS_LOCK.try_acquire() else { return refusals::not_formed(&holds) };
    let deadline = Instant::now() + TOTAL_TIMEOUT;
    let listed = match timeout_at(deadline, context.inventory.list()).await {
        Ok(Ok(listed)) => listed,
        Err(_) => return refusals::not_formed(&holds),
        Ok(Err(error)) => {
            return refusals::not_formed_because(
                &holds,
                &format!("cannot list the inventory: {}", Chain(&error)),
            );
        }
    };
    let live: Vec<ListedHost> =
        listed.into_iter().filter(|host| host.state != ListedState::Terminated).collect();
    let names: BTreeSet<String> = live.iter().map(|host| host.host.to_string()).collect();
    let me = &context.settings.agent.host;
    let others: Vec<&ListedHost> = live.iter().filter(|host| host.host != *me).collect();
    let mut findings = BTreeMap::new();
    let names = &names;
    let targets: Vec<(HostId, SocketAddr)> =
        others.iter().map(|host| (host.host.clone(), host.address)).collect();
    let query = |(host, address): (HostId, SocketAddr)| async move {
        let finding = query(context, &host, address, names).await;
        (host, finding)
    };
    let mut pending = stream::iter(targets).map(query).buffer_unordered(MAX_CONCURRENT_QUERIES);
    while let Ok(Some((host, finding))) = timeout_at(deadline, pending.next()).await {
        findings.insert(host, finding);
    }
    let timed_out = || Finding::Failed("did not answer in time".into());
    let row = |host: &&ListedHost| {
        (host.host.clone(), host.address, findings.remove(&host.host).unwrap_or_else(timed_out))
    };
    let mut rows: Vec<_> = others.iter().map(row).collect();
    rows.sort_by(|one, other| one.0.cmp(&other.0));
    refusals::not_formed_because(&holds, &summary(me, &rows, &holds))
}

fn summary(me: &HostId, rows: &[(HostId, SocketAddr, Finding)], holds: &[FormingHold]) -> String {
    let answering = rows.iter().filter(|(_, _, finding)| !matches!(finding, Finding::Failed(_)));
    let mut names: Vec<&str> =
        answering.map(|(host, _, _)| host.as_str()).chain([me.as_str()]).collect();
    names.sort_unstable();
    let mut parts = Vec::new();
    let mut omitted = 0;
    for (host, address, finding) in rows {
        match finding {
            Finding::Mismatch(_) | Finding::Failed(_) if parts.len() == MAX_PROBLEMS_SHOWN => {
                omitted += 1;
            }
            Finding::Mismatch(problem) | Finding::Failed(problem) => {
                parts.push(format!("{host} at {address} {problem}"));
            }
            Finding::Ready => {}
        }
    }
    if omitted > 0 {
        parts.push(format!("{omitted} more hosts have problems"));
    }
    // Silent hosts are already listed above, in more detail.
    let others = holds.iter().filter(|hold| !matches!(hold, FormingHold::NoAnswer { .. }));
    parts.extend(others.map(ToString::to_string));
    parts.push(format!(
        "{} of {} listed hosts answer: {}",
        names.len(),
        rows.len() + 1,
        forming::abbreviate_names(names.iter().copied())
    ));
    parts.join("; ")
}

async fn query(
    context: &Context,
    host: &HostId,
    address: SocketAddr,
    names: &BTreeSet<String>,
) -> Finding {
    let from = source(context.settings.agent.listen.ip(), address.ip());
    match timeout(HOST_TIMEOUT, connect(from, address)).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => {
            let why = "refuses the connection: its agent is not running, or listens elsewhere";
            return Finding::Failed(why.into());
        }
        Ok(Err(error)) => return Finding::Failed(format!("cannot be reached: {error}")),
        Err(_) => {
            let why = "does not answer: its machine is off, or a firewall blocks the port";
            return Finding::Failed(why.into());
        }
    }
    let from = Identity {
        host: context.settings.agent.host.clone(),
        state: StateUuid(context.state.uuid().as_u128()),
    };
    let question = RequestMessage { from, gone: Default::default(), question: RequestBody::Group };
    let request = FormRequest {
        version: VERSION,
        name: context.settings.cluster.name.to_string(),
        question: serde_json::to_vec(&question).unwrap_or_default(),
        wants_list: true,
    };
    let mut client = AgentClient::new(context.connections.get(address));
    match timeout(HOST_TIMEOUT, client.form(request)).await {
        Ok(Ok(answer)) => {
            let answer = answer.into_inner();
            match serde_json::from_slice::<ResponseMessage>(&answer.answer) {
                Ok(parsed) => classify(host, &parsed, &answer.listed.into_iter().collect(), names),
                Err(error) => Finding::Failed(format!("sent an invalid response: {error}")),
            }
        }
        Ok(Err(status))
            if matches!(status.code(), Code::PermissionDenied | Code::FailedPrecondition) =>
        {
            Finding::Failed(format!("refuses: {}", status.message()))
        }
        Ok(Err(status)) => {
            Finding::Failed(format!("accepts the connection, then fails: {}", status.message()))
        }
        Err(_) => Finding::Failed("accepts the connection but does not answer".into()),
    }
}

/// Connects from the agent's usual source address, because a firewall may allow only that one.
async fn connect(from: Option<IpAddr>, to: SocketAddr) -> io::Result<TcpStream> {
    let socket = if to.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if let Some(from) = from {
        socket.bind((from, 0).into())?;
    }
    socket.connect(to).await
}

/// Classifies a host's response. `theirs` is the host's inventory; it is empty if the inventory is
/// shared and rate-limited.
fn classify(
    host: &HostId,
    answer: &ResponseMessage,
    theirs: &BTreeSet<String>,
    ours: &BTreeSet<String>,
) -> Finding {
    if answer.from.host != *host {
        return Finding::Failed(format!("is {}: correct the inventory", answer.from.host));
    }
    if let ResponseBody::Group { cluster } = &answer.body {
        return Finding::Mismatch(format!("is in cluster {cluster}"));
    }
    let without = |left: &BTreeSet<String>, right: &BTreeSet<String>| {
        left.difference(right).cloned().collect::<Vec<_>>().join(", ")
    };
    let missing = without(ours, theirs);
    let extra = without(theirs, ours);
    match (missing.is_empty() || theirs.is_empty(), extra.is_empty()) {
        (true, true) => Finding::Ready,
        (false, true) => Finding::Mismatch(format!("has a different inventory, without {missing}")),
        (true, false) => Finding::Mismatch(format!("has a different inventory, with {extra}")),
        (false, false) => Finding::Mismatch(format!(
            "has a different inventory, with {extra} and without {missing}"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(names: &str) -> BTreeSet<String> {
        names.split_whitespace().map(str::to_owned).collect()
    }

    fn answer(host: &str, body: ResponseBody) -> ResponseMessage {
        let from = Identity { host: host.parse().unwrap(), state: StateUuid(1) };
        ResponseMessage { from, gone: Default::default(), body }
    }

    #[test]
    fn responses_are_classified() {
        let no_cluster = || ResponseBody::NoGroup { round: 0, agreed: None };
        let group = ResponseBody::Group { cluster: "c9".parse().unwrap() };
        let other =
            |problem: &str| Finding::Mismatch(format!("has a different inventory, {problem}"));
        for (host, body, theirs, expected) in [
            ("h2", no_cluster(), "h1 h2", Finding::Ready),
            ("h2", no_cluster(), "", Finding::Ready),
            ("h2", no_cluster(), "h2", other("without h1")),
            ("h2", no_cluster(), "h1 h2 h3", other("with h3")),
            ("h2", no_cluster(), "h2 h3", other("with h3 and without h1")),
            ("h2", group, "h2", Finding::Mismatch("is in cluster c9".into())),
            ("h7", no_cluster(), "h1 h2", Finding::Failed("is h7: correct the inventory".into())),
        ] {
            let finding =
                classify(&"h2".parse().unwrap(), &answer(host, body), &set(theirs), &set("h1 h2"));
            assert_eq!(finding, expected, "{host} with the list {theirs:?}");
        }
    }

    #[test]
    fn summary_lists_unreachable_hosts_first() {
        let host = |name: &str| name.parse::<HostId>().unwrap();
        let at = |last: u8| SocketAddr::from(([10, 0, 0, last], 7100));
        let rows = [
            (host("h2"), at(2), Finding::Ready),
            (host("h3"), at(3), Finding::Failed("is off".into())),
        ];
        let silent = FormingHold::NoAnswer { host: host("h3"), since: model::Timestamp(0) };
        let few = FormingHold::WaitingForHosts { listed: 3, needed: 4 };
        assert_eq!(
            summary(&host("h1"), &rows, &[silent, few]),
            "h3 at 10.0.0.3:7100 is off; 3 of 4 hosts are listed; 2 of 3 listed hosts answer: h1, h2"
        );
    }
}
