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
    fleet::{Caller, Command, Mutation, Refusal, Rejection, Reply, Report},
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
/// Timeout of a call to an agent that may not be the leader. It is short, so that a grant does not
/// become stale while this host searches for the leader.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(800);

impl Link {
    /// Gives `mutation` a sequence number. The command can then be submitted any number of times.
    pub(crate) fn command(&self, mutation: Mutation) -> Command {
        // For a client's request, the receiving agent has already set the caller. Any other
        // mutation comes from this agent.
        let mutation = mutation.with_default_caller(|| Caller::agent(&self.inner.host));
        let sequence = self.inner.sequence.fetch_add(1, Ordering::Relaxed);
        Command { proposer: self.inner.proposer.clone(), sequence, at: clock::wall(), mutation }
    }

    /// Creates a command for `mutation` and submits it.
    ///
    /// After [`LinkError::AnswerLost`], the command may still be committed.
    pub(crate) async fn propose(
        &self,
        mutation: Mutation,
        within: Duration,
    ) -> Result<(Revision, Reply), LinkError> {
        let command = self.command(mutation);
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
        self.submit_with_warrant(command, None, within).await
    }

    /// Like [`Self::submit`], with the warrant of the signed call that the command executes.
    ///
    /// After [`LinkError::AnswerLost`], the command may still be committed.
    pub(crate) async fn submit_with_warrant(
        &self,
        command: &Command,
        warrant: Option<&Warrant>,
        within: Duration,
    ) -> Result<(Revision, Reply), LinkError> {
        let deadline = Instant::now() + within;
        let mut hint = None;
        let mut last_hint = None;
        let mut last = "no agent was tried".to_owned();
        let mut maybe_accepted = false;

        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return Err(if maybe_accepted {
                    LinkError::AnswerLost { last }
                } else {
                    LinkError::NoLeader { within, last }
                });
            }
            let previous_leader = self.leader();
            let limit = remaining.min(CALL_TIMEOUT);
            let attempt =
                self.submit_once(command, warrant, hint.take(), limit, &mut maybe_accepted);
            let redirect = match attempt.await {
                // This refusal is not conclusive after a lost answer: an earlier leader, configured
                // with different roles, may already have accepted the command.
                Ok((_, Reply::Refused(Refusal::NotAllowed(last)))) if maybe_accepted => {
                    return Err(LinkError::AnswerLost { last });
                }
                Ok((_, Reply::Refused(refusal)))
                    if maybe_accepted && command.is_forgotten(&refusal) =>
                {
                    return Err(LinkError::AnswerLost { last });
                }
                Ok(result) => return Ok(result),
                Err(redirect) => redirect,
            };

