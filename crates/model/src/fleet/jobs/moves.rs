//! Records which jobs of one name are the same job (fleet level 6).
//!
//! A job belongs to its manifest. It moves when a release of that manifest completes, and assigns it
//! to another service.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    JobName, Release, RolloutId, ServiceName,
    definition::JobDefinition,
    fleet::{
        Fleet, RolloutKind, Service, View, Warning, context::ServiceContext, since,
        view::NamedService,
    },
    time::WallTime,
};

/// A job's ties to the jobs of the same name in other services.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct JobLinks {
    /// The services whose records share the job's lock and due times. An entry on one side is enough.
    shared_with: BTreeSet<ServiceName>,
    /// Another service has taken the job over, so this service's definition no longer counts.
    pub(super) has_moved: bool,
}

impl Release {
    /// Whether the releases have versions of one manifest, because they define a common service.
    fn has_same_manifest(&self, other: &Self) -> bool {
        self.services().any(|own| other.services().any(|service| service.name == own.name))
    }

    fn is_related_to(&self, other: &Self) -> bool {
        self.has_same_manifest(other)
            || self.application().is_some_and(|name| other.application() == Some(name))
    }

    fn all_jobs(&self) -> impl Iterator<Item = &JobDefinition> {
        self.definition.iter().flat_map(|definition| &definition.jobs)
    }

    /// Whether it gives a service a job that the service did not have `before`.
    pub(in crate::fleet) fn may_move_job(&self, before: Option<&Self>) -> bool {
        self.all_jobs().any(|job| {
            before.is_none_or(|before| before.jobs(&job.service).all(|old| old.name != job.name))
        })
    }
}

impl Service {
    pub(super) fn defined_jobs<'a>(
        &'a self,
        name: &'a ServiceName,
    ) -> impl Iterator<Item = &'a JobDefinition> {
        let jobs = self.last_completed().into_iter().flat_map(move |release| release.jobs(name));
        jobs.filter(|job| self.jobs.links.get(&job.name).is_none_or(|links| !links.has_moved))
    }

    /// Whether the release belongs to another application, and not to this one before a rename.
    fn is_foreign(&self, release: &Release) -> bool {
        let is_other = |own: &Release| {
            own.application().zip(release.application()).is_some_and(|(own, theirs)| own != theirs)
        };
        self.completed().iter().all(is_other)
    }

    fn defines_job(&self, name: &ServiceName, job: &JobName) -> bool {
        self.defined_jobs(name).any(|defined| defined.name == *job)
    }

    fn links_job_to(&self, job: &JobName, other: &ServiceName) -> bool {
        self.jobs.links.get(job).is_some_and(|links| links.shared_with.contains(other))
    }

    fn job_links_mut(&mut self, job: &JobName) -> &mut JobLinks {
        self.jobs.links.entry(job.clone()).or_default()
    }
}

impl Fleet {
    /// The other services that define this job too, and share its due times.
    pub fn job_sharers<'a>(&'a self, name: &'a ServiceName, job: &JobName) -> Vec<&'a ServiceName> {
        let Some(service) = self.services.get(name) else { return Vec::new() };
        let view = self.view(name, service);
        view.other_definers(job)
            .filter(|other| view.shares_job(job, *other))
            .map(|(name, _)| name)
            .collect()
    }
}

impl<'a> View<'a> {
    pub(super) fn shares_job(&self, job: &JobName, (name, other): NamedService<'_>) -> bool {
        let releases = self.service.last_completed().zip(other.last_completed());
        if self.level < since::JOB_MOVES {
            return releases.is_some_and(|(own, other)| own.is_related_to(other));
        }

        // An adoption can complete a release without recording its moves.
        releases.is_some_and(|(own, other)| {
            own.has_same_manifest(other) && !self.service.is_foreign(other)
        }) || self.service.links_job_to(job, name)
            || other.links_job_to(job, self.name)
    }

