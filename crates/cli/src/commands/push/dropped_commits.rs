//! Notices a push that lacks commits which are deployed. A shallow checkout often cannot tell.

use std::path::Path;

use api::application::short_commit;
use model::{ServiceName, fleet::Provenance};

use super::{checkout, risks};
use crate::{
    commands::{
        Context,
        shared::{confirm, gates::in_progress, lookup::is_hash},
    },
    failure::Failure,
    render,
};

pub(super) struct DroppedCommits {
    pub(super) warning: String,
    /// The pushed commit is an ancestor of the deployed one, and so adds nothing.
    is_older: bool,
}

impl DroppedCommits {
    /// Compares `commit` with the services' deployed and pending commits, in the checkout that
    /// holds `source`.
    pub(super) async fn find(
        context: &Context,
        services: &[ServiceName],
        commit: &str,
        source: &Path,
    ) -> Result<Option<Self>, Failure> {
        let commit = commit.trim_end_matches(Provenance::DIRTY);
        let folder = match source.parent() {
            _ if source.is_dir() => source,
            Some(parent) if source.is_file() && parent.is_dir() => parent,
            _ => Path::new("."),
        };
        // Every commit that the checkout has is its own ancestor.
        if !checkout::is_ancestor(folder, commit, commit).await {
            return Ok(None);
        }

        let mut found = Vec::new();
        for service in context.service_statuses(services).await? {
            let pushes = in_progress(Some(&service)).filter(|rollout| !rollout.is_rollback());
            let pending = pushes.flat_map(|push| &push.provenance).map(|origin| &*origin.git_rev);
            for deployed in pending.chain([service.git_rev()]) {
                let deployed = deployed.trim_end_matches(Provenance::DIRTY);
                found.extend(Self::between(folder, &service.service, commit, deployed).await);
            }
        }
        Ok(found.into_iter().min_by_key(|dropped| !dropped.is_older))
    }

    async fn between(folder: &Path, service: &str, pushed: &str, deployed: &str) -> Option<Self> {
        if !is_hash(deployed) || checkout::is_ancestor(folder, deployed, pushed).await {
            return None;
        }
        let own = short_commit(pushed).unwrap_or_default();
        let other = short_commit(deployed).unwrap_or_default();

        let is_older = checkout::is_ancestor(folder, pushed, deployed).await;
        let warning = if is_older {
            format!("{own} is older than {other}, which {service} has, so this undoes commits")
        } else if let Some(count @ 1..) = checkout::count_dropped(folder, pushed, deployed).await {
            format!(
                "{service} has {other}, and {own} lacks {count} of its commits, so this undoes their changes. To keep them, merge {other} first"
            )
        } else if checkout::lacks_commit(folder, deployed).await
            && checkout::is_complete(folder).await
        {
            format!(
                "{service} has {other}, which this checkout lacks, so this may undo commits. To keep them, fetch and merge first"
            )
        } else {
            return None;
        };
        Some(Self { warning, is_older })
    }

    /// Asks on a terminal. A strict script is refused only for an older commit, because earlier
    /// versions let it push from a diverged branch.
    pub(super) async fn confirm(self) -> Result<(), Failure> {
        if self.is_older || confirm::may_ask() {
            return risks::warn_and_ask(&[self.warning]).await;
        }
        render::warn(&self.warning);
        Ok(())
    }
}
