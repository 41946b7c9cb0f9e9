//! Finds the ways out for a service whose completed release does not fit the database.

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
    fleet::{LEVEL_4, MigrationState, Outcome, Rollout, Service, View},
};

/// The restore that lets a release run again.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct Restore {
    /// The release's generation.
    pub generation: u32,
    pub backup: Option<Arc<Backup>>,
    /// A later backup has the same name.
    pub is_name_reused: bool,
    /// A later backup that follows a failed migration. It loses fewer writes if the release kept serving after that.
    pub newer: Option<Arc<Backup>>,
    /// Without a listed backup: the name of the one that the floor records, if it fits.
    pub unlisted: Option<String>,
    /// Without a listed backup: the later migrations that `generation` alone would not undo.
    pub undo: Vec<ReleaseId>,
    /// All services on a shared database. In a joint push, the refusal may come from any of them.
    pub partners: Vec<ServiceName>,
}

/// How a service can return to an earlier release.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WayBack {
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
    /// The services that need a fix together.
    pub services: Vec<ServiceName>,
    pub way_back: Option<WayBack>,
    /// The release whose migration has failed.
    pub retry: Option<ReleaseId>,
    /// The rollout has halted for a reason other than its release.
    pub may_resume: bool,
    /// Without `[schema]`, only an operator can tell whether the previous release still works.
    pub may_abort: bool,
    pub is_stopped: bool,
    /// The restored backup contains the migration of a failed release without `[schema]`.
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
                    self.unlisted.as_deref().unwrap_or("a backup of your own from before the schema change")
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
        let partners = &self.database.partners;
        let own = self.rollouts.values().next().map(|rollout| &rollout.service);
        let own = own.or_else(|| self.adoption.as_ref()?.service.as_ref()).filter(|_| !partners.is_empty());
        partners.iter().chain(own).cloned().collect()
    }

    pub(in crate::fleet) fn restore_for(&self, release: &Release) -> Restore {
        let (backup, generation) = (self.backup_for(release).cloned(), release.generation());
        let is_name_reused = backup.as_ref().is_some_and(|own| {
            let mut later = self.database.history.backups.iter().filter(|other| own.id < other.id);
            own.name.is_some() && later.any(|other| other.name == own.name)
        });
        let has_completed = |it: &&Arc<Rollout>| {
            it.outcome() == Some(&Outcome::Completed)
                && it.target.as_ref().is_some_and(|to| to.id == release.id)
        };
        let since = self.rollouts.values().rfind(has_completed).map(|rollout| rollout.id.0);
        // While the history is complete, only an adopted release has completed without a rollout.
        let adopted_at = self.completed.iter().position(|it| it.id == release.id);
        let adopted_at = adopted_at.filter(|_| self.rollouts.len() < crate::fleet::ROLLOUTS_KEPT);
        let is_later = |id: &ReleaseId, ended: u64| match (since, adopted_at) {
            (Some(since), _) => ended > since,
            (None, Some(at)) => ended > 0 || self.completed[at..].iter().any(|it| it.id == *id),
            (None, None) => false,
        };
        let later = self.migrations.iter().filter(|(id, known)| {
            backup.is_none()
                && known.fleet != MigrationState::Never
                && **id != release.id
                && is_later(id, known.ended.0)
                && known.generation <= generation
        });
        let undo = later.map(|(id, _)| id.clone()).collect();
        let newer =
            self.backups_for(release).last().filter(|newest| Some(*newest) != backup.as_ref()).cloned();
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

    /// The floor's backup dates from its last increase, so it suits only the generation just below.
    pub(super) fn floor_backup_for(&self, release: &Release) -> Option<String> {
        let floor = &self.database.floor;
        let mut listed = self.database.history.backups.iter();
        let is_listed =
            listed.any(|it| it.name == floor.backup && Some(&it.before.release) == floor.raised_by.as_ref());
        floor.backup.clone().filter(|_| release.generation() + 1 == floor.generation && !is_listed)
    }

    /// Whether hosts have left the previous release, and may not return to it without an operator's decision.
    pub(crate) fn lacks_way_back(&self, rollout: &Rollout) -> bool {
        (0 < rollout.waves || rollout.downtime.stopped) && !self.may_undo(rollout)
    }
}

impl View<'_> {
    /// Whether the rollout, or another one of its joint push, has no way back.
    pub(crate) fn lacks_way_back(&self, rollout: &Rollout) -> bool {
        self.whole_push(rollout).any(|member| self.service_of(member).lacks_way_back(member))
    }

    /// Whether a service on this database may need a restore now.
    pub(in crate::fleet) fn may_need_restore(&self) -> bool {
        let is_broken = |service: &Service| {
            let is_too_old = |release: Option<&Release>| release.is_some_and(|it| !service.allows(it));
            is_too_old(service.last_completed())
                || service.active().is_some_and(|it| !service.may_undo(it) || is_too_old(it.target.as_ref()))
        };
        LEVEL_4 <= self.level
            && self.sharing().any(|(_, service)| is_broken(service))
            && self.sharing().all(|(_, service)| service.migration_lock.is_none())
    }

    pub(crate) fn recovery(&self) -> Recovery {
        let (service, active) = (self.service, self.service.active());
        let members = || active.into_iter().flat_map(|active| self.whole_push(active));
        let halted = active.filter(|active| active.is_halted());
        let target = halted.and_then(|halted| halted.target.as_ref());
        let retry = halted.and_then(|halted| self.retryable_migration(halted));
        let fits = |member: &Rollout| {
            let service = self.service_of(member);
            member.before.as_ref().is_none_or(|it| service.allows(it) && !service.is_migration_undone(it))
        };
        let companions =
            || active.iter().flat_map(|it| self.companions(it)).map(|it| it.service.clone()).collect();
        Recovery {
            services: match active {
                Some(active) if !active.joint.is_empty() => active.joint.clone(),
                Some(_) => companions(),
                None => vec![self.name.clone()],
            },
            way_back: self.way_back(),
            retry: retry.cloned(),
            may_resume: target.is_some_and(|target| {
                retry.is_none() && service.allows(target) && !service.quarantine.contains_key(&target.id)
            }),
            may_abort: halted.is_some_and(|halted| !halted.is_protected()) && members().all(fits),
            is_stopped: service.stopped.is_some(),
            is_unproven: service
                .database
                .history
                .backups
                .iter()
                .rfind(|it| !it.is_abandoned)
                .is_some_and(|it| it.is_unproven),
        }
    }

    fn way_back(&self) -> Option<WayBack> {
        let service = self.service;
        let is_good = |it: &&Release| {
            !service.is_migration_undone(it) && (service.active.is_none() || !service.is_rejected(&it.id))
        };
        let target = service.last_completed().filter(is_good).or_else(|| service.rollback_target())?;
        let is_irreversible = service.active().is_some_and(|active| active.downtime.irreversible);
        match service.allows(target) {
            true if self.level < LEVEL_4 => None,
            false if self.level < LEVEL_4 => Some(WayBack::Legacy {
                generation: target.generation(),
                backup: service.floor_backup_for(target),
            }),
            true if !is_irreversible => Some(WayBack::RollBack(target.id.clone())),
            _ => Some(WayBack::Restore(service.restore_for(target))),
        }
    }
}
