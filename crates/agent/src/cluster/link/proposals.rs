//! Submits commands to the leader, with redirects and retries.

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
use tokio::{
    sync::OwnedRwLockWriteGuard,
    time::{Instant, sleep},
};

use super::{CALL_TIMEOUT, Link, LinkError, Redirect, VERSION};
use host::{clock, driver::Reporter};

/// Pause between rounds of attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Timeout of a call to an agent that may not be the leader. Well below the time for which a grant stays fresh.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(800);

impl Link {
    /// Gives `act` a sequence number. The command can then be submitted any number of times.
    pub(crate) fn command(&self, act: Act) -> Command {
        // The agent that was called has already set the caller of a client's request. Any other act is this agent's
        // own.
        let act = act.with_default_caller(|| Caller::agent(&self.inner.host));
        let sequence = self.inner.sequence.fetch_add(1, Ordering::Relaxed);
        Command { proposer: self.inner.proposer.clone(), sequence, at: clock::wall(), act }
    }

    /// Creates a command for `act` and submits it.
    ///
    /// After [`LinkError::AnswerLost`], the command may still be committed.
    pub(crate) async fn propose(&self, act: Act, within: Duration) -> Result<(Revision, Reply), LinkError> {
        let command = self.command(act);
        self.submit(&command, within).await
    }

    /// Submits `command` to the leader, retrying until it is committed or `within` has passed.
    ///
    /// After [`LinkError::AnswerLost`], the command may still be committed.
    pub(crate) async fn submit(
        &self,
        command: &Command,
        within: Duration,
    ) -> Result<(Revision, Reply), LinkError> {
        self.submit_for(command, None, within).await
    }

    /// Like [`Self::submit`], with the warrant of the signed call that the command executes.
    ///
    /// After [`LinkError::AnswerLost`], the command may still be committed.
    pub(crate) async fn submit_for(
        &self,
        command: &Command,
        warrant: Option<&Warrant>,
        within: Duration,
    ) -> Result<(Revision, Reply), LinkError> {
        let deadline = Instant::now() + within;
        let (mut hint, mut last_hint) = (None, None);
        let (mut last, mut taken) = ("no agent was tried".to_owned(), false);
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
            let redirect = match self.offer(command, warrant, hint.take(), left.min(CALL_TIMEOUT)).await {
                // An earlier leader with different roles in its configuration may have accepted the command.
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
                    if last_hint == Some(leader) {
                        // The redirects form a loop, so an election is in progress.
                        self.pause(before, left).await;
                    }
                    (hint, last_hint) = (Some(leader), Some(leader));
                }
                None => {
                    self.pause(before, left).await;
                    self.back_off_if_report(command).await;
                }
            }
        }
    }

    /// Pauses before the next round. On a member, the pause ends as soon as a leader other than `before` is known.
    async fn pause(&self, before: Option<SocketAddr>, left: Duration) {
        let mut status = self.inner.node.status();
        let elected = async {
            let new_leader = status.wait_for(|now| {
                let leader = now.leader.as_ref().and_then(|leader| now.address(leader));
                leader.is_some() && leader != before
            });
            if new_leader.await.is_err() {
                // A stopped node never learns of a new leader.
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            () = sleep(RETRY_PAUSE.min(left)) => (),
            () = elected, if self.is_member() => (),
        }
    }

    /// Backs off only for reports, which all hosts send at once. Commands that a person waits for are not delayed.
    async fn back_off_if_report(&self, command: &Command) {
        if matches!(command.act, Act::Report { .. }) {
            self.back_off().await;
        }
    }

    /// Makes one attempt. In order of preference: the `named` leader, the relay (reports only), the local node if it is
    /// a member, any other agent.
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
            match self.propose_locally(command, within).await {
                // The cluster may have dropped this node, so try other agents too.
                Err(redirect) if redirect.leader.is_none() => last = redirect,
                answer => return answer,
            }
        }
        let deadline = Instant::now() + within;
        let known = self.leader().filter(|leader| *leader != self.inner.deps.me);
        let others = self.trusted_peers().into_iter();
        let others = others.filter(|address| *address != self.inner.deps.me && Some(*address) != known);
        for address in known.into_iter().chain(others) {
            let left = deadline.saturating_duration_since(Instant::now());
            match self.offer_to(address, command, warrant, left.min(SEARCH_TIMEOUT)).await {
                Err(redirect) if redirect.leader.is_none() && !left.is_zero() => {
                    last = Redirect { taken: last.taken || redirect.taken, ..redirect };
                    self.back_off_if_report(command).await;
                }
                Err(redirect) => {
                    return Err(Redirect { taken: last.taken || redirect.taken, ..redirect });
                }
                done => return done,
            }
        }
        Err(last)
    }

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

    /// Sets the hosts that get the slots freed by commands proposed through this node.
    pub(crate) fn set_successors(&self, successors: Successors) {
        *self.inner.successors.lock().unwrap_or_else(PoisonError::into_inner) = successors;
    }

    /// Keeps this node from accepting proposals as leader, until the guard is dropped.
    pub(crate) async fn block_proposals(&self) -> OwnedRwLockWriteGuard<()> {
        self.inner.proposal_lock.clone().write_owned().await
    }

    /// Proposes a command on the local node only.
    ///
    /// If this node is not the leader, the error names the leader, if known.
    pub(crate) async fn propose_locally(
        &self,
        command: &Command,
        within: Duration,
    ) -> Result<(Revision, Reply), Redirect> {
        if self.inner.proposal_lock.try_read().is_err() {
            return Err(Redirect::new(None, "this agent is checking whether its cluster was replaced"));
        }
        let mut _ban_guard = None;
        if let Act::Ban { ban, .. } = &command.act {
            _ban_guard = Some(self.inner.ban_lock.lock().await);
            let fleet = self.inner.node.state().borrow().clone();
            if !self.inner.deps.leadership.is_leader() {
                return Err(Redirect::new(
                    self.leader().filter(|leader| *leader != self.me()),
                    "this agent is not the leader",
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
            let taken = error.may_still_commit();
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
        // The command is committed even if the reply cannot be parsed: a newer agent may send unknown variants.
        let reply = serde_json::from_slice(&answer.reply)
            .map_err(|why| Redirect { taken: true, ..unreadable(why) })?;
        Ok((Revision(answer.revision), reply))
    }
}

#[ports::async_trait]
impl Reporter for Link {
    async fn report(&self, service: ServiceName, report: Report) -> Answer {
        // Create the command once, so that a retry gets the first reply.
        let command = self.command(Act::Report { host: self.host().clone(), service, report });
        loop {
            match self.submit(&command, Duration::from_secs(5)).await {
                Ok((_, Reply::Refused(refusal))) => return Answer::Refused(refusal.to_string()),
                Ok(_) => return Answer::Accepted,
                Err(error) => {
                    tracing::debug!(%error, "cannot submit the report; retrying");
                    sleep(Duration::from_millis(200)).await;
                }
            }
        }
    }
}