    fn other_definers(&self, job: &JobName) -> impl Iterator<Item = NamedService<'a>> {
        self.all
            .iter()
            .copied()
            .filter(move |(name, other)| *name != self.name && other.defines_job(name, job))
    }

    /// Warns of each job that begins to run beside one of the same name in another manifest.
    pub(in crate::fleet) fn job_warnings(&self, release: &Release) -> Vec<Warning> {
        let mut warnings = Vec::new();
        if self.level < since::JOB_MOVES {
            return warnings;
        }

        for job in release.jobs(self.name).map(|defined| &defined.name) {
            for (name, other) in self.other_definers(job) {
                let Some(theirs) = other.last_completed() else { continue };
                let is_new = self.job_definition(job).is_none() && release.is_related_to(theirs);
                if !release.has_same_manifest(theirs)
                    && (is_new || self.shares_job(job, (name, other)))
                {
                    warnings.push(Warning::SeparateJobs {
                        job: job.clone(),
                        service: self.name.clone(),
                        other: name.clone(),
                    });
                }
            }
        }
        warnings
    }
}

impl ServiceContext<'_> {
    /// Links the jobs that counted as one below fleet level 6, so that none begins to run twice.
    pub(in crate::fleet) fn link_related_jobs(&mut self) {
        let Some(release) = self.service.last_completed().cloned() else { return };
        for job in release.jobs(self.name).map(|defined| &defined.name) {
            for (name, other) in &self.others {
                let is_related =
                    other.last_completed().is_some_and(|theirs| release.is_related_to(theirs));
                if is_related && (other.defines_job(name, job) || other.jobs().contains_key(job)) {
                    self.service.job_links_mut(job).shared_with.insert((*name).clone());
                }
            }
        }
    }

    /// Gives each job of a completed rollout's release to the service that the release names.
    pub(in crate::fleet) fn move_jobs(&mut self, id: RolloutId) {
        let Some(rollout) = self.service.rollouts().get(&id).cloned() else { return };
        if self.level < since::JOB_MOVES || rollout.kind == RolloutKind::Restart {
            return;
        }

        for warning in &rollout.warnings {
            if let Warning::SeparateJobs { job, other, .. } = warning {
                let name = self.name;
                let handled_until = self.view().job_handled_until(job);
                self.unlink_job(job, other, handled_until);
                let _ =
                    self.switch_to(other, |context| context.unlink_job(job, name, handled_until));
            }
        }
        let Some(release) = &rollout.target else { return };
        for job in release.all_jobs() {
            // The job stays where it is if no host has declared its new service.
            let _ = self.switch_to(&job.service, |context| context.take_job(&job.name, release));
        }
    }

    /// Separates the jobs of a new owner from those of the former application.
    pub(in crate::fleet) fn unlink_all_jobs(&mut self) {
        for links in self.others.iter_mut().flat_map(|(_, other)| other.jobs.links.values_mut()) {
            links.shared_with.remove(self.name);
        }
    }

    fn unlink_job(&mut self, job: &JobName, other: &ServiceName, handled_until: WallTime) {
        self.service.job_links_mut(job).shared_with.remove(other);
        let record = self.job_mut(job);
        record.handled_until = record.handled_until.max(handled_until);
    }

    /// Makes this service the job's only one, if its own release can run the job.
    fn take_job(&mut self, job: &JobName, release: &Release) {
        let own = self.service.last_completed();
        if !own.is_some_and(|own| own.jobs(self.name).any(|defined| defined.name == *job)) {
            return;
        }
        let links = self.service.jobs.links.get_mut(job);
        let had_moved = links.is_some_and(|links| std::mem::take(&mut links.has_moved));
        if had_moved {
            self.service.trail.record_entry(self.writer);
        }

        for (name, other) in &mut self.others {
            let Some(theirs) = other.last_completed() else { continue };
            let had_job = if other.defines_job(name, job) {
                release.has_same_manifest(theirs)
            } else {
                other.jobs().contains_key(job) && release.is_related_to(theirs)
            };
            if had_job && !self.service.is_foreign(theirs) {
                if other.defines_job(name, job) {
                    other.trail.record_entry(self.writer);
                }
                other.job_links_mut(job).has_moved = true;
                self.service.job_links_mut(job).shared_with.insert((*name).clone());
            } else if had_moved && release.is_related_to(theirs) {
                // Another manifest keeps the job that it took, so this is a new one.
                other.job_links_mut(job).shared_with.remove(self.name);
                self.service.job_links_mut(job).shared_with.remove(*name);
            } else if other.links_job_to(job, self.name)
                && other.is_foreign(release)
                && self.service.is_foreign(theirs)
            {
                // The link is to a former owner, which was forgotten with a lost log.
                other.job_links_mut(job).shared_with.remove(self.name);
            }
        }
    }
}
