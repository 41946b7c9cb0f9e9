//! Looks ahead of a start for the host machine, and keeps the answers of strangers from passing for the service's.
//!
//! A listener counts as a stranger only where none of the service's processes can have brought it: nothing of the service has run here yet, or
//! what runs was started for another port. What came with a start (`docker run -p`, a socket of systemd) is the service's own.

use std::{collections::BTreeSet, fs, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use model::{
    Release,
    host::{Denied, FaultKind, FaultSeen, Miss, Outlook},
};
use ports::{
    ProbeSpec,
    fault::Chain,
    supervisor::{Observation, Process},
};
use tokio::time::timeout;

use super::world::World;
use crate::{
    checks::{self, Listener},
    metadata_firewall, secrets,
};

/// Longest time for a look: a file system or a list of users that hangs is no obstacle, and holds nothing.
pub(super) const LOOK_LIMIT: Duration = Duration::from_secs(10);

impl World {
    /// What makes a start fail for certain.
    pub(super) async fn look_ahead(&self, releases: Vec<Release>, first: bool) -> Outlook {
        let untried = if first { self.site.addresses.clone() } else { self.untried().await };
        {
            let mut strange = self.site.lock();
            (strange.first, strange.untried) = (first, untried.clone());
        }
        if let Some(secrets) = &self.secrets
            && let Err(fault) = secrets.renew(secrets::AT_REST).await
        {
            return Outlook { host: Some(Chain(&fault).to_string()), ..Outlook::default() };
        }
        if let Some(rule) = &self.metadata
            && let Err(fault) = rule.renew(metadata_firewall::RENEW_INTERVAL).await
        {
            return Outlook { host: Some(Chain(&fault).to_string()), ..Outlook::default() };
        }
        let Ok(turn) = Arc::clone(&self.site.looking).try_lock_owned() else { return Outlook::default() };
        let (programs, variables) = (self.programs.clone(), self.environment.clone());
        let (places, listens) = (self.site.places.clone(), self.listens());
        let (keepers, masks) = (self.site.keepers.clone(), self.masks.clone());
        let look = move || {
            let _turn = turn;
            // The keeper may restart the service with newer values.
            masks.with(&programs.environment_files);
            let taken = if listens { strangers(&untried, first, keepers.as_deref()) } else { Vec::new() };
            let taken = taken.first().map(checks::taken);
            let host = checks::at_host(&programs, &places).and(checks::at_places(&places));
            let of_release = |release: Release| {
                let root = places.releases.join(release.id.as_str());
                let found = checks::at_release(&programs, &variables, &root, release.migrates);
                Some((release.id, found.obstacles.into_iter().next()?))
            };
            Outlook {
                host: host.obstacles.into_iter().next().or(taken),
                beside: None,
                releases: releases.into_iter().filter_map(of_release).collect(),
            }
        };
        match timeout(LOOK_LIMIT, tokio::task::spawn_blocking(look)).await {
            Ok(Ok(outlook)) => outlook,
            Ok(Err(_)) | Err(_) => {
                tracing::warn!(
                    "the look ahead of a start did not come to an end; the start itself will tell"
                );
                Outlook::default()
            }
        }
    }

    /// Whether something is known to ask the service at its port. One that nobody asks may have no use for it.
    fn listens(&self) -> bool {
        let asked = |(_, spec): &(_, ProbeSpec)| !matches!(spec, ProbeSpec::Command { .. });
        self.balancer.is_some() || self.programs.holds_socket || self.prober.as_ref().is_some_and(asked)
    }

    /// The addresses that what runs was not started for: its port was changed, or there are to be more instances.
    async fn untried(&self) -> Vec<SocketAddr> {
        let seen = timeout(LOOK_LIMIT, self.supervisor.observe()).await;
        let Ok(Ok(seen)) = seen else { return Vec::new() };
        let Some(tried) = ports_of(seen.of(self.site.side)) else { return Vec::new() };
        self.site.addresses.iter().copied().filter(|address| !tried.contains(&address.port())).collect()
    }

    /// Notes who listens where the service is about to.
    ///
    /// # Errors
    /// It has yet to run here for the first time, and could not.
    pub(super) async fn note_strangers(&self) -> Result<(), Denied> {
        let (first, untried) = {
            let mut strange = self.site.lock();
            strange.there_before.clear();
            (std::mem::take(&mut strange.first), std::mem::take(&mut strange.untried))
        };
        if untried.is_empty() || !self.listens() {
            return Ok(());
        }
        let keepers = self.site.keepers.clone();
        let found = tokio::task::spawn_blocking(move || strangers(&untried, first, keepers.as_deref()))
            .await
            .unwrap_or_default();
        if let Some(stranger) = found.first().filter(|_| first) {
            return Err(Denied::Fault(FaultSeen {
                kind: FaultKind::Permanent,
                text: checks::taken(stranger),
            }));
        }
        self.site.lock().there_before = found;
        Ok(())
    }

    /// Whether whoever answers at the service's port can be the service.
    pub(super) fn check_answerer(&self) -> Result<(), Miss> {
        let before = self.site.lock().there_before.clone();
        if before.is_empty() {
            return Ok(());
        }
        let now: BTreeSet<u64> =
            checks::of_ports(&self.site.addresses).iter().map(|found| found.socket).collect();
        match before.iter().find(|stranger| now.contains(&stranger.socket)) {
            Some(stranger) => Err(Miss::Unasked(checks::taken(stranger))),
            None => Ok(()),
        }
    }
}

/// The ports that the running processes were started for; none where nothing runs, or where that cannot be seen.
fn ports_of(seen: &Observation) -> Option<BTreeSet<u16>> {
    let all =
        if seen.instances.is_empty() { std::slice::from_ref(&seen.process) } else { &seen.instances[..] };
    let of_process = |process: &Process| match process {
        Process::Running { pid, .. } => variable(*pid, "PORT")?.parse().ok(),
        Process::Stopped | Process::Exited { .. } => None,
    };
    all.iter().map(of_process).collect()
}

/// A variable that a process was started with.
fn variable(pid: u32, name: &str) -> Option<String> {
    let all = fs::read(format!("/proc/{pid}/environ")).ok()?;
    let all = all.split(|byte| *byte == 0).filter_map(|one| std::str::from_utf8(one).ok());
    all.filter_map(|one| one.split_once('='))
        .find(|(found, _)| *found == name)
        .map(|(_, value)| value.to_owned())
}

/// Who listens at these addresses, and cannot belong to the service.
fn strangers(addresses: &[SocketAddr], first: bool, keepers: Option<&Path>) -> Vec<Listener> {
    let found = checks::of_ports(addresses).into_iter().map(checks::owned);
    let is_strange = |found: &Listener| match &found.owner {
        _ if found.is_handed_on(keepers) => false,
        _ if first => true,
        // What runs may listen at more ports than its own.
        Some(owner) => variable(owner.pid, "DEPLOYINATOR_RELEASE").is_none(),
        None => false,
    };
    found.filter(is_strange).collect()
}

#[cfg(test)]
mod tests;
