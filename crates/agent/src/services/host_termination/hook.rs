//! Uses the Auto Scaling termination hook to delay the instance's termination until the host has
//! drained.

use std::time::Duration;

use model::termination::Initiator;
use ports::{Fault, Lifecycle, fault::Chain, lifecycle::Hook};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tracing::{info, warn};

/// Delay before retrying a call that failed or had no effect.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Heartbeats stop after this time. A drain takes at most an hour, and a host that cannot drain
/// must not be kept forever.
const MAX_DELAY: Duration = Duration::from_secs(90 * 60);

/// The host's state with respect to its Auto Scaling group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HookState {
    /// The group is not terminating the host.
    Idle,
    /// The group is terminating the host, which is still draining, or has data that no other host
    /// has.
    Draining,
    /// The group is terminating the host, which has drained.
    Drained,
}

impl HookState {
    /// The state while `initiator` is terminating the host.
    pub(super) fn of(initiator: Initiator, is_drained: bool) -> Self {
        match (initiator, is_drained) {
            (Initiator::Group, true) => Self::Drained,
            (Initiator::Group, false) => Self::Draining,
            // A spot interruption cannot be delayed.
            (Initiator::Spot, _) => Self::Idle,
        }
    }
}

/// Handles the hook each time the group starts to terminate the host.
pub(super) async fn run(cloud: &dyn Lifecycle, state: watch::Receiver<HookState>) {
    let mut current = state.clone();
    while current.wait_for(|current| *current != HookState::Idle).await.is_ok() {
        tokio::select! {
            () = handle_termination(cloud, state.clone()) => {
                // Nothing is left to do, unless the group cancels the termination.
                let _ = current.wait_for(|current| *current == HookState::Idle).await;
            }
            _ = until_idle(state.clone()) => (),
        }
    }
}

async fn until_idle(mut state: watch::Receiver<HookState>) {
    let _ = state.wait_for(|current| *current == HookState::Idle).await;
}

async fn handle_termination(cloud: &dyn Lifecycle, state: watch::Receiver<HookState>) {
    let mut last_warning = LastWarning::default();
    loop {
        match cloud.termination_hook().await {
            Ok(Some(hook)) => return delay_termination(&*hook, state, last_warning).await,
            Ok(None) => {
                warn!(
                    "the Auto Scaling group has no termination hook, so this host may be terminated before it has drained"
                );
                return;
            }
            Err(fault) => last_warning.warn_if_new(&fault),
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Sends heartbeats until the host has drained, then completes the hook.
async fn delay_termination(
    hook: &dyn Hook,
    mut state: watch::Receiver<HookState>,
    mut last_warning: LastWarning,
) {
    let started = Instant::now();
    loop {
        let is_drained = *state.borrow_and_update() == HookState::Drained;
        let result = match (is_drained, started.elapsed() < MAX_DELAY) {
            (true, _) => hook.complete().await,
            (false, true) => hook.heartbeat().await,
            (false, false) => Ok(true),
        };
        let pause = match result {
            Ok(true) if is_drained => {
                info!(
                    hook = hook.name(),
                    "this host has drained: its Auto Scaling group may terminate it"
                );
                return;
            }
            Ok(true) => hook.heartbeat_interval(),
            // The hook is not active yet, so retry. Auto Scaling first drains the balancer targets
            // that it registered.
            Ok(false) => RETRY_DELAY.min(hook.heartbeat_interval()),
            Err(fault) => {
                last_warning.warn_if_new(&fault);
                RETRY_DELAY.min(hook.heartbeat_interval())
            }
        };
        tokio::select! {
            () = sleep(pause) => (),
            changed = state.changed() => if changed.is_err() { return },
        }
    }
}

/// The last error logged, so that retries do not repeat it.
#[derive(Default)]
struct LastWarning(String);

impl LastWarning {
    fn warn_if_new(&mut self, fault: &Fault) {
        let message = Chain(fault).to_string();
        if self.0 != message {
            warn!(error = message, "this host may be terminated before it has drained");
            self.0 = message;
        }
    }
}
