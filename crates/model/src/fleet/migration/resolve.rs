//! Applies an operator's verdict to a failed or unknown migration.

use std::sync::Arc;

use crate::{
    ReleaseId,
    fleet::{
        EventKind, LEVEL_3, LEVEL_4, MigrationState, Operator, Refusal, Rejection, Reply, Task, Verdict,
        context::ServiceContext, stored_text,
    },
};

impl ServiceContext<'_> {
    /// Applies the verdict to the release's migration if it is unresolved, and otherwise to the release's contract.
    /// On a refusal, the caller must undo any partial changes.
    pub(in crate::fleet) fn resolve(
        &mut self,
        release: &ReleaseId,
        verdict: Verdict,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        let had_failed = self.service.has_failed_migration(release);
        if let Err(refusal) = self.resolve_migration(release, verdict, by) {
            return self.resolve_contract(release, verdict, by).unwrap_or(Err(refusal));
        }
        self.for_partners(|partner| drop(partner.resolve_migration(release, verdict, by)));
        if verdict == Verdict::Succeeded && had_failed && LEVEL_4 <= self.level {
            self.resume_after_migration(release, by)?;
        }
        Ok(Reply::Done)
    }

    fn resolve_migration(
        &mut self,
        release: &ReleaseId,
        verdict: Verdict,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        let verdict_text = self.verdict_reason(by);
        let known = self.service.migrations.get_mut(release).map(Arc::make_mut);
        let known = known.ok_or_else(|| Rejection::MigrationNeverStarted { release: release.clone() })?;
        let open = |state: &MigrationState| match state {
            MigrationState::Unknown { .. } => true,
            MigrationState::Failed { .. } => {
                verdict == Verdict::Retry || (verdict == Verdict::Succeeded && LEVEL_4 <= self.level)
            }
            _ => false,
        };
        let new = match verdict {
            Verdict::Succeeded => MigrationState::Succeeded,
            Verdict::Failed => MigrationState::Failed { reason: verdict_text.clone(), tail: "".into() },
            Verdict::Retry => MigrationState::Never,
        };
        let states = std::iter::once(&mut known.fleet).chain(known.hosts.values_mut());
        let mut hosts = Vec::new();
        let mut resolved = false;
        for state in states.filter(|state| open(state)) {
            if let MigrationState::Unknown { host, .. } = std::mem::replace(state, new.clone()) {
                hosts.push(host);
            }
            resolved = true;
        }
        if !resolved {
            return Err(Rejection::NothingToResolve { release: release.clone() }.into());
        }
        let id = self.rollout_to(release).map(|rollout| rollout.id);
        self.emit(id, None, EventKind::Migration { release: release.clone(), state: new });
        let what = format!("resolve the migration as {}", stored_text::verdict_text(verdict));
        self.emit(id, None, EventKind::Asked { what, by: by.clone() });
        if verdict == Verdict::Failed {
            for host in &hosts {
                self.migration_failed(release, host, &verdict_text);
            }
        }
        // A migration that a recovery marked as unknown was never granted here, so the floor may not have risen.
        if verdict == Verdict::Succeeded
            && let Some(release) = self.service.release(release).cloned()
        {
            self.raise_floor(release.tolerates(), &release, None);
            self.record_result(Task::Migrate, &release, &MigrationState::Succeeded);
        }
        self.resume_if_resolved(release);
        Ok(Reply::Done)
    }

    /// The stored reason of a migration that an operator has declared failed.
    pub(in crate::fleet) fn verdict_reason(&self, by: &Operator) -> String {
        let name = if LEVEL_3 <= self.level { by.attribution() } else { by.name.clone() };
        format!("{name} said so")
    }
}
