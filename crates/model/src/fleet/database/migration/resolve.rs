//! Applies an operator's verdict to a failed or unknown migration.

use std::sync::Arc;

use crate::{
    ReleaseId,
    fleet::{
        EventKind, MigrationState, Operator, Refusal, Rejection, Reply, Task, Verdict,
        context::ServiceContext, since, stored_text,
    },
};

impl ServiceContext<'_> {
    /// Applies the verdict to the release's migration if it is unresolved, and otherwise to the
    /// release's contract. On a refusal, the caller must undo any partial changes.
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
        if verdict == Verdict::Succeeded && had_failed && self.level >= since::MIGRATION_RETRIES {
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
        let migrations = self.service.database.migrations.get_mut(release).map(Arc::make_mut);
        let migrations = migrations
            .ok_or_else(|| Rejection::MigrationNeverStarted { release: release.clone() })?;
        let is_resolvable = |state: &MigrationState| match state {
            MigrationState::Unknown { .. } => true,
            MigrationState::Failed { .. } => {
                verdict == Verdict::Retry
                    || (verdict == Verdict::Succeeded && self.level >= since::MIGRATION_RETRIES)
            }
            _ => false,
        };
        let new = match verdict {
            Verdict::Succeeded => MigrationState::Succeeded,
            Verdict::Failed => {
                MigrationState::Failed { reason: verdict_text.clone(), tail: "".into() }
            }
            Verdict::Retry => MigrationState::Never,
        };
        let states = std::iter::once(&mut migrations.fleet).chain(migrations.hosts.values_mut());
        let mut hosts = Vec::new();
        let mut resolved = false;
        for state in states.filter(|state| is_resolvable(state)) {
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
        let action = format!("resolve the migration as {}", stored_text::verdict_text(verdict));
        self.emit(id, None, EventKind::OperatorAction { action, by: by.clone() });
        if verdict == Verdict::Failed {
            for host in &hosts {
                self.migration_failed(release, host, &verdict_text);
            }
        }
        // The floor normally rises when the migration is granted. This cluster never granted a
        // migration that a recovery marked as unknown, so raise the floor now.
        if verdict == Verdict::Succeeded
            && let Some(release) = self.service.release(release).cloned()
        {
            self.raise_floor(release.tolerates(), &release, None);
            self.record_result(Task::Migrate, &release, &MigrationState::Succeeded);
        }
        self.resume_if_resolved(release);
        Ok(Reply::Done)
    }

    /// The reason stored for a migration that an operator has declared failed. It is replicated
    /// state, so its wording must not change.
    pub(in crate::fleet) fn verdict_reason(&self, by: &Operator) -> String {
        let name = if self.level >= since::ATTRIBUTED_VERDICTS {
            by.attribution()
        } else {
            by.name.clone()
        };
        format!("{name} said so")
    }
}
