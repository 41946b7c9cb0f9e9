//! Routes a query: this agent answers it, or forwards it to another. [`api::calls::ServedBy`] says
//! which agents may answer.

use std::{
    collections::{BTreeSet, VecDeque},
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use api::{
    Exit,
    calls::ServedBy,
    refusal,
    v1::{self, deployinator_client::DeployinatorClient},
};
use futures_util::{Stream, StreamExt as _, future::join_all, stream::FuturesUnordered};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tonic::{Request, Status, transport::Channel};

use super::{
    dispatch::{Dispatcher, Incoming},
    forwarded::Forwarded,
    refusals,
    staleness::{responds, stale},
};
use crate::{cluster::leadership::LeaderView, membership::handle::Membership, status::Source};

/// The timeout for a query that only the leader can answer. It applies even if the call allows
/// more, because the leader may be stalled.
const LEADER_ONLY_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for the leader if a stale response is acceptable.
const LEADER_PREFERRED_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the leader before querying others too. A stalled leader must not use up the
/// caller's time.
const LEADER_HEAD_START: Duration = Duration::from_millis(500);
/// How long to wait for one agent before querying the next too.
const STAGGER_DELAY: Duration = Duration::from_millis(200);
/// The timeout for a response from any member. It is short, because this agent may be able to
/// answer itself.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for a response from any agent with a replica.
const ANY_REPLICA_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a query may wait for a new leader while all members respond. A handover takes a
/// fraction of that.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);
const HANDOVER_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How many agents are queried at once when the cluster has no leader.
const MAX_FAN_OUT: usize = 8;

/// A client for the agent that a call is forwarded to.
pub(crate) type Client = DeployinatorClient<Channel>;

/// A stream of responses.
pub(crate) type Streamed<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// A response that another agent may have built from a stale replica.
pub(crate) trait Freshness {
    /// Whether the response is useful even without a replica, because it shows which hosts are
    /// reachable.
    const WORKS_WITHOUT_REPLICA: bool = false;

    fn is_stale(&self) -> bool {
        false
    }

    fn revision(&self) -> u64 {
        0
    }
}

macro_rules! impl_freshness {
    ($($answer:ident $without_replica:literal),+) => {$(
        impl Freshness for v1::$answer {
            const WORKS_WITHOUT_REPLICA: bool = $without_replica;

            fn is_stale(&self) -> bool {
                self.stale
            }

            fn revision(&self) -> u64 {
                self.revision
            }
        }
    )+};
}

impl_freshness!(StatusResponse true, HistoryResponse false, ClusterShowResponse true, ListBansResponse false, ListSecretsResponse false);
impl Freshness for v1::PreviewPushResponse {}

impl Freshness for v1::PreviewRevertResponse {}
impl<T> Freshness for Streamed<T> {}

/// Another agent's response or definite refusal. `None` if it could not answer.
type Reply<R> = Option<Result<R, Status>>;

/// The result of waiting for a new leader.
#[expect(clippy::large_enum_variant, reason = "it is only returned, and never stored")]
enum NewLeader<R> {
    ThisAgent(LeaderView),
    Answered(Result<R, Status>),
}

impl Dispatcher {
    /// Routes a query. `local` builds this agent's response, and `forward` calls another agent.
    pub(crate) async fn route<M, R, P, H>(
        &self,
        incoming: &Incoming<M>,
        forward: impl Fn(Client, Request<M>) -> P,
        local: impl FnOnce(Arc<Membership>, Source) -> H,
    ) -> Result<R, Status>
    where
        M: Clone,
        R: Freshness,
        P: Future<Output = Result<R, Status>>,
        H: Future<Output = Result<R, Status>>,
    {
        let membership = self.membership()?;
        let rules = incoming.call.rules();
        let needs_leader = rules.served_by == ServedBy::Leader;
        let max_wait = match incoming.forwarded {
            // The forwarding agent has already waited for the leader, and will not wait long for
            // this response.
            Forwarded::ToAnyone => LEADER_HEAD_START,
            _ if needs_leader => LEADER_ONLY_TIMEOUT,
            _ => LEADER_PREFERRED_TIMEOUT,
        };
        let forwarder = Forwarder {
            membership: &membership,
            incoming,
            forward,
            limit: max_wait.min(rules.timeout / 2),
        };

        match rules.served_by {
            ServedBy::Receiver => return local(membership, Source::Local).await,
            ServedBy::Member => {
                return match forwarder.member().await? {
                    Some(answer) => Ok(answer),
                    None => local(membership, Source::Local).await,
                };
            }
            ServedBy::Leader | ServedBy::LeaderOrStale => (),
        }

        let handover_deadline = Instant::now() + HANDOVER_TIMEOUT.min(forwarder.limit);
        if let Some(view) = self.confirmed_view(&membership, forwarder.limit).await {
            return local(membership, Source::Leader(view)).await;
        }
        let (from_leader, other) = match (incoming.forwarded, membership.link.is_member()) {
            (Forwarded::ToMember, false) if !needs_leader => return Err(not_member()),
            (Forwarded::ToMember, _) => (None, None),
            (Forwarded::Direct, false) if !needs_leader => forwarder.leader_or_newest().await,
            _ => (forwarder.leader().await, None),
        };
        if let Some(answer) = from_leader {
            return answer;
        }

        let has_fresh_answer = matches!(&other, Some(Ok(other)) if !other.is_stale());
        if incoming.forwarded == Forwarded::Direct && !has_fresh_answer {
            let new_leader =
                timeout_at(handover_deadline, Box::pin(self.wait_for_leader(&forwarder))).await;
            match new_leader {
                Ok(Some(NewLeader::ThisAgent(view))) => {
                    return local(membership, Source::Leader(view)).await;
                }
                Ok(Some(NewLeader::Answered(answer))) => return answer,
                Ok(None) | Err(_) => (),
            }
        }

        let has_replica = membership.link.has_replica();
        match other {
            // A stale response is better than none, and the newest is best.
            Some(Ok(other))
                if (!has_replica && other.revision() > 0)
                    || is_better_than_local(&membership, &other) =>
            {
                return Ok(other);
            }
            Some(Err(refused)) if !has_replica => return Err(refused),
            _ => (),
        }

        let stale = stale(&membership).await;
        if needs_leader {
            return Err(refusals::no_quorum("no leader answers", &stale));
        }
        if !has_replica && !R::WORKS_WITHOUT_REPLICA {
            // Without a replica, the empty state would be mistaken for the real one.
            return Err(refusals::no_quorum("no member answers", &stale));
        }
        local(membership, Source::Stale(stale)).await
    }

    /// Waits for a handover, which follows when the leader's host is removed or drained. Gives up
    /// if a member does not respond, so that an outage is reported promptly.
    async fn wait_for_leader<M, R, P, F>(
        &self,
        forwarder: &Forwarder<'_, M, F>,
    ) -> Option<NewLeader<R>>
    where
        M: Clone,
        R: Freshness,
        P: Future<Output = Result<R, Status>>,
        F: Fn(Client, Request<M>) -> P,
    {
        let membership = forwarder.membership;
        loop {
            let members = other_members(membership);
            let checks: Vec<_> =
                members.iter().map(|address| responds(membership, *address)).collect();
            if join_all(checks).await.contains(&false) {
                return None;
            }
            if let Some(view) = self.confirmed_view(membership, forwarder.limit).await {
                return Some(NewLeader::ThisAgent(view));
            }
            // Ask every member, because an agent that has just lost its vote is not told who leads
            // now.
            for address in members {
                if let Some(answer) = forwarder.fresh_from(address).await {
                    return Some(NewLeader::Answered(answer));
                }
            }
            sleep(HANDOVER_POLL_INTERVAL).await;
        }
    }

    /// The leader's view, if a majority confirms that this agent is the leader.
    async fn confirmed_view(&self, membership: &Membership, limit: Duration) -> Option<LeaderView> {
        let view = self.context().leadership.view()?;
        membership.link.node().confirm_leader(limit).await.then_some(view)
    }
}

/// The other members, according to the local Raft node or to the member that this agent follows.
fn other_members(membership: &Membership) -> BTreeSet<SocketAddr> {
    let link = &membership.link;
    let mut members = link.peers().members();
    if link.has_replica() {
        members.extend(link.member_addresses());
    }
    members.remove(&link.own_address());
    members
}

fn is_better_than_local<R: Freshness>(membership: &Membership, other: &R) -> bool {
    membership.link.node().state().borrow().revision.0 < other.revision() || !other.is_stale()
}

/// Forwards one query to other agents.
struct Forwarder<'a, M, F> {
    membership: &'a Membership,
    incoming: &'a Incoming<M>,
    forward: F,
    limit: Duration,
}

