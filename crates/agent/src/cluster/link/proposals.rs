//! How a command is offered until the leader has answered.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{PoisonError, atomic::Ordering},
    time::Duration,
};

use api::v1::{ProposeRequest, Warrant};
use model::{
    HostId, Revision, ServiceName,
    fleet::{Act, Caller, Command, Refusal, Reply, Report},
    host::Answer,
    planner::Successors,
};
use raft::ProposeError;
use tokio::time::{Instant, sleep};

use super::{ANSWER, Link, LinkError, Redirect, VERSION};
use host::{clock, driver::Reporter};

/// Pause before everybody is asked again.
const PAUSE: Duration = Duration::from_millis(100);
/// Longest wait for the answer of an agent that may not be the leader. Well below what keeps a grant fresh.
const ONE_ANSWER: Duration = Duration::from_millis(800);

impl Link {
    /// Numbers a command. It may be submitted as often as it takes.
    pub(crate) fn command(&self, act: Act) -> Command {
        // Whoever calls has been named at the door: what is left is this agent's own.
        let act = act.asked_by(|| Caller::agent(&self.inner.host));
        let sequence = self.inner.sequence.fetch_add(1, Ordering::Relaxed);
        Command { proposer: self.inner.proposer.clone(), sequence, at: clock::wall(), act }
    }

    /// Numbers and submits.
    ///
    /// # Errors
    /// Nobody answered in time; it may be committed all the same.
    pub(crate) async fn propose(&self, act: Act, within: Duration) -> Result<(Revision, Reply), LinkError> {
        let command = self.command(act);
        self.submit(&command, within).await
    }

    /// Has the command committed, by whoever leads, trying until `within` has passed.
    ///
    /// # Errors
    /// Nobody answered in time; it may be committed all the same.
    pub(crate) async fn submit(
        &self,
        command: &Command,
        within: Duration,
    ) -> Result<(Revision, Reply), LinkError> {
        self.submit_for(command, None, within).await
    }

