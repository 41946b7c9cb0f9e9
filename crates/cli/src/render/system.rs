//! Output that is specific to system releases.

use api::{
    Condition,
    v1::{HostPhase, HostStatus, ServiceStatus},
};
use serde_json::json;

use super::{Printer, paint::Paint};

/// Label for the system that a host had before its first release.
pub(super) const ORIGINAL: &str = "(original)";

pub(super) const STEPS: [HostPhase; 4] =
    [HostPhase::Draining, HostPhase::Starting, HostPhase::Probing, HostPhase::Soaking];

impl Printer {
    /// Prints the path alone and in full, because scripts pass it to `system push`.
    pub(crate) fn index(&mut self, path: &str) {
        self.write(&if self.json {
            json!({ "item": "index", "path": path }).to_string()
        } else {
            path.to_owned()
        });
    }
}

/// The display name of a phase. System changes have their own names.
pub(super) fn phase(phase: i32, is_system: bool) -> String {
    let system_label =
        HostPhase::try_from(phase).ok().and_then(HostPhase::system_label).filter(|_| is_system);
    system_label.map_or_else(|| super::host_phase(phase), str::to_owned)
}

/// The phase of a host's change, with a prefix if a system change holds the service's slot.
pub(super) fn step(host: &HostStatus) -> String {
    match &host.change {
        Some(change) if change.for_system => {
            format!("system change: {}", phase(change.phase, true))
        }
        Some(change) => phase(change.phase, host.system.is_some()),
        None => String::new(),
    }
}

/// The state of a host's system in one word; `None` for a service.
pub(super) fn state(host: &HostStatus, paint: Paint) -> Option<String> {
    let system = host.system.as_ref()?;
    Some(match host.phase() {
        Some(HostPhase::Stuck) => paint.bad("stuck"),
        Some(_) => paint.busy("busy"),
        None if system.damaged => paint.bad("damaged"),
        None if host.silent_ms.is_some() => paint.bad("unknown"),
        None if system.drifted => paint.busy("drifted"),
        None => paint.good("ok"),
    })
}

/// The headline's warning, for a service or the system.
pub(super) fn capacity_warning(service: &ServiceStatus) -> Option<String> {
    let capacity = Some(service.capacity()).filter(|it| it.condition != Condition::Ok)?;
    Some(match service.is_system() {
        true => format!("DEGRADED, {} of {} hosts ok", capacity.serving, capacity.expected),
        false => capacity.to_string(),
    })
}
