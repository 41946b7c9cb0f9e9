//! A host that follows in a large fleet: it asks the member that relays, and spares the voters while they have no leader.

use std::{
    net::SocketAddr,
    sync::{MutexGuard, PoisonError, atomic::Ordering},
    time::Duration,
};

use rand::seq::SliceRandom as _;

use super::Link;

/// Mean pause after a call that has found no leader.
pub(super) const BACK_OFF: Duration = Duration::from_secs(1);
/// How many hosts are asked besides the members, in one round. They may know of new members.
const OTHERS: usize = 2;

impl Link {
    /// Says which member relays for this host from now on. The others that do not lead stand by: when a whole fleet is overloaded, many
    /// hosts miss an answer at once, and their connections would all go to the leader.
    pub(crate) fn set_relay(&self, member: Option<SocketAddr>) {
        let Some(member) = member else { return self.relays().clear() };
        let members = self.peers().members();
        let mut relays = self.peers().to_follow(self.host());
        relays.retain(|other| members.contains(other) && *other != member);
        relays.insert(0, member);
        if std::mem::replace(&mut *self.relays(), relays).first() != Some(&member) {
            // Each costs the other end memory, and all hosts of a large fleet may have started together.
            self.connections().keep_only(member);
        }
    }

    /// The member that is asked in the leader's place.
    pub(crate) fn relay(&self) -> Option<SocketAddr> {
        self.relays().first().copied()
    }

    /// Nobody has answered at `address`. If the member that is followed is there all the same, it soon says again that it relays.
    pub(crate) fn lose_relay(&self, address: SocketAddr) {
        let (leader, mut relays) = (self.leader(), self.relays());
        if relays.contains(&address) {
            relays.retain(|relay| *relay != address && Some(*relay) != leader);
        }
    }

    /// The member that is followed has said whether the fleet is large.
    pub(crate) fn set_large(&self, is_large: bool) {
        self.inner.is_large.store(is_large, Ordering::Relaxed);
    }

    /// Waits after a call that has found no leader. All other hosts have found none either, and together they would leave the voters no
    /// time to elect one.
    pub(crate) async fn back_off(&self) {
        if self.is_one_of_many() {
            tokio::time::sleep(BACK_OFF.mul_f64(0.5 + rand::random::<f64>())).await;
        }
    }

    /// Whom to ask in one round: of the members first those that stand by, and last the leader. With a pause after each, a round of all
    /// hosts would not come back to the members for minutes.
    pub(crate) fn round(&self, all: Vec<SocketAddr>) -> Vec<SocketAddr> {
        if !self.is_one_of_many() {
            return all;
        }
        let members = self.peers().members();
        let (mut round, mut others): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|address| members.contains(address));
        let (leader, relays) = (self.leader(), self.relays().clone());
        round.sort_by_key(|member| (Some(*member) == leader, !relays.contains(member)));
        others.shuffle(&mut rand::rng());
        round.extend(others.into_iter().take(OTHERS));
        round
    }

    /// Whether this host follows in a large fleet.
    pub(crate) fn is_one_of_many(&self) -> bool {
        self.inner.is_large.load(Ordering::Relaxed) && !self.is_member()
    }

    pub(super) fn relays(&self) -> MutexGuard<'_, Vec<SocketAddr>> {
        self.inner.relays.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
