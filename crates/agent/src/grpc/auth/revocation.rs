//! Detects that the caller of an open call has lost the role for it.

use api::Call;
use model::ServiceName;
use tonic::{Request, Status};

use super::principal::{PeerAuth, RemoteEnd};

/// Rechecks the caller's role during a long-running call. Losing a role does not close the
/// connection; only losing authentication does.
pub(crate) struct RoleWatch {
    call: Call,
    auth: Option<PeerAuth>,
}

impl RoleWatch {
    pub(crate) fn new<M>(call: Call, request: &Request<M>) -> Self {
        Self {
            call,
            auth: request.extensions().get::<RemoteEnd>().map(|remote| remote.auth.clone()),
        }
    }

    /// Waits until a configuration reload removes the caller's role for `service`, then returns the
    /// error to send.
    pub(crate) async fn revoked(&self, service: &ServiceName) -> Status {
        if let Some(auth @ PeerAuth::Certificate(_, configuration)) = &self.auth {
            let mut reloads = configuration.reloads();
            loop {
                if let Err(refusal) =
                    auth.principal().check_role(self.call.rules().role, Some(service.as_str()))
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
