//! Handles incoming forming requests, and Raft messages from an existing cluster.

use super::{
    EventError, FormingMachine, FormingState, Listing, PeerState, Refusal, RequestBody,
    RequestMessage, ResponseBody, ResponseMessage, Roster,
};
use crate::{ClusterId, HostId, Timestamp};

impl FormingMachine {
    pub(super) fn handle_request(
        &mut self,
        request: RequestMessage,
        now: Timestamp,
    ) -> ResponseMessage {
        if self.cluster().is_none() {
            self.set_gone(request.gone, now);
            self.detect_changed_state_dir(&request.from.host, request.from.state);
        }
        let group = self.cluster().cloned();
        let response = match (group, request.question) {
            (Some(cluster), _) => ResponseBody::Group { cluster },
            (None, RequestBody::Group) => ResponseBody::NoGroup {
                round: self.record.round,
                agreed: self.record.bound_roster().map(|roster| roster.cluster.clone()),
            },
            (None, RequestBody::Agree(roster)) => self.handle_agree(roster, now),
            (None, RequestBody::Withdraw { cluster, round }) => {
                self.handle_withdraw(cluster, round, now)
            }
        };
        ResponseMessage { from: self.me.clone(), gone: self.record.gone.clone(), body: response }
    }

    fn handle_agree(&mut self, roster: Roster, now: Timestamp) -> ResponseBody {
        let cluster = roster.cluster.clone();
        self.add_hosts(roster.listings(), now);
        if matches!(&self.record.state, FormingState::Agreed(own_roster) if *own_roster == roster) {
            return ResponseBody::Agreed { cluster };
        }
        if let Some(why) = self.refusal_reason(&roster) {
            return ResponseBody::Refused { cluster, why };
        }
        self.agree(roster, now);
        ResponseBody::Agreed { cluster }
    }

    /// The reason to refuse a roster, if any.
    fn refusal_reason(&self, roster: &Roster) -> Option<Refusal> {
        if let Some(bound) = self.record.bound_roster() {
            return Some(Refusal::Bound { cluster: bound.cluster.clone() });
        }
        if roster.round <= self.record.round {
            return Some(Refusal::Outdated { round: self.record.round });
        }
        if let Err(malformed) = roster.check() {
            return Some(Refusal::Malformed(malformed));
        }
        if !self.is_named_by(roster) {
            return Some(Refusal::NotNamed { identity: self.me.clone() });
        }
        if let Some(host) = self.record.gone_from(roster).first() {
            return Some(Refusal::HasGone { host: (*host).clone() });
        }
        if roster.members.len() < self.min_roster_size() {
            return Some(Refusal::TooFew { expected: self.min_roster_size() });
        }
        if let Some((host, cluster)) = self.reported_clusters().next() {
            return Some(Refusal::KnowsGroup { host: host.clone(), cluster: cluster.clone() });
        }
        // Only the hosts in `roster.without` may be missing: the proposer has waited for them. It
        // has never contacted any other missing host, which might belong to a cluster.
        let may_omit = self.may_omit_hosts(roster);
        let is_omitted = |host: &HostId| may_omit && roster.without.contains_key(host);
        let missing = self.known.values().filter(|known| roster.member(&known.host).is_none());
        let missing: Vec<Listing> =
            missing.filter(|known| !is_omitted(&known.host)).cloned().collect();
        (!missing.is_empty()).then_some(Refusal::LeavesOut(missing))
    }

    fn is_named_by(&self, roster: &Roster) -> bool {
        roster.member(&self.me.host).is_some_and(|member| member.identity.state == self.me.state)
    }

    /// Promises never to start a roster. Withdraws if bound to that roster, and otherwise only
    /// raises the round.
    fn handle_withdraw(&mut self, cluster: ClusterId, round: u64, now: Timestamp) -> ResponseBody {
        match &self.record.state {
            FormingState::Agreed(own_roster) if own_roster.cluster == cluster => {
                let own_roster = own_roster.clone();
                self.withdraw(own_roster, now);
            }
            _ => self.record.round = self.record.round.max(round),
        }
        ResponseBody::Withdrawn { cluster }
    }

    /// Handles a Raft message. It commits this host to the cluster if the host agreed to form it or
    /// was joining it. This also applies during a withdrawal, which can no longer succeed.
    pub(super) fn handle_raft_message(
        &mut self,
        cluster: &ClusterId,
        from: &HostId,
        now: Timestamp,
    ) -> Result<(), EventError> {
        if self.cluster() == Some(cluster) {
            return Ok(());
        }
        if let Some(cluster) = self.cluster() {
            return Err(EventError::InGroup { cluster: cluster.clone() });
        }
        self.check_not_gone(from)?;
        if self.record.bound_roster().is_some_and(|roster| roster.cluster == *cluster) {
            // The sender's address is in the roster. A voter initialises the same cluster; other
            // hosts become members.
            self.peer_states.insert(from.clone(), PeerState::Group { cluster: cluster.clone() });
            self.due = now;
            if !self.is_voter() {
                self.become_member(cluster.clone());
            }
            return Ok(());
        }
        match self.joinable() {
            Some((known, _)) if known == *cluster => {
                self.become_member(known);
                Ok(())
            }
            _ => Err(EventError::NotBegun { cluster: cluster.clone() }),
        }
    }
}
