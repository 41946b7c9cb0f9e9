//! Who answers a question: this agent, or another one that it is passed on to. [`api::calls::Answers`] says which of them may.

use std::{collections::VecDeque, net::SocketAddr, pin::Pin, sync::Arc, time::Duration};

use api::{
    Exit, Stale,
    calls::Answers,
    refusal,
    v1::{self, deployinator_client::DeployinatorClient},
};
use futures_util::{Stream, StreamExt as _, stream::FuturesUnordered};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::{Request, Status, transport::Channel};

use super::{
    dispatch::{Asked, Dispatcher},
    forwarded::Forwarded,
    refusals,
    staleness::stale,
};
use crate::{context::Membership, leader::View};

/// Longest wait for the leader's answer where only it has one, however long the call may take: the leader may be frozen.
const LEADER: Duration = Duration::from_secs(10);
/// The same where an old answer is better than none.
const LEADER_FIRST: Duration = Duration::from_secs(5);
/// How long the leader is waited for alone. One that is frozen must not take all of the caller's time.
const HEAD_START: Duration = Duration::from_millis(500);
/// How long a member is waited for alone.
const NEXT: Duration = Duration::from_millis(200);
/// Longest wait for any member, by who may have an answer of its own.
const MEMBERS: Duration = Duration::from_secs(1);
/// The same for anyone with a replica.
const ANYONE: Duration = Duration::from_secs(2);
/// Most agents that are asked at once for what they know of a group without a leader.
const OTHERS: usize = 8;

/// A connection to the agent that is asked.
pub(crate) type Client = DeployinatorClient<Channel>;

/// A stream of answers.
pub(crate) type Streamed<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// From what an answer is given here.
pub(crate) enum Source {
    /// This agent leads, and a majority says so.
    Leader(View),
    /// A replica that may be old, as no leader answers.
    Stale(Stale),
    /// What this agent has, which does for this call.
    Own,
}

impl Source {
    /// What the leader has heard, and why the answer may be old.
    pub(crate) fn into_parts(self) -> (Option<View>, Option<Stale>) {
        match self {
            Self::Leader(view) => (Some(view), None),
            Self::Stale(stale) => (None, Some(stale)),
            Self::Own => (None, None),
        }
    }
}

/// An answer that another agent may have given from an old replica.
pub(crate) trait Aged {
    /// Whether it says something even where an agent has no replica at all: who is there, and who is not.
    const IS_FOR_ALL: bool = false;

    fn is_stale(&self) -> bool {
        false
    }

    fn revision(&self) -> u64 {
        0
    }
}

macro_rules! aged {
    ($($answer:ident $for_all:literal),+) => {$(
        impl Aged for v1::$answer {
            const IS_FOR_ALL: bool = $for_all;

            fn is_stale(&self) -> bool {
                self.stale
            }

            fn revision(&self) -> u64 {
                self.revision
            }
        }
    )+};
}

aged!(StatusResponse true, HistoryResponse false, ClusterShowResponse true, ListBansResponse false);
impl Aged for v1::PreviewPushResponse {}
impl<T> Aged for Streamed<T> {}

/// An answer, or somebody's own no; nothing from an agent that cannot say.
type Heard<R> = Option<Result<R, Status>>;

