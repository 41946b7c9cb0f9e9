//! Who is listed and who answers, for whoever asks for the cluster before there is one. Each listed host is asked anew: while a cluster
//! forms, an agent asks only some of the others by itself.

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
    forming::{self, Answer, Ask, FormingHold, Identity, Question, Said, StateUuid},
};
use ports::{ListedState, fault::Chain, inventory::Listed};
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

/// Longest wait for one host, first for a connection and then for its answer.
const ANSWER: Duration = Duration::from_secs(2);
/// Longest wait for all of them: whoever called waits for 5 s.
const ALL: Duration = Duration::from_secs(4);
/// So many are asked at once.
const AT_ONCE: usize = 128;
/// What is wrong is told of so many hosts: a refusal has a limited length.
const TOLD: usize = 20;
/// Whoever calls while another call is answered is told what the agent knows by itself.
static TURN: Semaphore = Semaphore::const_new(1);

/// What became of a question to a host.
#[derive(Debug, PartialEq, Eq)]
enum Found {
    /// It is ready to form a cluster.
    Answers,
    /// It answers, and something is not as it should be.
    Answer(String),
    /// It does not take part: why.
    Trouble(String),
}

/// Why there is no cluster yet, host by host.
pub(crate) async fn not_formed(backend: &Backend) -> Status {
    let (context, holds) = (backend.handle.context(), backend.forming.borrow().clone());
    let Ok(_turn) = TURN.try_acquire() else { return refusals::not_formed(&holds) };
    let deadline = Instant::now() + ALL;
    let listed = match timeout_at(deadline, context.inventory.list()).await {
        Ok(Ok(listed)) => listed,
        Err(_) => return refusals::not_formed(&holds),
        Ok(Err(error)) => {
            return refusals::not_formed_as(&holds, &format!("list the inventory: {}", Chain(&error)));
        }
    };
    let here: Vec<Listed> = listed.into_iter().filter(|host| host.state != ListedState::Terminated).collect();
    let names: BTreeSet<String> = here.iter().map(|host| host.host.to_string()).collect();
    let me = &context.settings.agent.host;
    let others: Vec<&Listed> = here.iter().filter(|host| host.host != *me).collect();
    let mut said = BTreeMap::new();
    let names = &names;
    let questions: Vec<(HostId, SocketAddr)> =
        others.iter().map(|host| (host.host.clone(), host.address)).collect();
    let ask = |(host, address): (HostId, SocketAddr)| async move {
        let found = ask(context, &host, address, names).await;
        (host, found)
    };
    let mut asked = stream::iter(questions).map(ask).buffer_unordered(AT_ONCE);
    while let Ok(Some((host, found))) = timeout_at(deadline, asked.next()).await {
        said.insert(host, found);
    }
    let late = || Found::Trouble("has not answered in time".into());
    let of = |host: &&Listed| (host.host.clone(), host.address, said.remove(&host.host).unwrap_or_else(late));
    let mut found: Vec<_> = others.iter().map(of).collect();
    found.sort_by(|one, other| one.0.cmp(&other.0));
    refusals::not_formed_as(&holds, &told(me, &found, &holds))
}

fn told(me: &HostId, found: &[(HostId, SocketAddr, Found)], holds: &[FormingHold]) -> String {
    let answering = found.iter().filter(|(_, _, found)| !matches!(found, Found::Trouble(_)));
    let mut names: Vec<&str> = answering.map(|(host, _, _)| host.as_str()).chain([me.as_str()]).collect();
    names.sort_unstable();
    let mut told = Vec::new();
    let mut more = 0;
    for (host, address, found) in found {
        match found {
            Found::Answer(_) | Found::Trouble(_) if told.len() == TOLD => more += 1,
            Found::Answer(what) | Found::Trouble(what) => told.push(format!("{host} at {address} {what}")),
            Found::Answers => {}
        }
    }
    if 0 < more {
        told.push(format!("{more} more hosts are in trouble"));
    }
    // Who is silent has been said, with more.
    let others = holds.iter().filter(|hold| !matches!(hold, FormingHold::NoAnswer { .. }));
    told.extend(others.map(ToString::to_string));
    told.push(format!(
        "{} of {} listed hosts answer: {}",
        names.len(),
        found.len() + 1,
        forming::some_of(names.iter().copied())
    ));
    told.join("; ")
}

