//! Keeps one application from replacing another.
//!
//! The application that owns a service is derived from the service's releases, so a rollback also
//! undoes a rename. Releases have application names only from fleet level 5 on.

use super::push::Push;
use crate::{
    ApplicationName, Release, ServiceName,
    fleet::{
        EventKind, Operator, PushOptions, Refusal, Rejection, Reply, Service, Warning,
        context::ServiceContext, since,
    },
};

impl Service {
    /// The application that owns the service: the first name found in the queued, active or last
    /// completed release. A removed service belongs to the application whose data remains on
    /// the hosts.
    pub(in crate::fleet) fn owner(&self) -> Option<&ApplicationName> {
        let open = [self.next(), self.active()].into_iter().flatten();
        let targets = open.filter_map(|rollout| rollout.target.as_ref());
        let data_owner = self.data_owner().filter(|_| self.completed().is_empty());
        targets.chain(self.last_completed()).find_map(Release::application).or(data_owner)
    }

    /// Warns if only one of `release` and the current release names its application, so ownership
    /// cannot be checked.
    pub(super) fn name_warning(&self, name: &ServiceName, release: &Release) -> Option<Warning> {
        let current = self.last_completed().or_else(|| self.active()?.target.as_ref())?;
        let service = name.clone();
        match (current.application().cloned(), release.application().cloned()) {
            (None, Some(application)) => Some(Warning::FirstName { service, application }),
            (Some(application), None) => Some(Warning::NameDropped { service, application }),
            _ => None,
        }
    }
}

impl ServiceContext<'_> {
    /// Checks that the release's application owns the services, and pushes it. Rollbacks and
    /// retries skip the check, because their release comes from the service's own history.
    pub(in crate::fleet) fn push_as_owner(&mut self, push: &Push<'_>) -> Result<Reply, Refusal> {
        self.check_owner(push)?;
        self.push(push)
    }

    /// Lets a removed service start over if the release belongs to another application.
    pub(super) fn hand_to_new_owner(
        &mut self,
        release: &Release,
        options: &PushOptions,
        by: &Operator,
    ) {
        let (Some(former), Some(new)) = (self.service.former_owner(), release.application()) else {
            return;
        };
        let is_renamed = options.rename_from.as_ref() == Some(former)
            || self.view().database_services().any(|(_, partner)| partner.owner() == Some(new));
        if former != new && !is_renamed {
            let action = format!("give the service to {new}, without the database of {former}");
            self.emit(None, None, EventKind::OperatorAction { action, by: by.clone() });
            self.start_over();
        }
    }

    /// Whether the release suggests that another application took the service from its partners, in
    /// a part of the log that is lost. Only a checkpoint tells that from a rename: see
    /// [`Self::reconcile_rename`].
    pub(in crate::fleet) fn may_be_of_new_owner(&self, release: &Release) -> bool {
        let partners = &self.service.database().partners;
        let pushed = self.service.rollouts().values().rev().find_map(|it| it.target.as_ref());
        let owner = self.service.owner().or(pushed.and_then(Release::application));
        let owners = owner.or(self.service.former_owner()).zip(release.application());
        self.level >= since::NEW_OWNERS
            && owners.is_some_and(|(old, new)| old != new)
            && !partners.is_empty()
            && partners.iter().all(|partner| release.service(partner).is_none())
    }

    /// Cuts the service's ties to its former application.
    pub(in crate::fleet) fn start_over(&mut self) {
        self.leave_database();
        self.unlink_all_jobs();
        self.service.releases.start_over(self.new_rollout_id());
        self.service.presence.forget_former_owner();
    }

    fn check_owner(&self, push: &Push<'_>) -> Result<(), Rejection> {
        let Some(application) = push.release.application() else { return Ok(()) };
        let names: Vec<ServiceName> =
            [self.name].into_iter().chain(&push.options.also).cloned().collect();
        if self.is_legacy_rollback(push, &names) {
            return Ok(());
        }
        let view = self.view();
        for name in &names {
            if let Some(owner) = view.find_service(name).and_then(|(_, service)| service.owner())
                && owner != application
                && Some(owner) != push.options.rename_from.as_ref()
            {
                return Err(Rejection::OtherApplication {
                    service: name.clone(),
                    owner: owner.clone(),
                    application: application.clone(),
                });
            }
        }
        Ok(())
    }
}
