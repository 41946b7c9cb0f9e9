//! Passes the system machine's requests to the services' machines, and their status back.

use std::collections::BTreeMap;

use model::{Fence, ServiceName, host::ServiceStatus};
use tokio::sync::watch;

/// The connection between the system machine and the services' machines. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Suspensions {
    /// The services that must be down. `None` until that is known, so that a restarted agent does
    /// not start them too early.
    pub(crate) requests: watch::Sender<Option<BTreeMap<ServiceName, Fence>>>,
    pub(super) statuses: watch::Sender<BTreeMap<ServiceName, ServiceStatus>>,
}

impl Suspensions {
    /// Suspends these services, and resumes all others.
    pub fn request(&self, suspended: BTreeMap<ServiceName, Fence>) {
        self.requests.send_if_modified(|current| current.replace(suspended) != *current);
    }

    pub(crate) fn report(&self, service: &ServiceName, status: &ServiceStatus) {
        self.statuses.send_if_modified(|all| {
            all.insert(service.clone(), status.clone()).as_ref() != Some(status)
        });
    }
}
