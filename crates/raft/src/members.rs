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
    error::{WriteError, classify_write, reason},
    node::{LeaseRetry, deadline_after},
    types::{NodeInfo, Types},
};

impl<M: Machine> Node<M> {
    /// Adds `node` as a learner, or updates the address of an existing member. Does not wait for
    /// the node to catch up; [`RaftStatus::peers`](crate::RaftStatus::peers) shows its
    /// progress.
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
        let deadline = deadline_after(within);
        let added = node.clone();
        let info = BTreeMap::from([(node, NodeInfo { address })]);
        let change = match known {
            Some(known) if known != address => ChangeMembers::SetNodes(info),
            Some(_) | None => ChangeMembers::AddNodes(info),
        };
        let revision = self.change(change, within).await?;
        // The status is published shortly after the commit. Wait for it, so that the caller sees
        // the new member.
        let _ = self.wait(deadline, |current| current.address(&added) == Some(address)).await;
        Ok(revision)
    }

    /// Removes a learner from the group.
    ///
    /// # Errors
    /// `node` is a voter, this node is not the leader, or the change was not committed.
    pub async fn remove_learner(
        &self,
        node: NodeId,
        within: Duration,
    ) -> Result<Revision, ChangeError> {
        if self.inner.status.borrow().voters.contains_key(&node) {
            return Err(ChangeError::IsVoter { node });
        }
        self.change(ChangeMembers::RemoveNodes(BTreeSet::from([node])), within).await
    }

    /// Replaces the set of voters. Former voters leave the group; learners stay. New voters must
    /// already be members, and the call first waits for them to catch up with the current log.
    ///
    /// A change that has started continues after the timeout. If a leader failure interrupts it,
    /// [`RaftStatus::changing`](crate::RaftStatus::changing) stays set, and the next call completes
    /// it first.
    ///
    /// # Errors
    /// A new voter is not a member or does not catch up, this node is not the leader, or the change
    /// was not committed.
    pub async fn set_voters(
        &self,
        voters: BTreeSet<NodeId>,
        within: Duration,
    ) -> Result<Revision, ChangeError> {
        if voters.is_empty() {
            return Err(ChangeError::NoVoters);
        }
        let deadline = deadline_after(within);
        self.wait_for_catch_up(&voters, deadline, within).await?;
        let remaining = || deadline.saturating_duration_since(Instant::now());
        let quorums = self.inner.status.borrow().quorums.clone();
        if let [_, in_progress] = quorums.as_slice()
            && *in_progress != voters
        {
            self.change(ChangeMembers::ReplaceAllVoters(in_progress.clone()), remaining()).await?;
        }
        self.change(ChangeMembers::ReplaceAllVoters(voters), remaining()).await
    }

    /// Waits until all new voters have replicated the current log.
    async fn wait_for_catch_up(
        &self,
        voters: &BTreeSet<NodeId>,
        deadline: Instant,
        within: Duration,
    ) -> Result<(), ChangeError> {
        let (new, goal) = {
            let current = self.inner.status.borrow();
            let non_members: BTreeSet<_> =
                voters.iter().filter(|node| current.address(node).is_none()).cloned().collect();
            if !non_members.is_empty() {
                return Err(ChangeError::NotMembers { nodes: non_members });
            }
            let new: Vec<_> =
                voters.iter().filter(|node| !current.voters.contains_key(*node)).cloned().collect();
            (new, current.last_log)
        };
        for node in new {
            let has_caught_up = |current: &RaftStatus| {
                current.peers.get(&node).is_some_and(|peer| peer.matched >= goal)
            };
            match self
                .wait(deadline, |current| current.role != Role::Leader || has_caught_up(current))
                .await
            {
                Ok(current) if current.role == Role::Leader => {}
                Ok(current) => return Err(not_leader(&current).into()),
                Err(current) => {
                    let lag = current
                        .peers
                        .get(&node)
                        .map_or(goal.map_or(0, |goal| goal.0), |peer| peer.lag);
                    return Err(ChangeError::NotCaughtUp { node, lag, within });
                }
            }
        }
        Ok(())
    }

    /// Waits until the status satisfies `wanted`, or the node stops. On timeout, returns the last
    /// status as the error.
    async fn wait(
        &self,
        deadline: Instant,
        wanted: impl Fn(&RaftStatus) -> bool,
    ) -> Result<RaftStatus, RaftStatus> {
        let mut status = self.inner.status.clone();
        let reached = async {
            loop {
                let current = status.borrow_and_update().clone();
                if wanted(&current)
                    || current.role == Role::Stopped
                    || status.changed().await.is_err()
                {
                    return current;
                }
            }
        };
        timeout_at(deadline, reached).await.map_err(|_| self.inner.status.borrow().clone())
    }

    /// Commits one membership change.
    async fn change(
        &self,
        change: ChangeMembers<NodeId, NodeInfo>,
        within: Duration,
    ) -> Result<Revision, ChangeError> {
        let deadline = deadline_after(within);
        let mut retry = LeaseRetry::new(deadline, self.inner.timers.heartbeat);
        self.check_running()?;
        loop {
            // Spawn a task, so that a timeout cannot cancel a voter change between its two steps.
            let raft = self.inner.raft.clone();
            let step = change.clone();
            let precondition = [self.precondition(&change)?];
            let attempt =
                tokio::spawn(
                    async move { raft.change_membership_if(step, false, precondition).await },
                );
            let answer = match timeout_at(deadline, attempt).await {
                Ok(Ok(answer)) => answer,
                Ok(Err(join_error)) => {
                    return Err(
                        ProposeError::StoppedMeanwhile { reason: join_error.to_string() }.into()
                    );
                }
                Err(_) => return Err(ProposeError::Unknown { within }.into()),
            };
            match answer.map_err(|error| classify_write(&self.inner.node, within, error)) {
                Ok(done) => return Ok(Revision(done.log_id.index())),
                Err(WriteError::NoLease) if retry.wait().await => {}
                Err(WriteError::NoLease) => return Err(ProposeError::NoQuorum.into()),
                Err(WriteError::Propose(error)) => return Err(error.into()),
                Err(WriteError::Change(error)) => return Err(error),
            }
        }
    }

    /// Checks that this node may make `change`, and returns a precondition that the membership is
    /// still the same.
    ///
    /// An interrupted joint change must complete before another starts. Otherwise openraft would
    /// move straight to a new joint configuration, and this node would stop midway if it is a
    /// voter in neither half.
    fn precondition(
        &self,
        change: &ChangeMembers<NodeId, NodeInfo>,
    ) -> Result<Precondition<Types<M>>, ChangeError> {
        let metrics = self.inner.raft.metrics();
        let current = metrics.borrow_watched();
        let members = &current.membership_config;
        if !members.membership().voter_ids().any(|voter| voter == self.inner.node) {
            return Err(not_leader(&self.inner.status.borrow()).into());
        }
        let sets = members.membership().get_joint_config();
        if let (ChangeMembers::ReplaceAllVoters(voters), [_, in_progress, ..]) =
            (change, sets.as_slice())
            && voters != in_progress
        {
            return Err(ChangeError::InProgress);
        }
        Ok(Precondition::LastMembershipLogId { last_membership_log_id: members.log_id().clone() })
    }

    /// Transfers leadership to the most up-to-date reachable voter, and returns the new leader once
    /// it has taken over.
    ///
    /// # Errors
    /// This node is not the leader, no other voter is reachable, or the successor did not take over
    /// in time.
    pub async fn transfer_leadership(&self, within: Duration) -> Result<NodeId, TransferError> {
        let current = self.inner.status.borrow().clone();
        if current.role != Role::Leader {
            return Err(TransferError::NotLeader);
        }
        let max_silence = self.inner.timers.election_min + self.inner.timers.heartbeat;
        let to = successor(&current, max_silence).ok_or(TransferError::NoSuccessor)?;
        let triggered = self.inner.raft.trigger().transfer_leader(to.clone()).await;
        triggered.map_err(|fatal| TransferError::Stopped { reason: reason(&fatal) })?;
        let me = &self.inner.node;
        let has_new_leader =
            |current: &RaftStatus| current.leader.as_ref().is_some_and(|leader| leader != me);
        match self.wait(deadline_after(within), has_new_leader).await {
            Ok(current) if current.role == Role::Stopped => {
                Err(TransferError::Stopped { reason: current.stop_reason() })
            }
            Ok(current) => Ok(current.leader.unwrap_or(to)),
            Err(_) => Err(TransferError::NotTaken { to, within }),
        }
    }
}

/// The error for a request to a node that is not the leader.
fn not_leader(current: &RaftStatus) -> ProposeError {
    if current.role == Role::Stopped {
        return ProposeError::Stopped { reason: current.stop_reason() };
    }
    let leader = current.leader.clone().filter(|leader| *leader != current.node);
    ProposeError::NotLeader {
        leader: leader.and_then(|node| current.address(&node).map(|address| (node, address))),
    }
}

/// The most up-to-date voter among those that responded within `max_silence`.
fn successor(current: &RaftStatus, max_silence: Duration) -> Option<NodeId> {
    let candidates = current.peers.iter().filter(|(node, peer)| {
        current.voters.contains_key(*node)
            && peer.last_contact.is_some_and(|at| at.elapsed() <= max_silence)
    });
    candidates
        .max_by_key(|(_, peer)| (peer.matched, peer.last_contact))
        .map(|(node, _)| node.clone())
}
