//! Makes `--from COMMIT` leave every build of that commit.

use api::v1::{RevertAction, RevertPlan, Rollout};

use super::Snapshot;
use crate::{commands::shared::lookup, failure::Failure, render};

/// The release to go to instead, if the plan's target is another build of the commit.
pub(super) fn earlier_commit(
    snapshot: &Snapshot,
    plan: &RevertPlan,
    commit: &str,
) -> Result<Option<String>, Failure> {
    let (name, history) = &snapshot.services[0];
    let is_labelled = |rollout: &&Rollout| {
        rollout.provenance.as_ref().is_some_and(|it| lookup::is_same_revision(&it.git_rev, commit))
    };
    let labelled = history.rollouts.iter().filter(is_labelled);
    let builds: Vec<_> = labelled.flat_map(|it| &it.target).map(|it| &it.id).collect();
    let is_change = plan.action() != RevertAction::Nothing;
    // Any other label may stand for many versions.
    let is_build = |id| is_change && lookup::is_hash(commit) && builds.contains(&id);
    let Some(target) = plan.to.as_ref().map(|it| &it.id).filter(|id| is_build(*id)) else {
        return Ok(None);
    };

    let service = snapshot.status.service(name.as_str()).cloned().unwrap_or_default();
    let completed = history.rollouts.iter().filter(|it| it.exit_code() == Some(0));
    let releases: Vec<_> = completed.flat_map(|it| &it.target).map(|it| &it.id).collect();
    // The target has not completed if it is a new build on its way.
    let position = releases.iter().position(|id| *id == target).unwrap_or(0);
    let earlier = releases[position..].iter().copied().find(|id| {
        !builds.contains(id)
            && !service.rolled_back.contains(id)
            && service.quarantine.iter().all(|it| it.release != **id)
    });
    let Some(earlier) = earlier else {
        let text = format!("roll back {name}: it has no earlier release of another commit");
        let next = format!("push a fix, or go to the other build of {commit}: add --to {target}");
        return Err(Failure::rejected(text, &next));
    };
    render::warn(&format!("skipping {target}, which is another build of {commit}"));
    Ok(Some(earlier.clone()))
}
