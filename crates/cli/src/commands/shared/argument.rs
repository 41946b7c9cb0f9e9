//! Resolves an argument that names a service or an application. A service wins, because scripts
//! used its name first. `--service` always names a service, so it is not resolved.

use api::v1::{ServiceStatus, StatusResponse};
use model::{ServiceName, secrets::list};

use super::lookup;
use crate::{
    args::ServiceArg,
    commands::{Context, unless_refused},
    failure::Failure,
    render,
};

impl Context {
    /// Like [`Self::find_application`], for a query, whose own call reports an error or waits.
    pub(crate) async fn application(&self, name: Option<&ServiceName>) -> Option<StatusResponse> {
        self.find_application(name).await.ok().flatten()
    }

    /// The status of the application that the argument means, if it means one.
    pub(crate) async fn find_application(
        &self,
        name: Option<&ServiceName>,
    ) -> Result<Option<StatusResponse>, Failure> {
        let Some(name) = name.filter(|name| !name.is_system()) else { return Ok(None) };
        let status = unless_refused(self.client.status(None).await)?;
        let is_listed = status.service(name.as_str()).is_some();
        let status = narrow(status, name.as_str());
        if status.services.is_empty() {
            return Ok(None);
        }
        // A removed service is not listed, but it still has a history.
        if !is_listed && unless_refused(self.client.status(Some(name)).await)?.services.is_empty() {
            return Ok(Some(status));
        }

        let left_out = names(&status, |it| it.service != name.as_str());
        if !left_out.is_empty() {
            render::warn(&format!(
                "{name} means the service, not the application, so this leaves out {}. To include them, omit the name in the project's folder",
                list(&left_out)
            ));
        }
        Ok(None)
    }

    /// Like [`Self::services_where`], but the argument may name an application.
    pub(crate) async fn select(
        &self,
        argument: &ServiceArg,
        mut applies: impl FnMut(&ServiceStatus) -> bool,
    ) -> Result<Vec<ServiceName>, Failure> {
        let Some(mut status) = self.find_application(argument.named.as_ref()).await? else {
            return self.services_where(argument.name(), applies).await;
        };
        // A service that the manifest has dropped runs old code, so it must not come first.
        let whole = status.clone();
        status.services.sort_by_key(|it| whole.applications()[0].has_dropped(it));

        let mut services = names(&status, |_| true);
        super::application::check_owner(&status, &services)?;
        let first = services[..1].to_vec();
        services.retain(|name| status.service(name.as_str()).is_some_and(&mut applies));
        Ok(if services.is_empty() { first } else { services })
    }

    /// Like [`Self::select`], but leaves out the services that the application has dropped.
    pub(crate) async fn select_defined(
        &self,
        argument: &ServiceArg,
    ) -> Result<Vec<ServiceName>, Failure> {
        let Some(status) = self.find_application(argument.named.as_ref()).await? else {
            return self.services(argument.name()).await;
        };
        let application = &status.applications()[0];
        for name in names(&status, |it| it.stopped.is_some() && application.has_dropped(it)) {
            render::warn(&format!(
                "{} no longer defines {name}, so it stays stopped. To start it anyway: `deployinator start {name}`",
                application.title()
            ));
        }

        let services = names(&status, |it| !application.has_dropped(it));
        super::application::check_owner(&status, &services)?;
        Ok(services)
    }

    /// Adds the fleet's applications to the refusal of an unknown service.
    pub(crate) async fn explain_unknown_service(&self, failure: &mut Failure) {
        let (api::FailureKind::UnknownService(name), None) = (&failure.kind, &failure.fleet) else {
            return;
        };
        let Ok(status) = self.client.status(None).await else { return };

        let applications = lookup::applications_suffix(&status);
        let own = names(&narrow(status, name), |_| true);
        if own.is_empty() {
            failure.text += &applications;
        } else {
            failure.next = Some(format!(
                "{name} is an application. Name one of its services ({}), or omit the name in the project's folder",
                list(&own)
            ));
        }
    }

    /// Replaces each application with those of its services to which the command applies. If it
    /// applies to none, all are kept, so that the command can say why.
    pub(crate) async fn expand(
        &self,
        arguments: &[ServiceName],
        applies: impl Fn(&ServiceStatus) -> bool,
    ) -> Vec<ServiceName> {
        let mut services = Vec::new();
        for name in arguments {
            services.extend(services_of(name, self.application(Some(name)).await, &applies));
        }
        services
    }
}

/// The services that `name` means. Of an `application`, those that `applies` selects, or else all.
pub(crate) fn services_of(
    name: &ServiceName,
    application: Option<StatusResponse>,
    applies: impl Fn(&ServiceStatus) -> bool,
) -> Vec<ServiceName> {
    match application {
        Some(status) if status.services.iter().any(&applies) => names(&status, &applies),
        Some(status) => names(&status, |_| true),
        None => vec![name.clone()],
    }
}

/// Keeps only the application's services, in the order of its manifest.
pub(crate) fn narrow(mut status: StatusResponse, application: &str) -> StatusResponse {
    let own = status.applications().into_iter().filter(|it| it.name == Some(application));
    let services = own.flat_map(|it| it.services).cloned().collect();
    status.removals.retain(|it| it.application.as_deref() == Some(application));
    StatusResponse { services, system: None, ..status }
}

pub(crate) fn names(
    status: &StatusResponse,
    keep: impl Fn(&ServiceStatus) -> bool,
) -> Vec<ServiceName> {
    status.services.iter().filter(|it| keep(it)).filter_map(|it| it.service.parse().ok()).collect()
}
