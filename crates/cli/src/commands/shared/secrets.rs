//! Queries about secrets, for the warnings of other commands.

use std::collections::BTreeSet;

use api::{Client, v1};
use model::{HostId, ServiceName};

use crate::{commands::unless_refused, render::warn};

/// One line per service, which advises rotating the secrets that the host may know.
pub(crate) fn to_rotate(services: &[v1::ServiceSecrets], host: &HostId) -> Vec<String> {
    let line = |service: &v1::ServiceSecrets| {
        service
            .hosts
            .iter()
            .find(|it| it.host == host.as_str() && (it.granted || it.runs_with_secrets))?;
        let names: BTreeSet<&str> = service.secrets.iter().map(|it| it.name.as_str()).collect();
        let names = Vec::from_iter(names).join(", ");
        (!names.is_empty()).then(|| {
            format!(
                "{host} had these secrets of {}; rotate them if you no longer trust it: {names}",
                service.service
            )
        })
    };
    services.iter().filter_map(line).collect()
}

/// Like [`to_rotate`], for a host that is about to be removed or banned. Empty if the agents are
/// too old to have secrets.
pub(crate) async fn known_to(client: &Client, host: &HostId) -> Vec<String> {
    match unless_refused(client.secrets(None).await) {
        Ok(listed) => to_rotate(&listed.services, host),
        // A ban is urgent, so it does not wait for this list.
        Err(error) => {
            warn(&format!(
                "change any secrets that {host} knows. They are unknown: {}",
                error.text
            ));
            Vec::new()
        }
    }
}

/// The names of the service's staged changes. Empty if the agents are too old to have secrets.
pub(crate) async fn staged(client: &Client, service: &ServiceName) -> Vec<String> {
    let listed = client.secrets(Some(service)).await.unwrap_or_default();
    let secrets = listed.services.into_iter().flat_map(|it| it.secrets);
    secrets.filter(|it| it.state == "staged").map(|it| it.name).collect()
}
