//! Supplies the planner with readings of time windows and alarms. The planner makes all decisions.

pub(super) mod alarms;

use std::time::Duration;

use config::Settings;
use host::clock;
use model::{
    Policy,
    planner::{WindowReading, wanted_windows},
    policy::Window,
};

use crate::{
    cluster::{leadership::Leadership, link::Link},
    tasks::Periodic,
};

/// Refuses a policy with a window that cannot open, or with an alarm that this host's configuration
/// does not allow.
pub(crate) fn check_policy(policy: &Policy, settings: &Settings) -> Result<(), String> {
    let gates = policy.gates.iter().filter_map(|gate| match read_window(gate.window.as_ref()?) {
        WindowReading::Unreadable { reason } => Some(format!("gate {}: {reason}", gate.name)),
        WindowReading::Open { .. } | WindowReading::Closed { .. } => None,
    });
    let alarms = policy.alarms.iter().filter_map(|alarm| {
        let refusal = settings.alarms.allowed(&alarm.source).err()?;
        Some(format!("alarm {}, on {}: {refusal}", alarm.name, settings.agent.host))
    });
    let problems: Vec<String> = gates.chain(alarms).collect();
    if problems.is_empty() { Ok(()) } else { Err(problems.join("; ")) }
}

/// The state of a window now, by this host's clock.
pub(crate) fn read_window(window: &Window) -> WindowReading {
    schedule::read(window, clock::wall())
}

/// Periodically wakes the planner, which reads the time windows before each plan. This keeps
/// `status` current while a rollout waits for something else, and picks up changes to the system
/// clock.
pub(super) struct WindowRefresh {
    pub(super) link: Link,
    pub(super) leadership: Leadership,
}

impl Periodic for WindowRefresh {
    const NAME: &'static str = "time windows";
    const INTERVAL: Duration = Duration::from_secs(10);

    async fn run_once(&mut self) -> Result<(), String> {
        if !wanted_windows(&self.link.node().state().borrow()).is_empty() {
            self.leadership.replan.notify_one();
        }
        Ok(())
    }
}
