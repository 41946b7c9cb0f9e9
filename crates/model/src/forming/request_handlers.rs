//! Handles incoming forming requests, and Raft messages from an existing cluster.

use super::{
    Answer, Ask, Former, FormingState, Listing, PeerState, Question, Refusal, Refused, Roster, Said,
};
use crate::{ClusterId, HostId, Timestamp};

impl Former {
    pub(super) fn handle_request(&mut self, ask: Ask, now: Timestamp) -> Answer {
        if self.cluster().is_none() {
            self.set_gone(ask.gone, now);
            self.detect_changed_state_dir(&ask.from.host, ask.from.state);
        }
        let group = self.cluster().cloned();
        let said = match (group, ask.question) {
            (Some(cluster), _) => Said::Group { cluster },
            (None, Question::Group) => Said::NoGroup {
                round: self.record.round,
                agreed: self.record.bound().map(|roster| roster.cluster.clone()),
            },
            (None, Question::Agree(roster)) => self.handle_agree(roster, now),
            (None, Question::Withdraw { cluster, round }) => self.handle_withdraw(cluster, round, now),
        };
        Answer { from: self.me.clone(), gone: self.record.gone.clone(), said }
    }

    fn handle_agree(&mut self, roster: Roster, now: Timestamp) -> Said {
        let cluster = roster.cluster.clone();
        self.add_hosts(roster.listings(), now);
        if matches!(&self.record.standing, FormingState::Agreed(mine) if *mine == roster) {
            return Said::Agreed { cluster };
        }
        if let Some(why) = self.refusal_reason(&roster) {
            return Said::Refused { cluster, why };
        }
        self.agree(roster, now);
        Said::Agreed { cluster }
    }

    /// The reason to refuse a roster, if any.
    fn refusal_reason(&self, roster: &Roster) -> Option<Refusal> {
        if let Some(bound) = self.record.bound() {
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
        if roster.seats.len() < self.min_roster_size() {
            return Some(Refusal::TooFew { expected: self.min_roster_size() });
        }
        if let Some((host, cluster)) = self.groups().next() {
            return Some(Refusal::KnowsGroup { host: host.clone(), cluster: cluster.clone() });
        }
        // The proposer has waited for the hosts in `without`, but not for hosts that it does not know.
        let may_be_late = self.may_omit_hosts(roster);
        let is_late = |host: &HostId| may_be_late && roster.without.contains_key(host);
        let missing = self.known.values().filter(|known| roster.seat(&known.host).is_none());
        let missing: Vec<Listing> = missing.filter(|known| !is_late(&known.host)).cloned().collect();
        (!missing.is_empty()).then_some(Refusal::LeavesOut(missing))
    }

    fn is_named_by(&self, roster: &Roster) -> bool {
        roster.seat(&self.me.host).is_some_and(|seat| seat.identity.state == self.me.state)
    }

    /// Promises never to start a roster. Withdraws if bound to that roster, and otherwise only raises the round.
    fn handle_withdraw(&mut self, cluster: ClusterId, round: u64, now: Timestamp) -> Said {
        match &self.record.standing {
            FormingState::Agreed(mine) if mine.cluster == cluster => {
                let mine = mine.clone();
                self.withdraw(mine, now);
            }
            _ => self.record.round = self.record.round.max(round),
        }
        Said::Withdrawn { cluster }
    }

    /// Handles a Raft message. It commits this host to the cluster if the host agreed to form it or was joining it.
    /// This also applies during a withdrawal, which can no longer succeed.
    pub(super) fn handle_raft_message(
        &mut self,
        cluster: &ClusterId,
        from: &HostId,
        now: Timestamp,
    ) -> Result<(), Refused> {
        if self.cluster() == Some(cluster) {
            return Ok(());
        }
        if let Some(cluster) = self.cluster() {
            return Err(Refused::InGroup { cluster: cluster.clone() });
        }
        self.check_not_gone(from)?;
        if self.record.bound().is_some_and(|roster| roster.cluster == *cluster) {
            // The sender's address is in the roster. A voter initialises the same cluster; other hosts become members.
            self.heard.insert(from.clone(), PeerState::Group { cluster: cluster.clone() });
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
            _ => Err(Refused::NotBegun { cluster: cluster.clone() }),
        }
    }
}
