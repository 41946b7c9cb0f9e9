//! Membership changes and leadership transfer.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use model::Revision;
use openraft::{ChangeMembers, Precondition, async_runtime::watch::WatchReceiver as _};
use tokio::time::{Instant, timeout_at};

use crate::{
    ChangeError, Machine, Node, NodeId, ProposeError, RaftStatus, Role, TransferError,
    error::{Refused, reason, refused},
    node::{Patience, after},
    types::{Place, Types},
};

impl<M: Machine> Node<M> {
    /// Adds `node` as a learner, or updates the address of an existing member. Does not wait for the node to catch up;
    /// [`RaftStatus::peers`](crate::RaftStatus::peers) shows its progress.
    ///
    /// # Errors
    /// This node is not the leader, or the change was not committed.
    pub async fn add_learner(
        &self,
        node: NodeId,
        address: SocketAddr,
        within: Duration,
    ) -> Result<Revision, ChangeError> {
        let known = self.inner.status.borrow().address(&node);
        let (deadline, added) = (after(within), node.clone());
        let place = BTreeMap::from([(node, Place { address })]);
        let change = match known {
            Some(known) if known != address => ChangeMembers::SetNodes(place),
            Some(_) | None => ChangeMembers::AddNodes(place),
        };
        let revision = self.change(change, within).await?;
        // The status is published shortly after the commit. Wait for it, so that the caller sees the new member.
        let _ = self.wait(deadline, |now| now.address(&added) == Some(address)).await;
        Ok(revision)
    }

    /// Removes a learner from the group.
    ///
    /// # Errors
    /// `node` is a voter, this node is not the leader, or the change was not committed.
    pub async fn remove_learner(&self, node: NodeId, within: Duration) -> Result<Revision, ChangeError> {
        if self.inner.status.borrow().voters.contains_key(&node) {
            return Err(ChangeError::IsVoter { node });
        }
        self.change(ChangeMembers::RemoveNodes(BTreeSet::from([node])), within).await
    }

    /// Replaces the set of voters. Former voters leave the group; learners stay. New voters must already be members,
    /// and the call first waits for them to catch up with the current log.
    ///
    /// A change that has started continues after the timeout. If a leader failure interrupts it,
    /// [`RaftStatus::changing`](crate::RaftStatus::changing) stays set, and the next call completes it first.
    ///
    /// # Errors
    /// A new voter is not a member or does not catch up, this node is not the leader, or the change was not committed.
    pub async fn set_voters(
        &self,
        voters: BTreeSet<NodeId>,
        within: Duration,
    ) -> Result<Revision, ChangeError> {
        if voters.is_empty() {
            return Err(ChangeError::NoVoters);
        }
        let deadline = after(within);
        self.caught_up(&voters, deadline, within).await?;
        let remaining = || deadline.saturating_duration_since(Instant::now());
        let quorums = self.inner.status.borrow().quorums.clone();
        if let [_, under_way] = quorums.as_slice()
            && *under_way != voters
        {
            self.change(ChangeMembers::ReplaceAllVoters(under_way.clone()), remaining()).await?;
        }
        self.change(ChangeMembers::ReplaceAllVoters(voters), remaining()).await
    }

    /// Waits until all new voters have replicated the current log.
    async fn caught_up(
        &self,
        voters: &BTreeSet<NodeId>,
        deadline: Instant,
        within: Duration,
    ) -> Result<(), ChangeError> {
        let (new, goal) = {
            let now = self.inner.status.borrow();
            let strangers: BTreeSet<_> =
                voters.iter().filter(|node| now.address(node).is_none()).cloned().collect();
            if !strangers.is_empty() {
                return Err(ChangeError::NotMembers { nodes: strangers });
            }
            let new: Vec<_> = voters.iter().filter(|node| !now.voters.contains_key(*node)).cloned().collect();
            (new, now.last_log)
        };
        for node in new {
            let holds = |now: &RaftStatus| now.peers.get(&node).is_some_and(|peer| peer.matched >= goal);
            match self.wait(deadline, |now| now.role != Role::Leader || holds(now)).await {
                Ok(now) if now.role == Role::Leader => {}
                Ok(now) => return Err(not_leader(&now).into()),
                Err(now) => {
                    let lag = now.peers.get(&node).map_or(goal.map_or(0, |goal| goal.0), |peer| peer.lag);
                    return Err(ChangeError::NotCaughtUp { node, lag, within });
                }
            }
        }
        Ok(())
    }

    /// Waits until the status satisfies `wanted`, or the node stops. On timeout, returns the last status as the error.
    async fn wait(
        &self,
        deadline: Instant,
        wanted: impl Fn(&RaftStatus) -> bool,
    ) -> Result<RaftStatus, RaftStatus> {
        let mut status = self.inner.status.clone();
        let reached = async {
            loop {
                let now = status.borrow_and_update().clone();
                if wanted(&now) || now.role == Role::Stopped || status.changed().await.is_err() {
                    return now;
                }
            }
        };
        timeout_at(deadline, reached).await.map_err(|_| self.inner.status.borrow().clone())
    }

