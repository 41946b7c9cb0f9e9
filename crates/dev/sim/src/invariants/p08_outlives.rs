//! P8 the service outlives the agent: a serving process is never stopped outside a change. After a
//! reboot, the last soaked release serves again without a quorum, the balancer or the store.

use super::Verdict;
use crate::{
    HostIndex,
    world::{Instance, ProcessState, World},
};

/// A process is about to be stopped.
pub(crate) fn check_stop(world: &World, instance: Instance) -> Verdict {
    let ledger = world.ledger(instance);
    if ledger.change.is_none() && ledger.front() == instance.side {
        return Err(("P8", format!("{instance} stops its process, and no change is under way")));
    }
    Ok(())
}

/// A host was booted a while ago.
pub(crate) fn check_serving_after_boot(world: &World, host: HostIndex) -> Verdict {
    for service in 0..world.services.len() {
        let node = &world.hosts[host];
        let ledger = &node.disks[service].ledger;
        let Some(serving) = ledger.serving.as_ref().filter(|_| ledger.change.is_none()) else {
            continue;
        };
        let is_good = world.release_spec(service, &serving.id).defect_on(host).is_none();
        let disk = &node.disks[service];
        let is_staged = disk.staged.contains(&serving.id) && !disk.corrupted.contains(&serving.id);
        let mut keepers =
            world.instances(world.front(host, service)).map(|instance| world.keeper(instance));
        let runs = keepers.all(|keeper| match &keeper.state {
            ProcessState::Running(process) => process.release == serving.id,
            // The keeper starts it again in a moment.
            ProcessState::Exited { release, .. } => keeper.keep_running && *release == serving.id,
            ProcessState::Stopped => false,
        });
        if is_good && is_staged && !runs {
            return Err((
                "P8",
                format!("h{host} was booted a while ago, and {} does not run", serving.id),
            ));
        }
    }
    Ok(())
}
