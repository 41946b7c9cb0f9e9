//! Restores the hosts' copies of the current release when it is uploaded again. Such a push starts
//! no rollout, so nothing else makes the hosts check them.

use std::{sync::Arc, time::Duration};

use api::v1::CheckRequest;
use model::{ReleaseId, ServiceName};
use ports::{ReleaseStore as _, fault::Chain};
use tonic::Status;

use super::{Distribution, Key, LEADER_TIMEOUT, survey::MAX_SURVEYED};

/// Long enough to hash and download a large release.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(600);

impl Distribution {
    /// If this is the service's current release, asks its hosts to repair their copies, in the
    /// background.
    pub(super) fn request_repairs(self: &Arc<Self>, (service, release): Key) {
        let this = self.clone();
        self.context.tasks.spawn("release repair", async move {
            let Ok(info) = this.describe(&service, LEADER_TIMEOUT).await else { return };
            if info.last_completed.as_ref() != Some(&release) {
                return;
            }
            let service = service.to_string();
            let release = release.to_string();
            let request = CheckRequest { service, release, repair: true, ..Default::default() };
            for hosts in info.hosts.chunks(MAX_SURVEYED) {
                this.survey(hosts, &request, REPAIR_TIMEOUT).await;
            }
        });
    }

    /// Fetches the service's current release again if this host's copy is damaged or missing.
    pub(super) async fn repair(&self, service: &ServiceName, id: &ReleaseId) -> Result<(), Status> {
        // Any host can send this request, so the leader must confirm the release.
        let info = self.describe(service, LEADER_TIMEOUT).await?;
        if let Some(release) =
            info.pushed.get(id).filter(|_| info.last_completed.as_ref() == Some(id))
            && self.store(service)?.verify(id).await.is_err()
            && let Err(fault) = self.copy_spare(service, release).await
        {
            tracing::warn!(release = %id, "cannot repair a release: {}", Chain(&fault));
        }
        Ok(())
    }
}