impl Dispatcher {
    /// The answer to a question: `here` gives this agent's, `pass` asks another one.
    pub(crate) async fn answer<M, R, P, H>(
        &self,
        asked: &Asked<M>,
        pass: impl Fn(Client, Request<M>) -> P,
        here: impl FnOnce(Arc<Membership>, Source) -> H,
    ) -> Result<R, Status>
    where
        M: Clone,
        R: Aged,
        P: Future<Output = Result<R, Status>>,
        H: Future<Output = Result<R, Status>>,
    {
        let membership = self.membership()?;
        let rules = asked.call.rules();
        let needs_leader = rules.answers == Answers::Leader;
        let most = match asked.passed {
            // Whoever asks has waited for the leader already, and does not wait long for this.
            Forwarded::ToAnyone => HEAD_START,
            _ if needs_leader => LEADER,
            _ => LEADER_FIRST,
        };
        let others = Others { membership: &membership, asked, pass, limit: most.min(rules.limit / 2) };
        match rules.answers {
            Answers::Asked => return here(membership, Source::Own).await,
            Answers::Member => {
                return match others.member().await? {
                    Some(answer) => Ok(answer),
                    None => here(membership, Source::Own).await,
                };
            }
            Answers::Leader | Answers::LeaderOrStale => (),
        }
        if let Some(view) = self.leads(&membership, others.limit).await {
            return here(membership, Source::Leader(view)).await;
        }
        let (led, other) = match (asked.passed, membership.link.is_member()) {
            (Forwarded::ToMember, false) if !needs_leader => return Err(no_member()),
            (Forwarded::ToMember, _) => (None, None),
            (Forwarded::Not, false) if !needs_leader => others.leader_or_newest().await,
            _ => (others.leader().await, None),
        };
        if let Some(answer) = led {
            return answer;
        }
        let has_replica = membership.link.has_replica();
        match other {
            // Any old answer is better than none, and the newest of them the best.
            Some(Ok(other)) if !has_replica || mine_is_older(&membership, &other) => return Ok(other),
            Some(Err(refused)) if !has_replica => return Err(refused),
            _ => (),
        }
        let stale = stale(&membership).await;
        if needs_leader {
            return Err(refusals::no_quorum("no leader answers", &stale));
        }
        if !has_replica && !R::IS_FOR_ALL {
            // What was never here would pass for what there is.
            return Err(refusals::no_quorum("no member answers", &stale));
        }
        here(membership, Source::Stale(stale)).await
    }

    /// The leader's view, if this agent leads and a majority says so.
    async fn leads(&self, membership: &Membership, limit: Duration) -> Option<View> {
        let view = self.context().leadership.view()?;
        membership.link.node().confirm_leader(limit).await.then_some(view)
    }
}

fn mine_is_older<R: Aged>(membership: &Membership, other: &R) -> bool {
    membership.link.node().state().borrow().revision.0 < other.revision() || !other.is_stale()
}

/// The other agents, and what they are asked.
struct Others<'a, M, F> {
    membership: &'a Membership,
    asked: &'a Asked<M>,
    pass: F,
    limit: Duration,
}

