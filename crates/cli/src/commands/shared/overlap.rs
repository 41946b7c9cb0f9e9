//! Confirms a restart during which two processes use one persistent folder.

use model::{Release, ServiceName};

use super::confirm;
use crate::{
    commands::{Context, unless_refused},
    failure::Failure,
    render,
};

pub(crate) async fn confirm_restart(
    context: &Context,
    action: &str,
    services: &[ServiceName],
) -> Result<(), Failure> {
    let mut has_warned = false;
    for service in services {
        let fleet = unless_refused(context.client.status(Some(service)).await)?;
        if let Some(status) = fleet.service(service.as_str())
            && let Some(Ok(release)) = status.completed.clone().map(Release::try_from)
            && let Some(warning) = status.overlap_warning(&release, None, fleet.fleet_level)
        {
            render::warn(&warning);
            has_warned = true;
        }
    }

    if has_warned && confirm::must_confirm() { confirm::prompt(action) } else { Ok(()) }
}