    /// The same for a command that carries out a signed call.
    ///
    /// # Errors
    /// Nobody answered in time; it may be committed all the same.
    pub(crate) async fn submit_for(
        &self,
        command: &Command,
        warrant: Option<&Warrant>,
        within: Duration,
    ) -> Result<(Revision, Reply), LinkError> {
        let deadline = Instant::now() + within;
        let (mut hint, mut hinted) = (None, None);
        let (mut last, mut taken) = ("nobody was asked yet".to_owned(), false);
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(if taken {
                    LinkError::AnswerLost { last }
                } else {
                    LinkError::NoLeader { within, last }
                });
            }
            let before = self.leader();
            let redirect = match self.offer(command, warrant, hint.take(), left.min(ANSWER)).await {
                // Another leader, with other roles in its file, may have taken it.
                Ok((_, Reply::Refused(Refusal::NotAllowed(last)))) if taken => {
                    return Err(LinkError::AnswerLost { last });
                }
                Ok(done) => return Ok(done),
                Err(redirect) => redirect,
            };
            taken |= redirect.taken;
            last = redirect.why;
            match redirect.leader.filter(|leader| *leader != self.inner.deps.me) {
                Some(leader) => {
                    if hinted == Some(leader) {
                        // It named another one, which names it again: an election is under way.
                        self.pause(before, left).await;
                    }
                    (hint, hinted) = (Some(leader), Some(leader));
                }
                None => {
                    self.pause(before, left).await;
                    self.back_off_with(command).await;
                }
            }
        }
    }

    /// Waits a little before everybody is asked again; no longer than until a member of the group hears of another leader than `before`.
    async fn pause(&self, before: Option<SocketAddr>, left: Duration) {
        let mut group = self.inner.node.status();
        let elected = async {
            let heard = group.wait_for(|now| {
                let leader = now.leader.as_ref().and_then(|leader| now.address(leader));
                leader.is_some() && leader != before
            });
            if heard.await.is_err() {
                // A node that has stopped hears of nobody.
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            () = sleep(PAUSE.min(left)) => (),
            () = elected, if self.is_member() => (),
        }
    }

    /// Reports come from all hosts at once. What a person waits for does not.
    async fn back_off_with(&self, command: &Command) {
        if matches!(command.act, Act::Report { .. }) {
            self.back_off().await;
        }
    }

    /// One attempt: at the leader that was named, else a report at the member that relays, else here if this node is in the group, else at any agent.
    async fn offer(
        &self,
        command: &Command,
        warrant: Option<&Warrant>,
        named: Option<SocketAddr>,
        within: Duration,
    ) -> Result<(Revision, Reply), Redirect> {
        let relay = self.relay().filter(|_| matches!(command.act, Act::Report { .. }));
        if let Some(address) = named.or(relay) {
            return self.offer_to(address, command, warrant, within).await;
        }
        let mut last = Redirect::new(None, "no other agent is known");
        if self.is_member() {
            match self.offer_here(command, within).await {
                // This node may have been left behind by its group, so that others are asked as well.
                Err(redirect) if redirect.leader.is_none() => last = redirect,
                answer => return answer,
            }
        }
        let deadline = Instant::now() + within;
        let known = self.leader().filter(|leader| *leader != self.inner.deps.me);
        let others = self.askable().into_iter();
        let others = others.filter(|address| *address != self.inner.deps.me && Some(*address) != known);
        for address in known.into_iter().chain(others) {
            let left = deadline.saturating_duration_since(Instant::now());
            match self.offer_to(address, command, warrant, left.min(ONE_ANSWER)).await {
                Err(redirect) if redirect.leader.is_none() && !left.is_zero() => {
                    last = Redirect { taken: last.taken || redirect.taken, ..redirect };
                    self.back_off_with(command).await;
                }
                Err(redirect) => {
                    return Err(Redirect { taken: last.taken || redirect.taken, ..redirect });
                }
                done => return done,
            }
        }
        Err(last)
    }

    /// The hosts that vote.
    pub(crate) fn voter_hosts(&self) -> BTreeSet<HostId> {
        self.inner
            .node
            .status()
            .borrow()
            .voters
            .keys()
            .filter_map(|node| crate::host_of(node.as_str()))
            .collect()
    }

    /// Says who gets the slots that are freed through this node from now on.
    pub(crate) fn name(&self, successors: Successors) {
        *self.inner.successors.lock().unwrap_or_else(PoisonError::into_inner) = successors;
    }

    /// Offers a command to this node only, as the leader it may be.
    ///
    /// # Errors
    /// It does not lead; who does, as far as it knows.
    pub(crate) async fn offer_here(
        &self,
        command: &Command,
        within: Duration,
    ) -> Result<(Revision, Reply), Redirect> {
        let mut _turn = None;
        if let Act::Ban { ban, .. } = &command.act {
            _turn = Some(self.inner.banning.lock().await);
            let fleet = self.inner.node.state().borrow().clone();
            if !self.inner.deps.leadership.is_now() {
                return Err(Redirect::new(
                    self.leader().filter(|leader| *leader != self.me()),
                    "this agent does not lead",
                ));
            }
            if let Err(refusal) = self.inner.deps.leadership.check_ban(ban, &fleet, &self.voter_hosts()) {
                return Ok((fleet.revision, Reply::Refused(refusal)));
            }
        }
        let mut command = command.clone();
        self.inner.successors.lock().unwrap_or_else(PoisonError::into_inner).add_to(&mut command.act);
        self.inner.node.propose(command, within).await.map_err(|error| {
            let leader = match &error {
                ProposeError::NotLeader { leader } => leader.as_ref().map(|(_, address)| *address),
                _ => None,
            };
            let taken = error.leaves_open();
            Redirect { leader, why: error.to_string(), taken }
        })
    }

    async fn offer_to(
        &self,
        address: SocketAddr,
        command: &Command,
        warrant: Option<&Warrant>,
        within: Duration,
    ) -> Result<(Revision, Reply), Redirect> {
        let unreadable = |why: serde_json::Error| Redirect::new(None, format!("{address}: {why}"));
        let request = ProposeRequest {
            version: VERSION,
            cluster: self.inner.cluster.to_string(),
            command: serde_json::to_vec(command).map_err(unreadable)?,
            warrant: warrant.cloned(),
            may_relay: self.relay() == Some(address),
        };
        let answer = super::within(within, self.client(address).propose(request)).await;
        let answer = answer.map_err(|status| self.redirect(address, &status))?.into_inner();
        // It is committed, whatever was answered: a newer agent may use words that this one does not know.
        let reply = serde_json::from_slice(&answer.reply)
            .map_err(|why| Redirect { taken: true, ..unreadable(why) })?;
        Ok((Revision(answer.revision), reply))
    }
}

#[ports::async_trait]
impl Reporter for Link {
    async fn report(&self, service: ServiceName, report: Report) -> Answer {
        // Numbered once, so that a duplicate gets the first reply.
        let command = self.command(Act::Report { host: self.host().clone(), service, report });
        loop {
            match self.submit(&command, Duration::from_secs(5)).await {
                Ok((_, Reply::Refused(refusal))) => return Answer::Refused(refusal.to_string()),
                Ok(_) => return Answer::Accepted,
                Err(error) => {
                    tracing::debug!(%error, "report waits");
                    sleep(Duration::from_millis(200)).await;
                }
            }
        }
    }
}
