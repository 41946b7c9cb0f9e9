//! An inventory that reads the host list from the output of a user's program.
//!
//! Guarantees: a host counts as terminated only if a successful run prints valid output that lists
//! the host with `"state": "terminated"`.
//!
//! The program runs on demand, once per poll interval. It runs in the background, so frequent
//! callers do not wait.

mod lines;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use model::{HostId, advice::RemoveHost};
use ports::{Fault, Inventory, ListedHost, ListedState};
use tokio::{sync::watch, time::Instant};
use tracing::{info, warn};

use crate::call::{Failure, Program};

/// Maximum number of hosts named in a notice.
const NAMED_LIMIT: usize = 10;

/// The settings of a [`ProgramInventory`].
#[derive(Debug, Clone)]
pub struct InventoryOptions {
    pub program: Program,
    /// The time between two runs.
    pub poll: Duration,
    /// The port for addresses without one.
    pub port: u16,
    /// The local host's id.
    pub host: HostId,
    /// The address at which this host must be listed.
    pub advertise: SocketAddr,
    /// Whether agents are restricted to loopback addresses.
    pub loopback_only: bool,
}

/// Implements `inventory.kind = "program"`.
#[derive(Debug, Clone)]
pub struct ProgramInventory {
    options: Arc<InventoryOptions>,
    state: watch::Sender<State>,
}

#[derive(Debug, Default)]
struct State {
    is_running: bool,
    last: Option<Run>,
    /// This host's zone, from the last run that listed it.
    own_zone: Option<String>,
    /// The fleet's hosts that are missing from the list, with the time when each was first missed.
    /// Used only on the leader.
    unlisted: BTreeMap<HostId, Instant>,
}

#[derive(Debug)]
struct Run {
    started: Instant,
    ended: Instant,
    result: Result<Vec<ListedHost>, Failure>,
    notice: Option<String>,
}

impl ProgramInventory {
    /// Creates the inventory. The program first runs when the list is needed.
    #[must_use]
    pub fn new(options: InventoryOptions) -> Self {
        Self { options: Arc::new(options), state: watch::Sender::default() }
    }

    /// Runs the program in the background, unless it is already running.
    fn start(&self) {
        if self.state.send_if_modified(|state| !std::mem::replace(&mut state.is_running, true)) {
            tokio::spawn(self.clone().run());
        }
    }

    async fn run(self) {
        let options = &*self.options;
        let started = Instant::now();
        let result = options.program.call(|_| ()).await.and_then(|output| {
            lines::parse(&output, options).map_err(|problem| options.program.invalid(&problem))
        });
        self.state.send_modify(|state| {
            if let Some(own_entry) =
                result.iter().flatten().find(|listed| listed.host == options.host)
            {
                state.own_zone.clone_from(&own_entry.zone);
            }
            // Ignore hosts that were first missed after this run began: they may have joined too
            // late to be listed.
            let unlisted = state.unlisted.iter().filter(|(_, since)| **since <= started);
            let notice =
                notice(&result, unlisted.map(|(host, _)| host).chain([&options.host]).collect());
            match (&notice, state.last.as_ref().and_then(|last| last.notice.as_ref())) {
                (Some(new), old) if Some(new) != old => warn!("this host {new}"),
                (None, Some(_)) => info!("the inventory is complete again"),
                _ => (),
            }
            state.last = Some(Run { started, ended: Instant::now(), result, notice });
            state.is_running = false;
        });
    }

    /// Returns the result of the latest run, starting new runs until one satisfies `is_recent`.
    async fn list_if(&self, is_recent: impl Fn(&Run) -> bool) -> Result<Vec<ListedHost>, Fault> {
        let mut changes = self.state.subscribe();
        loop {
            let recent = |state: &State| {
                Some(state.last.as_ref().filter(|run| is_recent(run))?.result.clone())
            };
            let result = recent(&changes.borrow_and_update());
            if let Some(result) = result {
                return result
                    .map_err(|it| Fault::new(it.kind, "run the inventory program", it.text));
            }
            self.start();
            changes.changed().await.expect("`self` holds the sender");
        }
    }
}

#[ports::async_trait]
impl Inventory for ProgramInventory {
    async fn list(&self) -> Result<Vec<ListedHost>, Fault> {
        let InventoryOptions { poll, program, .. } = &*self.options;
        let is_due =
            self.state.borrow().last.as_ref().is_some_and(|run| *poll <= run.ended.elapsed());
        if is_due {
            self.start();
        }
        // The cached result exceeds this age only if `list` is rarely called. In that case, wait
        // for a new run instead of returning stale data.
        self.list_if(|run| run.ended.elapsed() < *poll * 2 + program.timeout).await
    }

    async fn own_zone(&self) -> Option<String> {
        // Repeat a failed run, because a follower may have no other reason to. Until it succeeds,
        // use the last known zone.
        let poll = self.options.poll;
        let _ = self.list_if(|run| run.result.is_ok() || run.ended.elapsed() < poll).await;
        self.state.borrow().own_zone.clone()
    }

    fn set_leading(&self, is_leading: bool) {
        if !is_leading {
            self.state.send_modify(|state| state.unlisted.clear());
        }
    }

    /// An unlisted host is not necessarily terminated, so it is only recorded for [`Self::notice`].
    async fn terminated(&self, hosts: &BTreeSet<HostId>) -> Result<BTreeSet<HostId>, Fault> {
        self.state.send_modify(|State { unlisted, .. }| {
            let since = |host| unlisted.get(host).copied().unwrap_or_else(Instant::now);
            *unlisted = hosts.iter().map(|host| (host.clone(), since(host))).collect();
        });
        Ok(BTreeSet::new())
    }

    async fn confirm_terminated(&self, hosts: BTreeSet<HostId>) -> Result<BTreeSet<HostId>, Fault> {
        let requested_at = Instant::now();
        let listed = self.list_if(|run| requested_at <= run.started).await?;
        let terminated =
            listed.into_iter().filter(|listed| listed.state == ListedState::Terminated);
        Ok(terminated.map(|listed| listed.host).filter(|host| hosts.contains(host)).collect())
    }

    fn notice(&self) -> Option<String> {
        self.state.borrow().last.as_ref()?.notice.clone()
    }
}

/// Describes a failed run, or the `expected` hosts that are missing from the output.
fn notice(
    result: &Result<Vec<ListedHost>, Failure>,
    mut expected: BTreeSet<&HostId>,
) -> Option<String> {
    let listed = match result {
        Ok(listed) => listed,
        Err(failure) => {
            return Some(format!(
                "cannot list the inventory, and keeps all hosts: {}",
                failure.text
            ));
        }
    };
    for listed in listed {
        expected.remove(&listed.host);
    }
    let names: Vec<&str> = expected.iter().take(NAMED_LIMIT).map(|host| host.as_str()).collect();
    let more = match expected.len() - names.len() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    (!names.is_empty()).then(|| {
        format!(
            "does not find {}{more} in the inventory; an unlisted host keeps its place and its locks. Make inventory.command list it, or if it {}",
            names.join(", "),
 RemoveHost::ANY.when_gone()
        )
    })
}

#[cfg(test)]
mod examples;
#[cfg(test)]
mod tests;
