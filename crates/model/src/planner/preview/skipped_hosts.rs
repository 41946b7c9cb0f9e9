//! Lists the hosts that a previewed rollout would skip.

use super::recorder::Recorder;
use crate::{
    HostId,
    fleet::{HostService, Operator, PartState},
};

impl Recorder<'_, '_> {
    /// The service's hosts that are not part of the rollout when it ends, with the reasons.
    pub(super) fn skipped_hosts(&self) -> Vec<(HostId, String)> {
        let parts = self.sandbox.rollout(self.rollout).map(|rollout| &rollout.parts);
        let part = |host: &HostId| Some(parts?.get(host)?.state);
        let skipped = self.sandbox.fleet.hosts_declaring(self.sandbox.service).filter_map(
            |(host, host_service)| {
                let absent = match part(host) {
                    None => true,
                    Some(state) => state == PartState::Dropped,
                };
                absent.then(|| {
                    (host.clone(), skip_reason(host_service, self.sandbox.silent.contains(host)))
                })
            },
        );
        skipped.collect()
    }
}

fn skip_reason(host_service: &HostService, silent: bool) -> String {
    match (&host_service.excluded, &host_service.parked) {
        (Some(by), _) => format!("excluded{}", attribution_suffix(by)),
        (None, Some(by)) => format!("drained for maintenance{}", attribution_suffix(by)),
        (None, None) if host_service.stands_by => "it stands by".to_owned(),
        (None, None) if silent => "unreachable until the staging deadline".to_owned(),
        (None, None) => "it joined after the push".to_owned(),
    }
}

fn attribution_suffix(by: &Operator) -> String {
    let name = by.attribution();
    let name = if name.is_empty() { name } else { format!(" by {name}") };
    let reason = if by.reason.is_empty() { String::new() } else { format!(": {}", by.reason) };
    name + &reason
}
