//! Questions. An answer that is stale is given only when no agent has a better one.

use std::sync::{Mutex, PoisonError};

use model::ServiceName;
use tonic::{Response, Status};

use super::{Client, ClientError};
use crate::{
    Signing,
    answers::Dated,
    refusal,
    v1::{self, deployinator_client::DeployinatorClient as Wire},
};

impl Client {
    /// How the cluster is now.
    ///
    /// # Errors
    /// Refused, or no agent answers.
    pub async fn status(&self, service: Option<&ServiceName>) -> Result<v1::StatusResponse, ClientError> {
        let request = v1::StatusRequest { service: service.map(ToString::to_string) };
        let attempted = service.map_or_else(|| "status".to_owned(), |service| format!("status of {service}"));
        self.read(attempted, async |mut wire: Wire<Signing>| wire.status(request.clone()).await).await
    }

    /// The last rollouts of a service, newest first; all that are kept when `limit` is 0.
    ///
    /// # Errors
    /// Refused, or no agent answers.
    pub async fn history(
        &self,
        service: &ServiceName,
        limit: u32,
    ) -> Result<v1::HistoryResponse, ClientError> {
        let request = v1::HistoryRequest { service: service.to_string(), limit };
        let call = async |mut wire: Wire<Signing>| wire.history(request.clone()).await;
        self.read(format!("history of {service}"), call).await
    }

    /// Who makes up the cluster.
    ///
    /// # Errors
    /// No agent answers.
    pub async fn cluster(&self) -> Result<v1::ClusterShowResponse, ClientError> {
        let call = async |mut wire: Wire<Signing>| wire.cluster_show(v1::ClusterShowRequest {}).await;
        self.read("show the cluster".into(), call).await
    }

    async fn read<R: Dated + crate::Texts>(
        &self,
        attempted: String,
        call: impl AsyncFn(Wire<Signing>) -> Result<Response<R>, Status>,
    ) -> Result<R, ClientError> {
        let stale = Mutex::new(None);
        let fresh = async |wire: Wire<Signing>| {
            let answer = call(wire).await?;
            let Some(why) = answer.get_ref().why_stale() else { return Ok(answer) };
            keep(&stale, answer.into_inner());
            Err(refusal::no_quorum(&why))
        };
        let answer = self.ask_around(attempted, fresh).await;
        match (answer, stale.into_inner().unwrap_or_else(PoisonError::into_inner)) {
            (Err(ClientError::NoQuorum { .. }), Some(kept)) => Ok(kept),
            (answer, _) => answer,
        }
    }
}

/// Keeps the newest of what is old.
fn keep<R: Dated>(kept: &Mutex<Option<R>>, answer: R) {
    let mut kept = kept.lock().unwrap_or_else(PoisonError::into_inner);
    if kept.as_ref().is_none_or(|kept| kept.revision() < answer.revision()) {
        *kept = Some(answer);
    }
}
