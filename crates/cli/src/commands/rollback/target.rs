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
pub(super) fn is_rollback(rollout: &Rollout) -> bool {
    let is_marked = |target: &Release| {
        rollout
            .by
            .as_ref()
            .is_some_and(|by| model::fleet::Rollout::is_rollback_reason(&by.reason, &target.id))
    };
    rollout.is_undo()
        || rollout.kind() == RolloutKind::Rollback
        || rollout.target.as_ref().is_some_and(is_marked)
}

/// The source and target releases of a rollback.
#[derive(Debug, PartialEq)]
pub(super) struct Target {
    pub(super) from: Option<String>,
    /// `None` if the history has no candidate. The leader then chooses the target.
    pub(super) to: Option<Release>,
    /// Whether the leader would choose the same target, so that a plain `Rollback` request is enough.
    pub(super) is_default: bool,
}

pub(super) fn choose_target(
    service: &ServiceName,
    now: Option<&ServiceStatus>,
    history: &HistoryResponse,
    to: Option<&str>,
) -> Result<Target, Failure> {
    let action = format!("roll back {service}");
    let hint = format!("list past releases: `deployinator history {service}`");
    let is_not_quarantined = |release: &&&Release| {
        now.is_none_or(|now| now.quarantine.iter().all(|entry| entry.release != release.id))
    };
    let CompletedReleases { present, before, completed } = CompletedReleases::of(&history.rollouts);
    let active = now.and_then(|now| now.active.as_ref());
    let from = active.map_or(present, |active| active.target.as_ref()).map(|from| from.id.clone());
    let default_target = completed.iter().rev().find(is_not_quarantined);
    let to = match to {
        Some(typed) => {
            Some(lookup::only(&lookup::known_releases(now, history, typed, &action, &hint)?, typed, &action)?)
        }
        None => before.iter().rev().find(is_not_quarantined).copied(),
    };
    if to.is_none() && default_target.is_some() {
        let left: Vec<String> = completed.iter().rev().map(|release| short(&release.id)).collect();
        let present = from.as_ref().map_or_else(|| "the current release".to_owned(), |from| short(from));
        let text = format!(
            "{action}: every release that completed before {present} was already rolled back: {}",
            left.join(", ")
        );
        let next = format!("name a target: `deployinator rollback {service} --to RELEASE`");
        return Err(Failure::new(Exit::Rejected, text, Some(&next)));
    }
    // During a rollout, a plain request would abort that rollout instead.
    let is_default = active.is_none() && to.map(|to| &to.id) == default_target.map(|release| &release.id);
    Ok(Target { from, to: to.cloned(), is_default })
}

/// The completed releases of a service.
#[derive(Debug, Default)]
struct CompletedReleases<'a> {
    present: Option<&'a Release>,
    /// Earlier releases, the newest last, except those that were rolled back.
    before: Vec<&'a Release>,
    /// All releases except the current one, ordered by their last completion. The leader uses this order.
    completed: Vec<&'a Release>,
}

impl<'a> CompletedReleases<'a> {
    /// `rollouts` must be sorted newest first.
    fn of(rollouts: &'a [Rollout]) -> Self {
        let (mut before, mut completed): (Vec<&Release>, Vec<&Release>) = Default::default();
        let done = |rollout: &&Rollout| rollout.exit_code() == Some(0) && !rollout.is_undo();
        for rollout in rollouts.iter().rev().filter(done) {
            let Some(target) = &rollout.target else { continue };
            let goes_back = is_rollback(rollout);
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
