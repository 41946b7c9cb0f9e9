//! The warning about two copies of a service on one persistent folder.

use model::{Release, ServiceName, definition::DataMode};

use crate::v1::ServiceStatus;

impl ServiceStatus {
    /// Warns if `next` would start beside the running release, and no `data` key allows that.
    /// `beside` is the key of a policy that arrives with the release.
    #[must_use]
    pub fn overlap_warning(&self, next: &Release, beside: Option<bool>) -> Option<String> {
        let service: ServiceName = self.service.parse().ok()?;
        let folders = next.service(&service)?.undeclared_data()?;
        let current = Release::try_from(self.completed.clone()?).ok()?;
        current.service(&service)?.persistent()?;

        let overlaps = self.has_second_port
            && self.stopped.is_none()
            && beside.or(self.effective_policy().beside).unwrap_or(true)
            && current.data_mode(&service) != Some(DataMode::Exclusive);
        overlaps.then(|| {
            format!(
                "the old and the new process of {service} will both use the persistent folders {folders}, which can lose writes. \
                 In deployinator.toml, set data = \"exclusive\" to stop the old one first. If two processes are safe, as with \
                 SQLite or uploads, set \"one-host\", or \"per-host\" for a separate folder on each host"
            )
        })
    }
}
