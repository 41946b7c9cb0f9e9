//! Has the host's Auto Scaling group wait with the end of its instance until nothing of the host gets requests any more.

use std::time::Duration;

use model::notice::Taker;
use ports::{Fault, Lifecycle, fault::Chain, lifecycle::TerminationHook};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tracing::{info, warn};

/// Pause before a call that did not have its effect is made again.
const AGAIN: Duration = Duration::from_secs(5);
/// The group is not told to wait for longer than this. A drain takes an hour at most, and a host that cannot be drained is not kept for ever.
const LONGEST: Duration = Duration::from_secs(90 * 60);

/// How the host stands with its Auto Scaling group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stand {
    /// The group does not take it away.
    Stays,
    /// It does, and the host is leaving service.
    Leaves,
    /// The host is out of service.
    Out,
}

impl Stand {
    /// While this one takes the host away.
    pub(super) fn of(taker: Taker, is_out: bool) -> Self {
        match (taker, is_out) {
            (Taker::Group, true) => Self::Out,
            (Taker::Group, false) => Self::Leaves,
            // EC2 waits for nobody.
            (Taker::Spot, _) => Self::Stays,
        }
    }
}

/// Answers the group's hook whenever the group takes the host away.
pub(super) async fn answer(cloud: &dyn Lifecycle, stand: watch::Receiver<Stand>) {
    let mut now = stand.clone();
    while now.wait_for(|now| *now != Stand::Stays).await.is_ok() {
        tokio::select! {
            () = see_through(cloud, stand.clone()) => {
                // It is over, unless the group thinks better of it.
                let _ = now.wait_for(|now| *now == Stand::Stays).await;
            }
            _ = stays(stand.clone()) => (),
        }
    }
}

async fn stays(mut stand: watch::Receiver<Stand>) {
    let _ = stand.wait_for(|now| *now == Stand::Stays).await;
}

async fn see_through(cloud: &dyn Lifecycle, stand: watch::Receiver<Stand>) {
    let mut said = Said::default();
    loop {
        match cloud.hook().await {
            Ok(Some(hook)) => return keep(&*hook, stand, said).await,
            Ok(None) => {
                warn!(
                    "no termination hook keeps this host until it has drained: it does what the time allows"
                );
                return;
            }
            Err(fault) => said.once(&fault),
        }
        sleep(AGAIN).await;
    }
}

/// Keeps the instance until the host is out, and lets it go then.
async fn keep(hook: &dyn TerminationHook, mut stand: watch::Receiver<Stand>, mut said: Said) {
    let began = Instant::now();
    loop {
        let is_out = *stand.borrow_and_update() == Stand::Out;
        let told = match (is_out, began.elapsed() < LONGEST) {
            (true, _) => hook.complete().await,
            (false, true) => hook.heartbeat().await,
            (false, false) => Ok(true),
        };
        let pause = match told {
            Ok(true) if is_out => {
                info!(hook = hook.name(), "this host has drained: its Auto Scaling group may terminate it");
                return;
            }
            Ok(true) => hook.heartbeat_interval(),
            // The group drains what it has registered itself before it waits for the hook: it is told again when it does.
            Ok(false) => AGAIN.min(hook.heartbeat_interval()),
            Err(fault) => {
                said.once(&fault);
                AGAIN.min(hook.heartbeat_interval())
            }
        };
        tokio::select! {
            () = sleep(pause) => (),
            changed = stand.changed() => if changed.is_err() { return },
        }
    }
}

/// What was said last of what goes wrong, so that it is not said with every try.
#[derive(Default)]
struct Said(String);

impl Said {
    fn once(&mut self, fault: &Fault) {
        let words = Chain(fault).to_string();
        if self.0 != words {
            warn!(error = words, "this host may be terminated before it has drained");
            self.0 = words;
        }
    }
}
