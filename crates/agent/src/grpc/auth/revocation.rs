//! Detects that the caller of an open call has lost the role for it.

use api::Call;
use model::ServiceName;
use tonic::{Request, Status};

use super::principal::{Presented, RemoteEnd};

/// The credentials of a long call. The connection itself closes only if its caller is no longer authenticated at all.
pub(crate) struct RoleWatch {
    call: Call,
    presented: Option<Presented>,
}

impl RoleWatch {
    pub(crate) fn new<M>(call: Call, request: &Request<M>) -> Self {
        Self { call, presented: request.extensions().get::<RemoteEnd>().map(|end| end.presented.clone()) }
    }

    /// Returns the refusal once a reload has taken the role for `service` away.
    pub(crate) async fn revoked(&self, service: &ServiceName) -> Status {
        if let Some(presented @ Presented::Certificate(_, configuration)) = &self.presented {
            let mut reloads = configuration.reloads();
            loop {
                if let Err(refusal) =
                    presented.principal().check_role(self.call.rules().role, Some(service.as_str()))
                {
                    return refusal;
                }
                if reloads.changed().await.is_err() {
                    break;
                }
            }
        }
        std::future::pending().await
    }
}
