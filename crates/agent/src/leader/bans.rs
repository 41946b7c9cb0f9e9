//! Refuses a ban that would leave the group without a majority: no majority could lift it.

use std::{collections::BTreeSet, time::Duration};

use model::{
    HostId,
    fleet::{Ban, Fleet, Refusal},
};

use super::Leadership;

impl Leadership {
    /// Checks a new ban against the voters.
    pub(crate) fn check_ban(
        &self,
        ban: &Ban,
        fleet: &Fleet,
        voters: &BTreeSet<HostId>,
    ) -> Result<(), Refusal> {
        let (setups, heard) = (self.setups(fleet), self.heard_within(Duration::MAX));
        let hits = |ban: &Ban, host: &HostId| match ban {
            Ban::Person(_) => false,
            Ban::Host(banned) => banned == host,
            Ban::Key(key) => {
                setups.0.get(host).is_some_and(|setup| setup.keys.contains(key))
                    || fleet.keyring.of(host).any(|own| own == *key)
            }
        };
        let is_usable = |host: &&HostId| {
            heard.contains(*host)
                && !self.is_silent(host)
                && !fleet.keyring.bans.keys().any(|ban| hits(ban, host))
        };
        let left = voters.iter().filter(is_usable).filter(|host| !hits(ban, host)).count();
        if matches!(ban, Ban::Person(_)) || fleet.keyring.bans.contains_key(ban) || voters.len() < 2 * left {
            return Ok(());
        }
        Err(Refusal::NotNow(format!(
            "with {ban} banned, only {left} of {} voters would answer, which is no majority: start the silent voters, or first replace a voter with `deployinator hosts remove HOST --reason WHY`",
            voters.len()
        )))
    }
}
