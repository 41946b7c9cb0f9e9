//! Chooses the target release of a rollback.
//!
//! By default, the leader picks the most recently completed release before the current one. After a rollback, that is
//! the release that was just rolled back. A second rollback therefore skips it, and names an older target explicitly.

use api::{
    Exit,
    v1::{HistoryResponse, Release, Rollout, RolloutKind, ServiceStatus},
};
use model::ServiceName;

use crate::{commands::shared::lookup, failure::Failure, render::short};

/// Whether a rollout is a rollback, either automatic or requested by an operator.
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

/// The source and target releases of a rollback.
#[derive(Debug, PartialEq)]
pub(super) struct Way {
    pub(super) from: Option<String>,
    /// `None` if the history has no candidate. The leader then chooses the target.
    pub(super) to: Option<Release>,
    /// Whether the leader would choose the same target, so that a plain `Rollback` request is enough.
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
            Some(lookup::only(&lookup::known_releases(now, history, typed, &what, &look)?, typed, &what)?)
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
    // During a rollout, a plain request would abort that rollout instead.
    let plain = active.is_none() && to.map(|to| &to.id) == by_itself.map(|release| &release.id);
    Ok(Way { from, to: to.cloned(), plain })
}

/// The completed releases of a service.
#[derive(Debug, Default)]
struct Past<'a> {
    present: Option<&'a Release>,
    /// Earlier releases, the newest last, except those that were rolled back.
    before: Vec<&'a Release>,
    /// All releases except the current one, ordered by their last completion. The leader uses this order.
    completed: Vec<&'a Release>,
}

impl<'a> Past<'a> {
    /// `rollouts` must be sorted newest first.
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
                // The target predates the retained history, so all known releases were rolled back.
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
