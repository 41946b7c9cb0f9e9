//! The release that a roll back goes to.
//!
//! The fleet goes back through what has completed by the time of its completion. After a first roll back that would be the release that was
//! just rolled away from; so a second one goes on to what was there before, and is asked for by name.

use api::{
    Exit,
    v1::{HistoryResponse, Release, Rollout, RolloutKind, ServiceStatus},
};
use model::ServiceName;

use crate::{commands::naming, failure::Failure, render::short};

/// Whether a rollout goes back: by itself, or as an operator asked.
pub(super) fn goes_back(rollout: &Rollout) -> bool {
    let is_marked = |target: &Release| {
        rollout
            .by
            .as_ref()
            .is_some_and(|by| model::fleet::Rollout::is_rollback_reason(&by.reason, &target.id))
    };
    rollout.is_rollback()
        || rollout.kind() == RolloutKind::Rollback
        || rollout.target.as_ref().is_some_and(is_marked)
}

/// Where a roll back goes.
#[derive(Debug, PartialEq)]
pub(super) struct Way {
    pub(super) from: Option<String>,
    /// None where no more is known here than that nothing was rolled away from: the fleet says what was before.
    pub(super) to: Option<Release>,
    /// It is where the fleet goes by itself.
    pub(super) plain: bool,
}

pub(super) fn way(
    service: &ServiceName,
    now: Option<&ServiceStatus>,
    history: &HistoryResponse,
    to: Option<&str>,
) -> Result<Way, Failure> {
    let what = format!("roll back {service}");
    let look = format!("list past releases: `deployinator history {service}`");
    let fit = |release: &&&Release| {
        now.is_none_or(|now| now.quarantine.iter().all(|kept| kept.release != release.id))
    };
    let Past { present, before, completed } = Past::of(&history.rollouts);
    let active = now.and_then(|now| now.active.as_ref());
    let from = active.map_or(present, |active| active.target.as_ref()).map(|from| from.id.clone());
    let by_itself = completed.iter().rev().find(fit);
    let to = match to {
        Some(typed) => {
            Some(naming::only(&naming::known_releases(now, history, typed, &what, &look)?, typed, &what)?)
        }
        None => before.iter().rev().find(fit).copied(),
    };
    if to.is_none() && by_itself.is_some() {
        let left: Vec<String> = completed.iter().rev().map(|release| short(&release.id)).collect();
        let present = from.as_ref().map_or_else(|| "the current release".to_owned(), |from| short(from));
        let text = format!(
            "{what}: every release that completed before {present} was already rolled back: {}",
            left.join(", ")
        );
        let next = format!("name a target: `deployinator rollback {service} --to RELEASE`");
        return Err(Failure::new(Exit::Rejected, text, Some(&next)));
    }
    // During a rollout the fleet would give that one up, and go to the release before it.
    let plain = active.is_none() && to.map(|to| &to.id) == by_itself.map(|release| &release.id);
    Ok(Way { from, to: to.cloned(), plain })
}

/// The completed releases of a service.
#[derive(Debug, Default)]
struct Past<'a> {
    present: Option<&'a Release>,
    /// Earlier releases, the newest last, except those that were rolled back.
    before: Vec<&'a Release>,
    /// All but the present one, by the time of their last completion, as the fleet goes back through them.
    completed: Vec<&'a Release>,
}

impl<'a> Past<'a> {
    /// Of rollouts, the newest first.
    fn of(rollouts: &'a [Rollout]) -> Self {
        let (mut before, mut completed): (Vec<&Release>, Vec<&Release>) = Default::default();
        let done = |rollout: &&Rollout| rollout.exit_code() == Some(0) && !rollout.is_rollback();
        for rollout in rollouts.iter().rev().filter(done) {
            let Some(target) = &rollout.target else { continue };
            let goes_back = goes_back(rollout);
            let is_known = completed.iter().any(|known| known.id == target.id);
            let at = before.iter().position(|known| known.id == target.id);
            match at {
                Some(at) if goes_back => before.truncate(at),
                // It is from a time that is not kept: all that is known came after it.
                None if goes_back && !is_known => before.clear(),
                Some(at) => drop(before.remove(at)),
                None => (),
            }
            completed.retain(|known| known.id != target.id);
            before.push(target);
            completed.push(target);
        }
        before.pop();
        Self { present: completed.pop(), before, completed }
    }
}

#[cfg(test)]
pub(super) mod tests;
