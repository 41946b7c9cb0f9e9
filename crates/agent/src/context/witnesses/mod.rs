//! The state that `system::witness` keeps between reachability checks.

pub(crate) mod challenges;
pub(crate) mod pacing;

use std::sync::atomic::AtomicUsize;

use self::{challenges::Challenges, pacing::Pacing};

/// State for reachability checks, in which a *witness* confirms that it can still connect to a host
/// after a system update. This agent can be either the checked host or the witness.
#[derive(Default)]
pub(crate) struct Witnesses {
    /// Challenges that agents answer.
    pub(crate) for_agents: Challenges,
    /// Challenges that a CLI client answers.
    pub(crate) for_clients: Challenges,
    pub(crate) failed_attempts: AtomicUsize,
    pub(crate) pacing: Pacing,
}
