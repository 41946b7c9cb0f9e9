//! P9 staged first: when a rollout leaves staging, every participating host has really staged the
//! release.

use model::fleet::{PartState, RolloutPhase};

use super::{AppliedEntry, Verdict};
use crate::world::World;

pub(crate) fn on_entry(world: &World, applied: &AppliedEntry<'_>) -> Verdict {
    for (name, service) in &applied.after.services {
        let Some(number) = world.service_number(name) else { continue };
        let Some(rollout) = service.active() else { continue };
        let previous =
            applied.before.services.get(name).and_then(|before| before.rollouts().get(&rollout.id));
        let left_staging = previous.is_some_and(|previous| previous.phase == RolloutPhase::Staging)
            && matches!(rollout.phase, RolloutPhase::Migrating | RolloutPhase::Rolling);
        let Some(target) = rollout.target.as_ref().filter(|_| left_staging) else { continue };
        for (host, _) in rollout.parts.iter().filter(|(_, part)| part.state == PartState::Pending) {
            let Some(host) =
                world.host_number(host).filter(|host| world.is_recorded_machine(*host))
            else {
                continue;
            };
            if !world.hosts[host].ever_staged[number].contains(&target.id) {
                return Err((
                    "P9",
                    format!("{} leaves staging, and h{host} never had {}", rollout.id, target.id),
                ));
            }
        }
    }
    Ok(())
}
