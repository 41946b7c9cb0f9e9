//! The stores: what is staged on each host.

use std::collections::BTreeSet;

use model::{
    Release, ReleaseId,
    host::{FaultKind, ObservedFault, PrestartResult},
};

use super::World;
use crate::{Chance, HostNo, ServiceNo};

/// So long the same stands in the way of starts on a host, in milliseconds.
const SPELL: u64 = 20_000;

impl World {
    pub(super) fn stage(
        &mut self,
        host: HostNo,
        service: ServiceNo,
        release: &Release,
    ) -> Result<(), ObservedFault> {
        let here = &mut self.hosts[host];
        if here.store_empty > 0 || here.full > 0 {
            let text = format!("stage {}: not found", release.id);
            return Err(ObservedFault { kind: FaultKind::Transient, text });
        }
        here.disks[service].spoilt.remove(&release.id);
        here.disks[service].staged.insert(release.id.clone());
        here.had[service].insert(release.id.clone());
        Ok(())
    }

    /// Whether it is what was staged. What is not is no longer listed.
    pub(super) fn is_staged(
        &mut self,
        host: HostNo,
        service: ServiceNo,
        release: &ReleaseId,
    ) -> Result<(), ObservedFault> {
        let disk = &mut self.hosts[host].disks[service];
        if disk.spoilt.remove(release) {
            disk.staged.remove(release);
            let text = format!("verify {release}: its content is another one");
            return Err(ObservedFault { kind: FaultKind::Permanent, text });
        }
        if disk.staged.contains(release) {
            return Ok(());
        }
        Err(ObservedFault { kind: FaultKind::Permanent, text: format!("verify {release}: it is not staged") })
    }

    /// What stands in the way of a start: now and then something does, for all releases or for one, until the faults have ended.
    pub(super) fn outlook(&self, host: HostNo, releases: &[Release]) -> PrestartResult {
        let spell = ((self.at / SPELL) << 16) + host as u64;
        let mut drawn = Chance::new(self.scenario.seed ^ spell, 5);
        if self.settling || !drawn.one_in(8) {
            return PrestartResult::default();
        }
        if drawn.one_in(2) {
            return PrestartResult {
                host: Some("an environment file is gone".to_owned()),
                ..PrestartResult::default()
            };
        }
        let one = releases.get(drawn.index(releases.len().max(1)));
        let releases = one.map(|release| (release.id.clone(), "no such interpreter".to_owned()));
        PrestartResult { host: None, beside: None, releases: releases.into_iter().collect() }
    }

    pub(super) fn collect(
        &mut self,
        host: HostNo,
        service: ServiceNo,
        keep: &BTreeSet<ReleaseId>,
    ) -> Vec<ReleaseId> {
        let staged = &mut self.hosts[host].disks[service].staged;
        let gone: Vec<ReleaseId> = staged.difference(keep).cloned().collect();
        staged.retain(|release| keep.contains(release));
        gone
    }
}
