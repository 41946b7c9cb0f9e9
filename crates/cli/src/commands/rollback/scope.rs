//! Keeps a rollback from splitting an application unnoticed.

use api::v1::StatusResponse;
use model::{ServiceName, secrets::list};

use crate::{
    args::ServiceList,
    commands::{Context, shared::application::defined_by},
    failure::Failure,
    render,
};

/// The services to roll back, and how the user has chosen them.
pub(super) struct Scope {
    pub(super) services: Vec<ServiceName>,
    named: Vec<ServiceName>,
}

impl Scope {
    pub(super) fn new(services: Vec<ServiceName>, args: &ServiceList) -> Self {
        let named = args.names();
        if services.len() > 1 {
            render::audience::set_services(&services, &named);
        }
        Self { services, named }
    }

    /// Warns if the user has named only some of the services that run a release.
    pub(super) async fn warn_of_split(
        &self,
        context: &Context,
        status: &StatusResponse,
    ) -> Result<(), Failure> {
        let first =
            status.service(self.services[0].as_str()).filter(|_| self.named == self.services);
        // An unfinished push is aborted for all of its services.
        let settled = first.filter(|it| it.active.is_none());
        let Some(release) = settled.and_then(|it| it.completed.as_ref()) else { return Ok(()) };

        let mut left_out = defined_by(release);
        left_out.retain(|name| !self.services.contains(name));
        let mut others = context.service_statuses(&left_out).await?;
        others.retain(|other| other.completed.as_ref().is_some_and(|it| it.id == release.id));
        left_out.retain(|name| others.iter().any(|other| other.service == name.as_str()));
        let Some(other) = others.first() else { return Ok(()) };
        let names: Vec<_> =
            self.services.iter().chain(&left_out).map(ServiceName::as_str).collect();
        render::warn(&format!(
            "this leaves {} on {}. To roll back together, name {}",
            list(&left_out),
            other.version(),
            match release.application_name().filter(|name| !names.contains(name)) {
                Some(name) => format!("the application {name}"),
                None => "each service with --service".to_owned(),
            }
        ));
        Ok(())
    }
}
