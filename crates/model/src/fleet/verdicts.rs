//! An operator's decisions about migration results and quarantined releases.

use std::sync::Arc;

use super::{
    EventKind, Halt, MigrationState, Operator, Refusal, Reply, Rollout, RolloutPhase, Verdict,
    context::ServiceContext,
};
use crate::{HostId, ReleaseId};

impl ServiceContext<'_> {
    /// The verdict is for the release's migration if that needs one, and otherwise for its contract.
    pub(super) fn resolve(
        &mut self,
        release: &ReleaseId,
        verdict: Verdict,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        if let Err(refusal) = self.resolve_migration(release, verdict, by) {
            return self.resolve_contract(release, verdict, by).unwrap_or(Err(refusal));
        }
        self.for_partners(|partner| drop(partner.resolve_migration(release, verdict, by)));
        Ok(Reply::Done)
    }

    fn resolve_migration(
        &mut self,
        release: &ReleaseId,
        verdict: Verdict,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        let verdict_text = self.verdict_of(by);
        let known = self.service.migrations.get_mut(release).map(Arc::make_mut);
        let known =
            known.ok_or_else(|| Refusal::NotNow(format!("no migration of {release} was ever started")))?;
        let open = |state: &MigrationState| match state {
            MigrationState::Unknown { .. } => true,
            MigrationState::Failed { .. } => verdict == Verdict::Retry,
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
            return Err(Refusal::NotNow(format!("no migration of {release} waits for a word")));
        }
        let id = self.rollout_to(release).map(|rollout| rollout.id);
        self.note(id, None, EventKind::Migration { release: release.clone(), state: new });
        let what = format!("resolve the migration as {verdict:?}").to_lowercase();
        self.note(id, None, EventKind::Asked { what, by: by.clone() });
        if verdict == Verdict::Failed {
            for host in &hosts {
                self.migration_failed(release, host, &verdict_text);
            }
        }
        // A migration that a recovery has put in doubt was never granted, so the floor may not have risen.
        if verdict == Verdict::Succeeded
            && let Some(release) = self.service.release(release).cloned()
        {
            self.raise_floor(release.tolerates(), &release, None);
        }
        self.goes_on_migrating(release);
        Ok(Reply::Done)
    }

    /// Resumes a rollout that waits for a verdict, once all migration results of this release are known.
    pub(super) fn goes_on_migrating(&mut self, release: &ReleaseId) {
        let unknown = |(_, state): (_, &MigrationState)| matches!(state, MigrationState::Unknown { .. });
        if self.service.migrations.get(release).is_some_and(|known| known.states().any(unknown)) {
            return;
        }
        if let Some(rollout) = self.rollout_to(release).filter(|it| !it.downtime.stopped) {
            self.review_downtime(rollout.id);
        }
        let waits = |rollout: &&Rollout| {
            matches!(rollout.phase, RolloutPhase::Halted { why: Halt::MigrationUnknown { .. }, .. })
        };
        if let Some(id) = self.rollout_to(release).filter(waits).map(|rollout| rollout.id) {
            self.set_phase(id, RolloutPhase::Migrating);
        }
    }

    /// The release may be used again, which includes another try of a migration that failed.
    pub(super) fn release_quarantine(
        &mut self,
        release: &ReleaseId,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        if self.service.quarantine.remove(release).is_none() {
            return Err(Refusal::NotNow(format!("{release} is not quarantined")));
        }
        if let Some(known) = self.service.migrations.get_mut(release).map(Arc::make_mut) {
            let states = std::iter::once(&mut known.fleet).chain(known.hosts.values_mut());
            for state in states.filter(|state| matches!(state, MigrationState::Failed { .. })) {
                *state = MigrationState::Never;
            }
        }
        let hosts: Vec<HostId> = self.members().map(|(host, _)| host.clone()).collect();
        for host in hosts {
            let here = self.host_mut(&host)?;
            here.failed.take_if(|(failed, _)| failed == release);
        }
        self.note(None, None, EventKind::QuarantineReleased { release: release.clone(), by: by.clone() });
        Ok(Reply::Done)
    }
}