            maybe_accepted |= redirect.maybe_accepted;
            last = redirect.why;
            match redirect.leader.filter(|leader| *leader != self.inner.deps.own_address) {
                Some(leader) => {
                    if last_hint == Some(leader) {
                        // The redirects form a loop, so an election is in progress.
                        self.pause(previous_leader, remaining).await;
                    }
                    (hint, last_hint) = (Some(leader), Some(leader));
                }
                None => {
                    self.pause(previous_leader, remaining).await;
                    self.back_off_if_report(command).await;
                }
            }
        }
    }

    /// Pauses before the next round. On a member, the pause ends as soon as a new leader is known.
    async fn pause(&self, previous_leader: Option<SocketAddr>, remaining: Duration) {
        let mut status = self.inner.node.status();
        let elected = async {
            let new_leader = status.wait_for(|status| {
                let leader = status.leader.as_ref().and_then(|leader| status.address(leader));
                leader.is_some() && leader != previous_leader
            });
            if new_leader.await.is_err() {
                // A stopped node never learns of a new leader.
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            () = sleep(RETRY_PAUSE.min(remaining)) => (),
            () = elected, if self.is_member() => (),
        }
    }

    /// Backs off only for reports, which all hosts send at once. Commands that a person waits for
    /// are not delayed.
    async fn back_off_if_report(&self, command: &Command) {
        if matches!(command.mutation, Mutation::Report { .. }) {
            self.back_off().await;
        }
    }

    /// Makes one attempt. In order of preference: the leader `hint`, the relay (reports only), the
    /// local node if it is a member, any other agent. Sets `maybe_accepted` if it goes on to
    /// another agent after a lost answer.
    async fn submit_once(
        &self,
        command: &Command,
        warrant: Option<&Warrant>,
        hint: Option<SocketAddr>,
        within: Duration,
        maybe_accepted: &mut bool,
    ) -> Result<(Revision, Reply), Redirect> {
        let is_report = matches!(command.mutation, Mutation::Report { .. });
        let relay = if is_report { self.relay() } else { None };
        if let Some(address) = hint.or(relay) {
            return self.submit_to(address, command, warrant, within).await;
        }

        let mut last_error = Redirect::new(None, "no other agent is known");
        if self.is_member() {
            match self.propose_locally(command, within).await {
                // The cluster may have dropped this node, so try other agents too.
                Err(redirect) if redirect.leader.is_none() => last_error = redirect,
                response => return response,
            }
        }

        let deadline = Instant::now() + within;
        let known_leader = self.leader().filter(|leader| *leader != self.inner.deps.own_address);
        let others = self.trusted_peers().into_iter();
        let others = others.filter(|address| {
            *address != self.inner.deps.own_address && Some(*address) != known_leader
        });
        for address in known_leader.into_iter().chain(others) {
            *maybe_accepted |= last_error.maybe_accepted;
            let remaining = deadline.saturating_duration_since(Instant::now());
            match self.submit_to(address, command, warrant, remaining.min(SEARCH_TIMEOUT)).await {
                Err(redirect) if redirect.leader.is_none() && !remaining.is_zero() => {
                    last_error = redirect;
                    self.back_off_if_report(command).await;
                }
                result => return result,
            }
        }
        Err(last_error)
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

    /// Sets the hosts that are next in line for a rollout slot. They are attached to the commands
    /// that this node proposes, so that a command that frees a slot also grants it to the next
    /// host.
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
        if self.is_outdated() {
            return Err(Redirect::new(None, "this agent's log is outdated"));
        }
        if self.inner.proposal_lock.try_read().is_err() {
            return Err(Redirect::new(
                None,
                "this agent is checking whether its cluster was replaced",
            ));
        }

        let mut _ban_guard = None;
        if let Mutation::Ban { ban, .. } = &command.mutation {
            _ban_guard = Some(self.inner.ban_lock.lock().await);
            let fleet = self.inner.node.state().borrow().clone();
            if !self.inner.deps.leadership.is_leader() {
                return Err(Redirect::new(
                    self.leader().filter(|leader| *leader != self.own_address()),
                    "this agent is not the leader",
                ));
            }
            if let Err(refusal) =
                self.inner.deps.leadership.check_ban(ban, &fleet, &self.voter_hosts())
            {
                return Ok((fleet.revision, Reply::Refused(refusal)));
            }
        }

        let mut command = command.clone();
        self.inner
            .successors
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .add_to(&mut command.mutation);
        let result = self.inner.node.propose(command, within).await;
        if let Ok((_, Reply::Refused(Refusal::Rejected(Rejection::HostLost { host })))) = &result {
            let leadership = &self.inner.deps.leadership;
            leadership.update(|state| state.returned.insert(host.clone(), clock::now()));
        }
        result.map_err(|error| {
            let leader = match &error {
                ProposeError::NotLeader { leader } => leader.as_ref().map(|(_, address)| *address),
                _ => None,
            };
            let maybe_accepted = error.may_still_commit();
            Redirect { leader, why: error.to_string(), maybe_accepted }
        })
    }

    async fn submit_to(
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
        let response = super::with_timeout(within, self.client(address).propose(request)).await;
        let response = response.map_err(|status| self.redirect(address, &status))?.into_inner();
        // The command is committed even if the reply cannot be parsed: a newer agent may send
        // unknown variants.
        let reply = serde_json::from_slice(&response.reply)
            .map_err(|why| Redirect { maybe_accepted: true, ..unreadable(why) })?;
        Ok((Revision(response.revision), reply))
    }
}

#[ports::async_trait]
impl Reporter for Link {
    async fn report(&self, service: ServiceName, report: Report) -> Answer {
        // Create the command once, so that retries keep its sequence number and get the original
        // reply.
        let command = self.command(Mutation::Report { host: self.host().clone(), service, report });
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
