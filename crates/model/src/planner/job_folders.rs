//! Keeps a job with its persistent folders during a rollout.
//!
//! Only a host can tell that a release has another user, who would take a folder from a running
//! job. It then declines its change with [`decline_reason`]. The rollout waits for that run, and
//! scheduled runs wait for the rollout.

use super::{HoldReason, jobs::JobPlanner};
use crate::{
    HostId, JobName, ReleaseId, ServiceName,
    fleet::{Availability, HostService, JobWait, Obstacle, Rollout, RolloutPhase, View},
};

/// Leaders parse this text, so it must not change.
const TAKES_FOLDER: &str = " would take a persistent folder from the run ";

/// Why a host cannot change to the release while a job runs.
#[must_use]
pub fn decline_reason(release: &ReleaseId, run: &str) -> String {
    format!("{release}{TAKES_FOLDER}{run}")
}

pub(crate) fn is_decline_reason(text: &str) -> bool {
    text.contains(TAKES_FOLDER)
}

/// The run for which the host last declined the rollout's release. It may have ended since.
fn declined_for<'a>(rollout: &Rollout, host_service: &'a HostService) -> Option<&'a str> {
    let reason = host_service.abandoned_reason.as_ref().filter(|_| host_service.abandoned > 0)?;
    let target = rollout.target.as_ref().filter(|it| host_service.current_id() != Some(&it.id))?;
    reason.strip_prefix(&decline_reason(&target.id, ""))
}

/// The running job that keeps the host from changing.
pub(super) fn obstacle(
    view: &View<'_>,
    rollout: &Rollout,
    host_service: &HostService,
) -> Option<Obstacle> {
    let id = declined_for(rollout, host_service)?;
    view.all.iter().find_map(|service| view.check_no_jobs(*service, |run| run.id() == id).err())
}

impl JobPlanner<'_> {
    /// Fails if the job must wait for the sake of its persistent folders.
    pub(super) fn check_folders(&self, view: &View<'_>, job: &JobName) -> Result<(), JobWait> {
        let defined = view.check_job(job)?.service(view.name);
        if defined.and_then(|it| it.persistent()).is_none() {
            return Ok(());
        }

        let last = view.service.jobs().get(job).and_then(|record| record.last.as_ref());
        for (host, host_service) in self.fleet.hosts_declaring(view.name) {
            if last.is_some_and(|last| last.host != *host)
                || host_service.declaration.declines_jobs
                || !host_service.is_included()
            {
                continue;
            }
            if last.is_some() && self.is_updating(host, host_service) {
                return Err(JobWait::HostUpdating(host.clone()));
            }
            if self.is_new_user_waiting(view, host) {
                return Err(JobWait::NewUserFirst(host.clone()));
            }
        }
        Ok(())
    }

    /// Whether the host is changing, and is expected back without an operator's help.
    fn is_updating(&self, host: &HostId, host_service: &HostService) -> bool {
        let is_silent = self.sightings.is_silent(host, self.now);
        if !host_service.is_held_by_system() {
            let is_lost = is_silent || host_service.availability == Availability::Unknown;
            return host_service.change.is_some() && !host_service.is_stuck() && !is_lost;
        }

        // A change of the system may include a reboot.
        let Some(system) = self.host_service(host, &ServiceName::system()) else { return false };
        let silence = self.sightings.since_last_report(host, self.now);
        let may_return = system.system.as_ref().is_some_and(|it| silence < it.silence_limit);
        !system.is_stuck() && (!is_silent || may_return)
    }

    /// Whether a rollout waits for the host's jobs, which could otherwise overlap forever. The
    /// services of an application can share a folder.
    fn is_new_user_waiting(&self, view: &View<'_>, host: &HostId) -> bool {
        let is_waiting = |rollout: &Rollout| {
            let is_gated = self.holds.iter().any(|hold| {
                hold.service == rollout.service
                    && hold.rollout == Some(rollout.id)
                    && matches!(hold.why, HoldReason::Gate { .. })
            });
            let host_service = self.host_service(host, &rollout.service);
            host_service
                .is_some_and(|it| it.excluded.is_none() && declined_for(rollout, it).is_some())
                && rollout.phase == RolloutPhase::Rolling
                && rollout.paused.is_none()
                && !is_gated
        };
        !self.sightings.is_silent(host, self.now)
            && view.database_services().filter_map(|(_, service)| service.active()).any(is_waiting)
    }

    fn host_service(&self, host: &HostId, service: &ServiceName) -> Option<&HostService> {
        self.fleet.hosts.get(host)?.services.get(service).map(AsRef::as_ref)
    }
}
