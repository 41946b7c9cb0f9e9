//! Finds services that name the same persistent folder, but will not see the same files.

use std::collections::BTreeSet;

use api::{Push, refusal::rejected};
use config::Definition;
use host::sharing::Sharing;
use model::{Release, ServiceName, secrets::list};
use tonic::Status;

use super::dispatch::Dispatcher;

impl Dispatcher {
    /// Refuses a push that would give such services different data hosts.
    pub(super) async fn check_one_data_host(
        &self,
        push: &Push,
        release: &Release,
    ) -> Result<(), Status> {
        if !push.services().any(|service| release.needs_data_host(service)) {
            return Ok(());
        }
        let fleet = self.status_before_proposal(None).await;
        let definition = |name| Definition::of(release, name, &BTreeSet::new()).unwrap_or_default();

        for name in push.services().filter(|service| release.needs_data_host(service)) {
            let new = fleet.service(name.as_str()).filter(|it| it.data_host.is_none());
            // The fleet itself refuses several hosts.
            let Some([own]) = new.map(|it| it.hosts.as_slice()) else { continue };
            for other in release.services().map(|it| &it.name) {
                let mut hosts = fleet.service(other.as_str()).into_iter().flat_map(|it| &it.hosts);
                if let Some(elsewhere) = hosts.find(|it| !it.stands_by && it.host != own.host)
                    && let Some(folder) = definition(name).common_folder(&definition(other))
                {
                    let text = format!(
                        "{name} on {} and {other} on {} both have the persistent folder {}",
                        own.host,
                        elsewhere.host,
                        folder.display()
                    );
                    let hint = "run both only on the host that has the data, or rename one folder";
                    return Err(rejected(text, Some(hint)));
                }
            }
        }
        Ok(())
    }

    pub(super) async fn sharing_warnings(&self, push: &Push, release: &Release) -> Vec<String> {
        let sharing = Sharing::of(release);
        if push.services().all(|service| sharing.partners(service).is_empty()) {
            return Vec::new();
        }
        let fleet = self.status_before_proposal(None).await;
        let hosts_of = |service: &ServiceName| -> BTreeSet<&str> {
            let hosts =
                fleet.service(service.as_str()).into_iter().flat_map(|status| &status.hosts);
            hosts.map(|status| status.host.as_str()).collect()
        };
        let mut warnings = Vec::new();
        for service in push.services() {
            for (folder, other) in sharing.partners(service) {
                let folder = folder.display();
                let own_hosts = hosts_of(service);
                let other_hosts = hosts_of(other);
                if other_hosts.is_empty() {
                    continue;
                }
                let is_repeated = service > other && push.services().any(|pushed| pushed == other);
                if !is_repeated && own_hosts.union(&other_hosts).count() > 1 {
                    warnings.push(format!(
                        "each host has its own persistent folder {folder}, so {service} ({}) and {other} ({}) share \
                         files only on the same host. Run both on one host, or keep the data on a server",
                        list(own_hosts),
                        list(other_hosts)
                    ));
                }
            }
        }
        warnings
    }
}
