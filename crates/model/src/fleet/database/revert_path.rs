//! Finds the recovery options for a service whose completed release does not fit the database.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Backup;
use crate::{
    Release, ReleaseId, ServiceName,
    advice::{
        Advice,
        Part::{Then, Time},
        Remedy, advice,
    },
    fleet::{MigrationState, Outcome, Rollout, Service, View, since},
};

/// The restore that lets a release run again.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Restore {
    /// The release's generation.
    pub generation: u32,
    pub backup: Option<Arc<Backup>>,
    /// A later backup has the same name.
    pub is_name_reused: bool,
    /// A later backup, taken after a failed migration. It loses fewer writes, and is an option if
    /// the release kept working despite that failure.
    pub newer: Option<Arc<Backup>>,
    /// Used if `backup` is `None`: the name of the backup taken when the floor was raised, if the
    /// release fits it.
    pub unlisted: Option<String>,
    /// Used if `backup` is `None`: the later migrations that setting the schema to `generation`
    /// would not undo.
    pub undo: Vec<ReleaseId>,
    /// All services on a shared database. In a joint push, the refusal may come from any of them.
    pub partners: Vec<ServiceName>,
}

/// How a service can return to an earlier release.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RevertPath {
    /// This release fits the database.
    RollBack(ReleaseId),
    Restore(Restore),
    /// Below fleet level 4 there is no list of backups, and a service cannot stop during a rollout.
    Legacy {
        generation: u32,
        backup: Option<String>,
    },
}

/// The choices of an operator whose service cannot simply return to its completed release.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Recovery {
    /// The services to which a fix must be pushed together.
    pub services: Vec<ServiceName>,
    #[serde(rename = "way_back")]
    pub revert_path: Option<RevertPath>,
    /// The release whose migration has failed.
    pub retry: Option<ReleaseId>,
    /// The rollout has halted for a reason other than its release.
    pub may_resume: bool,
    /// Aborting is an option. Without `[schema]`, only an operator can tell whether the previous
    /// release still works.
    pub may_abort: bool,
    pub is_stopped: bool,
    /// The database may contain the migration of a failed release without `[schema]`.
    pub is_unproven: bool,
}

impl Restore {
    /// The steps of the restore, as one of the choices in a longer advice.
    #[must_use]
    pub fn advice(&self, service: &ServiceName) -> Advice {
        let mut steps = advice!["stop: ", Remedy::Stop(service.clone())];
        for partner in self.partners.iter().filter(|partner| *partner != service) {
            steps += advice![" and ", Then(Remedy::Stop(partner.clone()))];
        }
        let (source, record) = match &self.backup {
            Some(backup) => (
                self.describe(backup),
                Remedy::RecordRestore(
                    backup.id,
                    Some(self.generation).filter(|it| *it < backup.before.generation),
                    service.clone(),
                ),
            ),
            None => (
                advice![
                    self.unlisted
                        .as_deref()
                        .unwrap_or("a backup of your own from before the schema change")
                ],
                Remedy::SetSchema(self.generation, self.undo.clone(), service.clone()),
            ),
        };
        steps += advice![", restore the database from "];
        steps += source;
        steps += advice![", which loses all later writes, and record that: ", Then(record)];
        if let Some(newer) = &self.newer {
            steps += advice![
                format!(
                    ". If the service has worked since an earlier migration failed, backup {} from ",
                    newer.id
                ),
                Time(newer.at),
                " loses fewer writes"
            ];
        }
        steps
    }

    fn describe(&self, backup: &Backup) -> Advice {
        let name = backup.name.as_deref().unwrap_or("the unnamed backup");
        let failed = backup.unfinished.failed.first();
        advice![
            format!("{name} (taken on {} at ", backup.host),
            Time(backup.at),
            failed
                .map(|failed| format!("; it may be damaged, because {failed} had failed"))
                .unwrap_or_default(),
            if self.is_name_reused {
                "; a later backup of the same name may have overwritten it"
            } else {
                ""
            },
            ")"
        ]
    }
}

impl Service {
    fn sharing_names(&self) -> Vec<ServiceName> {
        let partners = &self.database().partners;
        let own_name = self.rollouts().values().next().map(|rollout| &rollout.service);
        let own_name = own_name
            .or_else(|| self.adoption.as_ref()?.service.as_ref())
            .filter(|_| !partners.is_empty());
        partners.iter().chain(own_name).cloned().collect()
    }

