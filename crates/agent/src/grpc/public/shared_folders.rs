//! Finds services that name the same persistent folder, but will not see the same files.

use std::collections::BTreeSet;

use api::{Push, refusal::rejected};
use host::sharing::Sharing;
use model::{Release, ServiceName, secrets::list};
use tonic::Status;

use super::dispatch::Dispatcher;
use crate::status::split_data;

impl Dispatcher {
    /// Refuses a release that would give such services different data hosts.
    pub(super) async fn check_one_data_host(
        &self,
        service: &ServiceName,
        release: &Release,
    ) -> Result<(), Status> {
        if !release.needs_data_host(service) {
            return Ok(());
        }
        let fleet = self.status_before_proposal(None).await;
        split_data::check(&fleet, service, release)
            .map_err(|text| rejected(text, Some(split_data::HINT)))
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
