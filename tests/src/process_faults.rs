//! Kills or stalls (SIGSTOP) agents and keepers at random moments.

use std::{fmt, time::Duration};

use anyhow::Result;
use demo::fleet::Agent;
use rustix::process::{Pid, Signal};
use tokio::time::{Instant, sleep_until};

use crate::{fixture::TestFleet, processes, rng::Rng};

/// The target of a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Victim {
    /// The agent of a host. After a kill the test restarts it, as an init system would.
    Agent(usize),
    /// The keeper of the service on a host. Its agent starts another one.
    Keeper(usize),
    /// The agent and the keeper of a host.
    Both(usize),
    /// The agents of all hosts at once.
    AllAgents,
}

/// A scheduled kill or stall.
#[derive(Debug, Clone, Copy)]
pub struct ProcessFault {
    /// The delay after the previous fault.
    pub after: Duration,
    /// The processes to signal.
    pub victim: Victim,
    /// SIGKILL if true, otherwise SIGSTOP.
    pub kill: bool,
    /// The time until the agent is restarted or resumed.
    pub pause: Duration,
}

impl fmt::Display for ProcessFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { after, victim, kill, pause } = self;
        let verb = if *kill { "kill" } else { "stall" };
        write!(f, "after {after:?} {verb} {victim:?} for {pause:?}")
    }
}

impl ProcessFault {
    /// One to four kills of agents and keepers in a fleet of `hosts`.
    #[must_use]
    pub fn kills(rng: &mut Rng, hosts: usize) -> Vec<Self> {
        let count = rng.number(1..=4);
        let mut kill = || {
            let host = rng.index(hosts);
            let victim = match rng.number(1..=10) {
                1..=5 => Victim::Agent(host),
                6..=7 => Victim::Keeper(host),
                8..=9 => Victim::Both(host),
                _ => Victim::AllAgents,
            };
            Self { after: rng.millis(0..=2500), victim, kill: true, pause: rng.millis(0..=1500) }
        };
        (0..count).map(|_| kill()).collect()
    }

    /// One to three stalls of agents in a fleet of `hosts`, some longer than every timeout.
    #[must_use]
    pub fn stalls(rng: &mut Rng, hosts: usize) -> Vec<Self> {
        let count = rng.number(1..=3);
        let mut stall = || {
            let victim = Victim::Agent(rng.index(hosts));
            Self { after: rng.millis(0..=2000), victim, kill: false, pause: rng.millis(50..=7000) }
        };
        (0..count).map(|_| stall()).collect()
    }

    /// Injects the fault, then restarts or resumes the affected agents.
    ///
    /// # Errors
    /// An agent cannot be started, or had ended by itself.
    pub async fn inject(&self, fixture: &mut TestFleet) -> Result<()> {
        sleep_until(Instant::now() + self.after).await;
        eprintln!("{self}");
        let hosts = match self.victim {
            Victim::Agent(host) | Victim::Both(host) => vec![host],
            Victim::Keeper(_) => Vec::new(),
            Victim::AllAgents => (0..fixture.fleet.agents.len()).collect(),
        };
        if let Victim::Keeper(host) | Victim::Both(host) = self.victim {
            kill_keeper(&fixture.fleet.agents[host]);
        }
        for &host in &hosts {
            if self.kill {
                fixture.fleet.kill(host)?;
            } else {
                fixture.fleet.signal(host, Signal::STOP)?;
            }
        }
        sleep_until(Instant::now() + self.pause).await;
        for host in hosts {
            if self.kill {
                fixture.fleet.start(host)?;
            } else {
                fixture.fleet.signal(host, Signal::CONT)?;
            }
        }
        Ok(())
    }
}

/// Kills the host's keeper, if it has one. After a recent kill, the agent may not have started a
/// new keeper yet.
fn kill_keeper(agent: &Agent) {
    let keeper: Option<Pid> = processes::keeper_of(agent).ok();
    if let Some(keeper) = keeper {
        // It may already have exited.
        let _ = processes::signal(keeper, Signal::KILL);
    }
}
