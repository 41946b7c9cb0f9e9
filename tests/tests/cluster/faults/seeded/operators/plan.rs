//! Draws the commands and the fault of a round.

use std::time::Duration;

use tests::Rng;

use super::application::{HOSTS, SERVICES};

#[derive(Debug)]
pub(super) struct Round {
    pub(super) deployment: Deployment,
    pub(super) colleague: Colleague,
    /// The canary's agent stalls, and recovers before the first command.
    pub(super) follows_stall: bool,
    pub(super) fault: Option<Fault>,
}

/// The first operator's command.
#[derive(Debug, Clone, Copy)]
pub(super) enum Deployment {
    Push,
    BrokenPush,
    Rollback,
    Secret,
    Restart,
}

/// The second operator's commands.
#[derive(Debug)]
pub(super) enum Colleague {
    /// Drains and admits each host in turn.
    Patches {
        hosts: Vec<usize>,
        after: Duration,
        under_freeze: bool,
    },
    Pushes {
        after: Duration,
    },
    /// Takes the push back once it has started this many processes.
    RollsBack {
        service: &'static str,
        after_starts: usize,
    },
    /// Sets two keys of the policy at once.
    SetsPolicy,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Fault {
    pub(super) kind: FaultKind,
    /// `None` is the leader.
    pub(super) host: Option<usize>,
    pub(super) after: Duration,
    pub(super) length: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FaultKind {
    Stall,
    Crash,
    BlockIncoming,
    BlockOutgoing,
}

impl Round {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        use Deployment::{BrokenPush, Push, Restart, Rollback, Secret};

        let colleague = Colleague::draw(rng);
        let deployment = match colleague {
            Colleague::RollsBack { .. } => Push,
            _ => rng.pick(&[Push, BrokenPush, Rollback, Secret, Restart]),
        };
        let follows_stall = matches!(deployment, BrokenPush) && rng.once_in(2);
        let fault = if rng.once_in(3) { None } else { Some(Fault::draw(rng)) };
        Self { deployment, colleague, follows_stall, fault }
    }
}

impl Colleague {
    fn draw(rng: &mut Rng) -> Self {
        let after = rng.millis(0..=2000);
        match rng.index(8) {
            0..=3 => {
                let mut hosts = Vec::from_iter(0..HOSTS);
                hosts.rotate_left(rng.index(HOSTS));
                hosts.truncate(rng.pick(&[1, 2, 2, 3]));
                Self::Patches { hosts, after, under_freeze: !rng.once_in(3) }
            }
            4 => Self::Pushes { after },
            5 | 6 => Self::RollsBack {
                service: rng.pick(&SERVICES),
                after_starts: rng.index(SERVICES.len() * HOSTS),
            },
            _ => Self::SetsPolicy,
        }
    }

    /// Whether a freeze holds the first operator's rollout until the colleague has finished.
    pub(super) fn freezes(&self) -> bool {
        matches!(
            self,
            Self::Patches { under_freeze: true, .. } | Self::RollsBack { after_starts: 0, .. }
        )
    }
}

impl Fault {
    fn draw(rng: &mut Rng) -> Self {
        use FaultKind::{BlockIncoming, BlockOutgoing, Crash, Stall};

        Self {
            kind: rng.pick(&[Stall, Crash, BlockIncoming, BlockOutgoing]),
            host: if rng.once_in(2) { None } else { Some(rng.index(HOSTS)) },
            after: if rng.once_in(2) { Duration::ZERO } else { rng.millis(0..=4000) },
            length: rng.millis(1000..=7000),
        }
    }
}
