//! P23 secrets first: no program starts without its version of the secrets, and a change ends with
//! the version that the host has recorded.

use std::collections::BTreeMap;

use model::{Fence, Release, ReleaseId};

use super::Verdict;
use crate::{HostIndex, ServiceIndex, world::World};

#[derive(Default)]
pub(crate) struct Secrets {
    /// The secrets version with which each release was last started under a grant.
    started: BTreeMap<(HostIndex, ServiceIndex, Fence, ReleaseId), Option<Fence>>,
}

pub(crate) fn check_present(
    world: &World,
    host: HostIndex,
    service: ServiceIndex,
    release: &Release,
) -> Verdict {
    match release.secrets {
        Some(version) if !world.hosts[host].disks[service].secrets.contains(&version) => {
            Err(("P23", format!("h{host} starts {} without its secrets {version}", release.id)))
        }
        _ => Ok(()),
    }
}

impl Secrets {
    pub(crate) fn check_start(
        &mut self,
        world: &World,
        (host, service): (HostIndex, ServiceIndex),
        release: &Release,
        fence: Fence,
    ) -> Verdict {
        self.started.insert((host, service, fence, release.id.clone()), release.secrets);
        check_present(world, host, service, release)
    }

    pub(crate) fn check_change_end(
        &self,
        world: &World,
        host: HostIndex,
        service: ServiceIndex,
    ) -> Verdict {
        let Some(serving) = &world.hosts[host].disks[service].ledger.serving else { return Ok(()) };
        let processes = world
            .instances(world.front(host, service))
            .filter_map(|instance| world.keeper(instance).process());
        for process in processes.filter(|it| it.release == serving.id) {
            let used = self.started.get(&(host, service, process.fence, process.release.clone()));
            if let Some(used) = used.filter(|used| **used != serving.secrets) {
                return Err((
                    "P23",
                    format!(
                        "h{host} runs with the secrets {used:?}, and has recorded {:?}",
                        serving.secrets
                    ),
                ));
            }
        }
        Ok(())
    }
}