    /// Commits one membership change.
    async fn change(
        &self,
        change: ChangeMembers<NodeId, Place>,
        within: Duration,
    ) -> Result<Revision, ChangeError> {
        let deadline = after(within);
        let mut patience = Patience::new(deadline, self.inner.timers.heartbeat);
        self.runs()?;
        loop {
            // Spawn a task, so that a timeout cannot cancel a voter change between its two steps.
            let (raft, step) = (self.inner.raft.clone(), change.clone());
            let unless_changed = [self.unless_changed(&change)?];
            let attempt =
                tokio::spawn(async move { raft.change_membership_if(step, false, unless_changed).await });
            let answer = match timeout_at(deadline, attempt).await {
                Ok(Ok(answer)) => answer,
                Ok(Err(lost)) => {
                    return Err(ProposeError::StoppedMeanwhile { reason: lost.to_string() }.into());
                }
                Err(_) => return Err(ProposeError::Unknown { within }.into()),
            };
            match answer.map_err(|error| refused(&self.inner.node, within, error)) {
                Ok(done) => return Ok(Revision(done.log_id.index())),
                Err(Refused::NoLease) if patience.wait().await => {}
                Err(Refused::NoLease) => return Err(ProposeError::NoQuorum.into()),
                Err(Refused::Propose(error)) => return Err(error.into()),
                Err(Refused::Change(error)) => return Err(error),
            }
        }
    }

    /// Checks that this node may make `change`, and returns a precondition that the membership is still the same.
    ///
    /// An interrupted joint change must complete before another starts. Otherwise openraft would move straight to a new
    /// joint configuration, and this node would stop midway if it is a voter in neither half.
    fn unless_changed(
        &self,
        change: &ChangeMembers<NodeId, Place>,
    ) -> Result<Precondition<Types<M>>, ChangeError> {
        let metrics = self.inner.raft.metrics();
        let now = metrics.borrow_watched();
        let members = &now.membership_config;
        if !members.membership().voter_ids().any(|voter| voter == self.inner.node) {
            return Err(not_leader(&self.inner.status.borrow()).into());
        }
        let sets = members.membership().get_joint_config();
        if let (ChangeMembers::ReplaceAllVoters(voters), [_, under_way, ..]) = (change, sets.as_slice())
            && voters != under_way
        {
            return Err(ChangeError::InProgress);
        }
        Ok(Precondition::LastMembershipLogId { last_membership_log_id: members.log_id().clone() })
    }

    /// Transfers leadership to the most up-to-date reachable voter, and returns the new leader once it has taken over.
    ///
    /// # Errors
    /// This node is not the leader, no other voter is reachable, or the successor did not take over in time.
    pub async fn transfer_leadership(&self, within: Duration) -> Result<NodeId, TransferError> {
        let now = self.inner.status.borrow().clone();
        if now.role != Role::Leader {
            return Err(TransferError::NotLeader);
        }
        let lately = self.inner.timers.election_min + self.inner.timers.heartbeat;
        let to = successor(&now, lately).ok_or(TransferError::NoSuccessor)?;
        let asked = self.inner.raft.trigger().transfer_leader(to.clone()).await;
        asked.map_err(|fatal| TransferError::Stopped { reason: reason(&fatal) })?;
        let me = &self.inner.node;
        let taken = |now: &RaftStatus| now.leader.as_ref().is_some_and(|leader| leader != me);
        match self.wait(after(within), taken).await {
            Ok(now) if now.role == Role::Stopped => Err(TransferError::Stopped { reason: now.stop_reason() }),
            Ok(now) => Ok(now.leader.unwrap_or(to)),
            Err(_) => Err(TransferError::NotTaken { to, within }),
        }
    }
}

/// The error for a request to a node that is not the leader.
fn not_leader(now: &RaftStatus) -> ProposeError {
    if now.role == Role::Stopped {
        return ProposeError::Stopped { reason: now.stop_reason() };
    }
    let leader = now.leader.clone().filter(|leader| *leader != now.node);
    ProposeError::NotLeader {
        leader: leader.and_then(|node| now.address(&node).map(|address| (node, address))),
    }
}

/// The most up-to-date voter among those that responded within `fresh`.
fn successor(now: &RaftStatus, fresh: Duration) -> Option<NodeId> {
    let able = now.peers.iter().filter(|(node, peer)| {
        now.voters.contains_key(*node) && peer.last_contact.is_some_and(|at| at.elapsed() <= fresh)
    });
    able.max_by_key(|(_, peer)| (peer.matched, peer.last_contact)).map(|(node, _)| node.clone())
}