impl<M, R, P, F> Others<'_, M, F>
where
    M: Clone,
    R: Aged,
    P: Future<Output = Result<R, Status>>,
    F: Fn(Client, Request<M>) -> P,
{
    fn ask(&self, address: SocketAddr, passed: Forwarded) -> P {
        let client = DeployinatorClient::new(self.membership.link.connections().to(address))
            .max_decoding_message_size(api::MESSAGE_LIMIT_BYTES);
        (self.pass)(client, passed.mark(self.asked.message.clone(), self.asked.warrant.as_ref()))
    }

    async fn heard(&self, address: SocketAddr, passed: Forwarded) -> Heard<R> {
        match timeout(self.limit, self.ask(address, passed)).await.ok()? {
            Ok(answer) => Some(Ok(answer)),
            Err(refused) if refusal::exit_of(&refused) == Some(Exit::Rejected) => Some(Err(refused)),
            Err(_) => None,
        }
    }

    fn addresses(&self) -> impl Iterator<Item = SocketAddr> + use<M, R, P, F> {
        let me = self.membership.link.me();
        self.membership.link.askable().into_iter().filter(move |address| *address != me)
    }

    /// What the leader says, if it answers as such.
    async fn leader(&self) -> Heard<R> {
        let leader = self.membership.link.leader().filter(|leader| *leader != self.membership.link.me())?;
        let heard = self.heard(leader, Forwarded::ToMember).await;
        heard.filter(|heard| !heard.as_ref().is_ok_and(Aged::is_stale))
    }

    /// The leader's answer; where it is long in coming, what others know as well.
    async fn leader_or_newest(&self) -> (Heard<R>, Heard<R>) {
        let (led, others) = (self.leader(), self.newest());
        tokio::pin!(led, others);
        match timeout(HEAD_START, &mut led).await {
            Ok(Some(answer)) => return (Some(answer), None),
            Ok(None) => return (None, others.await),
            Err(_) => (),
        }
        tokio::select! {
            led = &mut led => match led {
                Some(answer) => (Some(answer), None),
                None => (None, others.await),
            },
            other = &mut others => match other {
                Some(Ok(fresh)) if !fresh.is_stale() => (None, Some(Ok(fresh))),
                other => (led.await, other),
            },
        }
    }

    /// What others know: the first fresh answer, else the newest one of those that come in time.
    async fn newest(&self) -> Heard<R> {
        let ends = Instant::now() + ANYONE;
        let mut asked: FuturesUnordered<_> =
            self.addresses().take(OTHERS).map(|address| self.heard(address, Forwarded::ToAnyone)).collect();
        let mut newest: Heard<R> = None;
        loop {
            let answer = tokio::select! {
                answer = asked.next() => answer,
                // One that is frozen keeps nobody from what the others have said.
                () = sleep_until(ends) => None,
            };
            match answer {
                None => return newest,
                Some(Some(Ok(answer))) if !answer.is_stale() => return Some(Ok(answer)),
                Some(Some(Ok(answer))) => {
                    let known = newest.as_ref().and_then(|known| known.as_ref().ok()).map(Aged::revision);
                    if known.is_none_or(|known| known < answer.revision()) {
                        newest = Some(Ok(answer));
                    }
                }
                Some(Some(Err(refused))) => newest = newest.or(Some(Err(refused))),
                Some(None) => (),
            }
        }
    }

    /// The answer of a member, where this agent is none; nothing where it is the one to answer. If no member answers, an old replica is better
    /// than nothing: this one's, else that of any other.
    async fn member(&self) -> Result<Option<R>, Status> {
        let link = &self.membership.link;
        if link.is_member() {
            return Ok(None);
        }
        match self.asked.passed {
            Forwarded::ToAnyone if link.has_replica() => return Ok(None),
            Forwarded::ToAnyone | Forwarded::ToMember => return Err(no_member()),
            Forwarded::Not => (),
        }
        let mut last = no_member();
        for (passed, limit) in [(Forwarded::ToMember, MEMBERS), (Forwarded::ToAnyone, ANYONE)] {
            match self.first(passed, limit).await {
                Ok(answer) => return Ok(Some(answer)),
                Err(refused) => last = refused.unwrap_or(last),
            }
            if link.has_replica() {
                return Ok(None);
            }
        }
        Err(last)
    }

    /// The first answer of any, each asked a little after the one before: a frozen one keeps nobody from asking the next. Else the last refusal,
    /// if there was any.
    async fn first(&self, passed: Forwarded, limit: Duration) -> Result<R, Option<Status>> {
        let ends = Instant::now() + limit;
        let mut others: VecDeque<SocketAddr> = self.addresses().collect();
        let (mut asked, mut last) = (FuturesUnordered::new(), None);
        loop {
            if let Some(address) = others.pop_front() {
                asked.push(self.ask(address, passed));
            }
            let heard = tokio::select! {
                heard = asked.next() => heard,
                () = sleep(NEXT), if !others.is_empty() => continue,
                () = sleep_until(ends) => {
                    return Err(last.or(Some(Status::unavailable("no other agent answered in time"))));
                }
            };
            match heard {
                Some(Ok(answer)) => return Ok(answer),
                Some(Err(refused)) => last = Some(refused),
                None => return Err(last),
            }
        }
    }
}

fn no_member() -> Status {
    Status::unavailable("this agent follows, and knows no member of the group that answers")
}
