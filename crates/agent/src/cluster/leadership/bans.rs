//! Rejects a ban that would leave the cluster without a majority of voters, because it could then
//! never be lifted.

use std::{collections::BTreeSet, time::Duration};

use model::{
    HostId,
    advice::RemoveHost,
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
        let profiles = self.profiles(fleet);
        let reachable = self.reported_within(Duration::MAX);
        let matches_host = |ban: &Ban, host: &HostId| match ban {
            Ban::Person(_) => false,
            Ban::Host(banned) => banned == host,
            Ban::Key(key) => {
                profiles.0.get(host).is_some_and(|profile| profile.keys.contains(key))
                    || fleet.keyring.host_keys(host).any(|own| own == *key)
            }
        };
        let is_usable = |host: &&HostId| {
            reachable.contains(*host)
                && !self.is_silent(host)
                && !fleet.keyring.bans().keys().any(|ban| matches_host(ban, host))
        };
        let remaining =
            voters.iter().filter(is_usable).filter(|host| !matches_host(ban, host)).count();
        if matches!(ban, Ban::Person(_))
            || fleet.keyring.bans().contains_key(ban)
            || voters.len() < 2 * remaining
        {
            return Ok(());
        }
        Err(Refusal::NotNow(format!(
            "with {ban} banned, only {remaining} of {} voters would be reachable, which is not a majority: start the unreachable voters, or first replace a voter with `{}`",
            voters.len(),
            RemoveHost::ANY
        )))
    }
}
