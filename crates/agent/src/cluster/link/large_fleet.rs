//! Followers in a large fleet: they call a relaying member instead of the leader, and back off
//! during elections.

use std::{
    net::SocketAddr,
    sync::{MutexGuard, PoisonError, atomic::Ordering},
    time::Duration,
};

use rand::seq::SliceRandom as _;

use super::Link;

/// Mean pause after a call that found no leader.
pub(super) const MEAN_BACKOFF: Duration = Duration::from_secs(1);
/// How many non-members to try in each round. They may know of new members.
const NON_MEMBERS_PER_ROUND: usize = 2;

impl Link {
    /// Sets the member that relays for this host. The other members, except the leader, are
    /// standbys: in an overloaded fleet many hosts time out at once, and without standbys they
    /// would all connect to the leader.
    pub(crate) fn set_relay(&self, member: Option<SocketAddr>) {
        let Some(member) = member else { return self.relays().clear() };
        let members = self.peers().members();
        let mut relays = self.peers().follow_order(self.host());
        relays.retain(|other| members.contains(other) && *other != member);
        relays.insert(0, member);
        if std::mem::replace(&mut *self.relays(), relays).first() != Some(&member) {
            // Each connection costs the peer memory, and all hosts of a large fleet may have
            // started together.
            self.connections().keep_only(member);
        }
    }

    /// The member to call instead of the leader.
    pub(crate) fn relay(&self) -> Option<SocketAddr> {
        self.relays().first().copied()
    }

    /// Drops a relay that did not answer. If this host still receives its assignment stream from
    /// that member, the next message on the stream makes it the relay again.
    pub(crate) fn drop_relay(&self, address: SocketAddr) {
        let leader = self.leader();
        let mut relays = self.relays();
        if relays.contains(&address) {
            relays.retain(|relay| *relay != address && Some(*relay) != leader);
        }
    }

    /// Records whether the fleet is large, as reported by the followed member.
    pub(crate) fn set_large(&self, is_large: bool) {
        self.inner.is_large.store(is_large, Ordering::Relaxed);
    }

    /// Pauses after a call that found no leader. All other hosts are retrying too, and their
    /// combined load would keep the voters from electing one.
    pub(crate) async fn back_off(&self) {
        if self.is_large_fleet_follower() {
            tokio::time::sleep(MEAN_BACKOFF.mul_f64(0.5 + rand::random::<f64>())).await;
        }
    }

    /// The addresses to try in one round: standby relays, other members, the leader, then a few
    /// non-members. With a pause after each call, a round over all hosts would take minutes to
    /// return to the members.
    pub(crate) fn round_addresses(&self, all: Vec<SocketAddr>) -> Vec<SocketAddr> {
        if !self.is_large_fleet_follower() {
            return all;
        }
        let members = self.peers().members();
        let (mut round, mut others): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|address| members.contains(address));
        let leader = self.leader();
        let relays = self.relays().clone();
        round.sort_by_key(|member| (Some(*member) == leader, !relays.contains(member)));
        others.shuffle(&mut rand::rng());
        round.extend(others.into_iter().take(NON_MEMBERS_PER_ROUND));
        round
    }

    pub(crate) fn is_large_fleet_follower(&self) -> bool {
        self.inner.is_large.load(Ordering::Relaxed) && !self.is_member()
    }

    pub(super) fn relays(&self) -> MutexGuard<'_, Vec<SocketAddr>> {
        self.inner.relays.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