async fn ask(context: &Context, host: &HostId, address: SocketAddr, names: &BTreeSet<String>) -> Found {
    let from = source(context.settings.agent.listen.ip(), address.ip());
    match timeout(ANSWER, connect(from, address)).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => {
            let why = "refuses the connection: its agent does not run, or listens elsewhere";
            return Found::Trouble(why.into());
        }
        Ok(Err(error)) => return Found::Trouble(format!("cannot be reached: {error}")),
        Err(_) => {
            let why = "does not answer: its machine is off, or a firewall closes the port";
            return Found::Trouble(why.into());
        }
    }
    let from = Identity {
        host: context.settings.agent.host.clone(),
        state: StateUuid(context.state.state().as_u128()),
    };
    let question = Ask { from, gone: Default::default(), question: Question::Group };
    let request = FormRequest {
        version: VERSION,
        name: context.settings.cluster.name.to_string(),
        question: serde_json::to_vec(&question).unwrap_or_default(),
        wants_list: true,
    };
    let mut client = AgentClient::new(context.connections.to(address));
    match timeout(ANSWER, client.form(request)).await {
        Ok(Ok(answer)) => {
            let answer = answer.into_inner();
            match serde_json::from_slice::<Answer>(&answer.answer) {
                Ok(said) => judged(host, &said, &answer.listed.into_iter().collect(), names),
                Err(error) => Found::Trouble(format!("gives an answer that is not understood: {error}")),
            }
        }
        Ok(Err(status)) if matches!(status.code(), Code::PermissionDenied | Code::FailedPrecondition) => {
            Found::Trouble(format!("refuses: {}", status.message()))
        }
        Ok(Err(status)) => Found::Trouble(format!("accepts the connection, then: {}", status.message())),
        Err(_) => Found::Trouble("accepts the connection and does not answer".into()),
    }
}

/// Connects as the agent does, as a firewall may admit only that.
async fn connect(from: Option<IpAddr>, to: SocketAddr) -> io::Result<TcpStream> {
    let socket = if to.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if let Some(from) = from {
        socket.bind((from, 0).into())?;
    }
    socket.connect(to).await
}

/// `theirs` is its list, or nothing where it costs others something to say it.
fn judged(host: &HostId, answer: &Answer, theirs: &BTreeSet<String>, ours: &BTreeSet<String>) -> Found {
    if answer.from.host != *host {
        return Found::Trouble(format!("is {}: correct the inventory", answer.from.host));
    }
    if let Said::Group { cluster } = &answer.said {
        return Found::Answer(format!("is in cluster {cluster}"));
    }
    let without = |these: &BTreeSet<String>, those: &BTreeSet<String>| {
        these.difference(those).cloned().collect::<Vec<_>>().join(", ")
    };
    let (missing, more) = (without(ours, theirs), without(theirs, ours));
    match (missing.is_empty() || theirs.is_empty(), more.is_empty()) {
        (true, true) => Found::Answers,
        (false, true) => Found::Answer(format!("has another list, without {missing}")),
        (true, false) => Found::Answer(format!("has another list, with {more}")),
        (false, false) => Found::Answer(format!("has another list, with {more} and without {missing}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(names: &str) -> BTreeSet<String> {
        names.split_whitespace().map(str::to_owned).collect()
    }

    fn answer(host: &str, said: Said) -> Answer {
        let from = Identity { host: host.parse().unwrap(), state: StateUuid(1) };
        Answer { from, gone: Default::default(), said }
    }

    #[test]
    fn what_a_host_answers_is_judged_by_table() {
        let free = || Said::NoGroup { round: 0, agreed: None };
        let group = Said::Group { cluster: "c9".parse().unwrap() };
        let other = |what: &str| Found::Answer(format!("has another list, {what}"));
        for (host, said, theirs, expected) in [
            ("h2", free(), "h1 h2", Found::Answers),
            ("h2", free(), "", Found::Answers),
            ("h2", free(), "h2", other("without h1")),
            ("h2", free(), "h1 h2 h3", other("with h3")),
            ("h2", free(), "h2 h3", other("with h3 and without h1")),
            ("h2", group, "h2", Found::Answer("is in cluster c9".into())),
            ("h7", free(), "h1 h2", Found::Trouble("is h7: correct the inventory".into())),
        ] {
            let found = judged(&"h2".parse().unwrap(), &answer(host, said), &set(theirs), &set("h1 h2"));
            assert_eq!(found, expected, "{host} with the list {theirs:?}");
        }
    }

    #[test]
    fn who_does_not_answer_comes_first_and_everybody_is_named() {
        let host = |name: &str| name.parse::<HostId>().unwrap();
        let at = |last: u8| SocketAddr::from(([10, 0, 0, last], 7100));
        let found =
            [(host("h2"), at(2), Found::Answers), (host("h3"), at(3), Found::Trouble("is off".into()))];
        let silent = FormingHold::NoAnswer { host: host("h3"), since: model::Timestamp(0) };
        let few = FormingHold::WaitingForHosts { listed: 3, needed: 4 };
        assert_eq!(
            told(&host("h1"), &found, &[silent, few]),
            "h3 at 10.0.0.3:7100 is off; 3 of 4 hosts are listed; 2 of 3 listed hosts answer: h1, h2"
        );
    }
}
