//! The staged releases of each host.

use std::collections::BTreeSet;

use model::{
    Release, ReleaseId,
    host::{FaultKind, ObservedFault, PrestartResult},
};

use super::World;
use crate::{HostIndex, Rng, ServiceIndex};

/// How long a host's prestart checks keep the same result.
const PRESTART_PERIOD_MS: u64 = 20_000;

impl World {
    pub(super) fn stage(
        &mut self,
        host: HostIndex,
        service: ServiceIndex,
        release: &Release,
    ) -> Result<(), ObservedFault> {
        let node = &mut self.hosts[host];
        if node.store_empty > 0 || node.disk_full > 0 {
            let text = format!("stage {}: not found", release.id);
            return Err(ObservedFault { kind: FaultKind::Transient, text });
        }
        node.disks[service].corrupted.remove(&release.id);
        node.disks[service].staged.insert(release.id.clone());
        node.ever_staged[service].insert(release.id.clone());
        Ok(())
    }

    /// Verifies a staged release, and unstages it if it is corrupted.
    pub(super) fn verify_staged(
        &mut self,
        host: HostIndex,
        service: ServiceIndex,
        release: &ReleaseId,
    ) -> Result<(), ObservedFault> {
        let disk = &mut self.hosts[host].disks[service];
        if disk.corrupted.remove(release) {
            disk.staged.remove(release);
            let text = format!("verify {release}: its content is another one");
            return Err(ObservedFault { kind: FaultKind::Permanent, text });
        }
        if disk.staged.contains(release) {
            return Ok(());
        }
        Err(ObservedFault {
            kind: FaultKind::Permanent,
            text: format!("verify {release}: it is not staged"),
        })
    }

    /// The result of a prestart check. Until the faults end, it sometimes fails for one release or
    /// for all.
    pub(super) fn prestart_check(&self, host: HostIndex, releases: &[Release]) -> PrestartResult {
        let period = ((self.at / PRESTART_PERIOD_MS) << 16) + host as u64;
        let mut rng = Rng::new(self.scenario.seed ^ period, 5);
        if self.settling || !rng.one_in(8) {
            return PrestartResult::default();
        }
        if rng.one_in(2) {
            return PrestartResult {
                host: Some("an environment file is gone".to_owned()),
                ..PrestartResult::default()
            };
        }
        let failing = releases.get(rng.index(releases.len().max(1)));
        let releases =
            failing.map(|release| (release.id.clone(), "no such interpreter".to_owned()));
        PrestartResult { host: None, beside: None, releases: releases.into_iter().collect() }
    }

    pub(super) fn collect(
        &mut self,
        host: HostIndex,
        service: ServiceIndex,
        keep: &BTreeSet<ReleaseId>,
    ) -> Vec<ReleaseId> {
        let staged = &mut self.hosts[host].disks[service].staged;
        let removed: Vec<ReleaseId> = staged.difference(keep).cloned().collect();
        staged.retain(|release| keep.contains(release));
        removed
    }
}