impl<M, R, P, F> Forwarder<'_, M, F>
where
    M: Clone,
    R: Freshness,
    P: Future<Output = Result<R, Status>>,
    F: Fn(Client, Request<M>) -> P,
{
    fn send(&self, address: SocketAddr, forwarded: Forwarded) -> P {
        let client = DeployinatorClient::new(self.membership.link.connections().get(address))
            .max_decoding_message_size(api::RESPONSE_LIMIT_BYTES);
        (self.forward)(
            client,
            forwarded.mark(self.incoming.message.clone(), self.incoming.warrant.as_ref()),
        )
    }

    async fn try_send(&self, address: SocketAddr, forwarded: Forwarded) -> Reply<R> {
        match timeout(self.limit, self.send(address, forwarded)).await.ok()? {
            Ok(answer) => Some(Ok(answer)),
            Err(refused) if refusal::exit_of(&refused) == Some(Exit::Rejected) => {
                Some(Err(refused))
            }
            Err(_) => None,
        }
    }

    fn addresses(&self) -> impl Iterator<Item = SocketAddr> + use<M, R, P, F> {
        let me = self.membership.link.own_address();
        self.membership.link.trusted_peers().into_iter().filter(move |address| *address != me)
    }

    /// The leader's response, unless it is stale.
    async fn leader(&self) -> Reply<R> {
        let leader = self
            .membership
            .link
            .leader()
            .filter(|leader| *leader != self.membership.link.own_address())?;
        self.fresh_from(leader).await
    }

    /// A member's response, unless it is stale.
    async fn fresh_from(&self, address: SocketAddr) -> Reply<R> {
        let reply = self.try_send(address, Forwarded::ToMember).await;
        reply.filter(|reply| !reply.as_ref().is_ok_and(Freshness::is_stale))
    }

    /// The leader's response and, if the leader is slow, the newest response of the other agents.
    async fn leader_or_newest(&self) -> (Reply<R>, Reply<R>) {
        let from_leader = self.leader();
        let others = self.newest();
        tokio::pin!(from_leader, others);
        match timeout(LEADER_HEAD_START, &mut from_leader).await {
            Ok(Some(answer)) => return (Some(answer), None),
            Ok(None) => return (None, others.await),
            Err(_) => (),
        }
        tokio::select! {
            from_leader = &mut from_leader => match from_leader {
                Some(answer) => (Some(answer), None),
                None => (None, others.await),
            },
            other = &mut others => match other {
                Some(Ok(fresh)) if !fresh.is_stale() => (None, Some(Ok(fresh))),
                other => (from_leader.await, other),
            },
        }
    }

    /// The first fresh response of the other agents, or else the newest that arrives in time.
    async fn newest(&self) -> Reply<R> {
        let deadline = Instant::now() + ANY_REPLICA_TIMEOUT;
        let mut pending: FuturesUnordered<_> = self
            .addresses()
            .take(MAX_FAN_OUT)
            .map(|address| self.try_send(address, Forwarded::ToAnyone))
            .collect();
        let mut newest: Reply<R> = None;
        loop {
            let answer = tokio::select! {
                answer = pending.next() => answer,
                // A stalled agent must not delay the responses of the others.
                () = sleep_until(deadline) => None,
            };
            match answer {
                None => return newest,
                Some(Some(Ok(answer))) if !answer.is_stale() => return Some(Ok(answer)),
                Some(Some(Ok(answer))) => {
                    let known = newest
                        .as_ref()
                        .and_then(|known| known.as_ref().ok())
                        .map(Freshness::revision);
                    if known.is_none_or(|known| known < answer.revision()) {
                        newest = Some(Ok(answer));
                    }
                }
                Some(Some(Err(refused))) => newest = newest.or(Some(Err(refused))),
                Some(None) => (),
            }
        }
    }

    /// A member's response, or `None` if this agent should answer itself. If no member responds, a
    /// stale replica is better than nothing: this agent's first, then any other.
    async fn member(&self) -> Result<Option<R>, Status> {
        let link = &self.membership.link;
        if link.is_member() {
            return Ok(None);
        }
        match self.incoming.forwarded {
            Forwarded::ToAnyone if link.has_replica() => return Ok(None),
            Forwarded::ToAnyone | Forwarded::ToMember => return Err(not_member()),
            Forwarded::Direct => (),
        }
        let mut last_error = not_member();
        for (forwarded, limit) in
            [(Forwarded::ToMember, MEMBER_TIMEOUT), (Forwarded::ToAnyone, ANY_REPLICA_TIMEOUT)]
        {
            match self.first_success(forwarded, limit).await {
                Ok(answer) => return Ok(Some(answer)),
                Err(refused) => last_error = refused.unwrap_or(last_error),
            }
            if link.has_replica() {
                return Ok(None);
            }
        }
        Err(last_error)
    }

    /// The first successful response, or else the last error, if any. Requests are staggered, so
    /// that a stalled agent does not block the next.
    async fn first_success(
        &self,
        forwarded: Forwarded,
        limit: Duration,
    ) -> Result<R, Option<Status>> {
        let deadline = Instant::now() + limit;
        let mut others: VecDeque<SocketAddr> = self.addresses().collect();
        let mut pending = FuturesUnordered::new();
        let mut last_error = None;
        loop {
            if let Some(address) = others.pop_front() {
                pending.push(self.send(address, forwarded));
            }
            let reply = tokio::select! {
                reply = pending.next() => reply,
                () = sleep(STAGGER_DELAY), if !others.is_empty() => continue,
                () = sleep_until(deadline) => {
                    return Err(last_error.or(Some(Status::unavailable("no other agent answered in time"))));
                }
            };
            match reply {
                Some(Ok(answer)) => return Ok(answer),
                Some(Err(refused)) => last_error = Some(refused),
                None => return Err(last_error),
            }
        }
    }
}

fn not_member() -> Status {
    Status::unavailable("this agent is not a member of the cluster, and cannot reach one")
}