    pub(in crate::fleet) fn restore_for(&self, release: &Release) -> Restore {
        let backup = self.backup_for(release).cloned();
        let generation = release.generation();
        let is_name_reused = backup.as_ref().is_some_and(|chosen| {
            let mut later =
                self.database().history.backups.iter().filter(|other| chosen.id < other.id);
            chosen.name.is_some() && later.any(|other| other.name == chosen.name)
        });
        let has_completed = |it: &&Arc<Rollout>| {
            it.outcome() == Some(&Outcome::Completed)
                && it.target.as_ref().is_some_and(|to| to.id == release.id)
        };
        let since = self.rollouts().values().rfind(has_completed).map(|rollout| rollout.id.0);
        // If no rollout has been evicted from the history yet, a completed release without a
        // rollout must have been adopted from a lost cluster.
        let adopted_at = self.completed().iter().position(|it| it.id == release.id);
        let adopted_at = adopted_at.filter(|_| self.rollouts().len() < crate::fleet::ROLLOUTS_KEPT);
        let is_later = |id: &ReleaseId, ended: u64| match (since, adopted_at) {
            (Some(since), _) => ended > since,
            (None, Some(at)) => ended > 0 || self.completed()[at..].iter().any(|it| it.id == *id),
            (None, None) => false,
        };
        let later = self.migrations().iter().filter(|(id, migrations)| {
            backup.is_none()
                && migrations.fleet != MigrationState::Never
                && **id != release.id
                && is_later(id, migrations.ended.0)
                && migrations.generation <= generation
        });
        let undo = later.map(|(id, _)| id.clone()).collect();
        let newer = self
            .backups_for(release)
            .last()
            .filter(|newest| Some(*newest) != backup.as_ref())
            .cloned();
        Restore {
            generation,
            backup,
            is_name_reused,
            newer,
            unlisted: self.floor_backup_for(release),
            undo,
            partners: self.sharing_names(),
        }
    }

    /// The name of the backup taken when the floor was last raised, unless the history lists that
    /// backup. It suits only a release whose generation is just below the floor.
    pub(super) fn floor_backup_for(&self, release: &Release) -> Option<String> {
        let floor = &self.database().floor;
        let mut listed = self.database().history.backups.iter();
        let is_listed = listed.any(|it| {
            it.name == floor.backup && Some(&it.before.release) == floor.raised_by.as_ref()
        });
        floor.backup.clone().filter(|_| release.generation() + 1 == floor.generation && !is_listed)
    }

    /// Whether hosts have left the previous release, and may not return to it without an operator's
    /// decision.
    pub(crate) fn lacks_revert_path(&self, rollout: &Rollout) -> bool {
        (rollout.waves > 0 || rollout.downtime.stopped) && !self.may_undo(rollout)
    }
}

impl View<'_> {
    /// Whether the rollout, or another one of its joint push, cannot be rolled back.
    pub(crate) fn lacks_revert_path(&self, rollout: &Rollout) -> bool {
        self.push_members(rollout).any(|member| self.service_of(member).lacks_revert_path(member))
    }

    /// Whether a service on this database may need a restore now.
    pub(in crate::fleet) fn may_need_restore(&self) -> bool {
        let is_broken = |service: &Service| {
            let is_too_old =
                |release: Option<&Release>| release.is_some_and(|it| !service.allows(it));
            is_too_old(service.last_completed())
                || service
                    .active()
                    .is_some_and(|it| !service.may_undo(it) || is_too_old(it.target.as_ref()))
        };
        self.level >= since::DATABASE_HISTORY
            && self.database_services().any(|(_, service)| is_broken(service))
            && self.database_services().all(|(_, service)| service.migration_lock().is_none())
    }

    pub(crate) fn recovery(&self) -> Recovery {
        let service = self.service;
        let active = self.service.active();
        let members = || active.into_iter().flat_map(|active| self.push_members(active));
        let halted = active.filter(|active| active.is_halted());
        let target = halted.and_then(|halted| halted.target.as_ref());
        let retry = halted.and_then(|halted| self.retryable_migration(halted));
        let fits = |member: &Rollout| {
            let service = self.service_of(member);
            member
                .before
                .as_ref()
                .is_none_or(|it| service.allows(it) && !service.is_migration_undone(it))
        };
        let companions = || {
            active.iter().flat_map(|it| self.companions(it)).map(|it| it.service.clone()).collect()
        };
        Recovery {
            services: match active {
                Some(active) if !active.joint.is_empty() => active.joint.clone(),
                Some(_) => companions(),
                None if service.is_irreversible() => {
                    let down = self.database_services().filter(|(_, it)| it.is_irreversible());
                    down.map(|(name, _)| name.clone()).collect()
                }
                None => vec![self.name.clone()],
            },
            revert_path: self.revert_path(),
            retry: retry.cloned(),
            may_resume: target.is_some_and(|target| {
                retry.is_none()
                    && service.allows(target)
                    && !service.quarantine().contains_key(&target.id)
            }),
            may_abort: halted.is_some_and(|halted| !halted.is_protected()) && members().all(fits),
            is_stopped: service.stopped().is_some(),
            is_unproven: (active.is_none() && service.is_irreversible())
                || service
                    .database()
                    .history
                    .backups
                    .iter()
                    .rfind(|it| !it.is_abandoned)
                    .is_some_and(|it| it.is_unproven),
        }
    }

    fn revert_path(&self) -> Option<RevertPath> {
        let service = self.service;
        let is_good = |it: &&Release| {
            !service.is_migration_undone(it)
                && (service.active_id().is_none() || !service.is_rejected(&it.id))
        };
        let target =
            service.last_completed().filter(is_good).or_else(|| service.rollback_target())?;
        let is_irreversible = service.active().is_some() && service.is_irreversible();
        match service.allows(target) {
            true if self.level < since::DATABASE_HISTORY => None,
            false if self.level < since::DATABASE_HISTORY => Some(RevertPath::Legacy {
                generation: target.generation(),
                backup: service.floor_backup_for(target),
            }),
            true if !is_irreversible => Some(RevertPath::RollBack(target.id.clone())),
            _ => Some(RevertPath::Restore(service.restore_for(target))),
        }
    }
}
