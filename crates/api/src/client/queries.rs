//! Read-only queries. A stale response is returned only if no agent has a current one.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{Mutex, PoisonError},
};

use model::ServiceName;
use tonic::{Response, Status};

use super::{Client, ClientError};
use crate::{
    Signing, refusal,
    responses::MaybeStale,
    v1::{self, deployinator_client::DeployinatorClient as Stub},
};

impl Client {
    /// Returns the status of one service, or of all.
    ///
    /// # Errors
    /// Fails if the request is refused, or no agent is reachable.
    pub async fn status(
        &self,
        service: Option<&ServiceName>,
    ) -> Result<v1::StatusResponse, ClientError> {
        let request =
            v1::StatusRequest { service: service.map(ToString::to_string), brief: self.is_brief };
        let attempted =
            service.map_or_else(|| "status".to_owned(), |service| format!("status of {service}"));
        let call = async |mut stub: Stub<Signing>| stub.status(request.clone()).await;
        let mut status = self.read(attempted, call).await?;
        status.ungroup();

        if status.dynamic_inventory && !status.stale {
            let hosts =
                status.with_system().flat_map(|it| &it.hosts).filter(|it| it.silent_ms.is_none());
            let addresses: BTreeSet<SocketAddr> =
                hosts.filter_map(|it| it.address.parse().ok()).collect();
            *self.agents.current_hosts.lock().unwrap_or_else(PoisonError::into_inner) =
                Vec::from_iter(addresses);
        }
        Ok(status)
    }

    /// The agents of the reachable hosts in the last [status](Self::status). Empty unless the fleet
    /// has a dynamic inventory.
    #[must_use]
    pub fn current_hosts(&self) -> Vec<SocketAddr> {
        self.agents.current_hosts.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns a service's latest rollouts, newest first. A `limit` of 0 returns all retained
    /// rollouts.
    ///
    /// # Errors
    /// Fails if the request is refused, or no agent is reachable.
    pub async fn history(
        &self,
        service: &ServiceName,
        limit: u32,
    ) -> Result<v1::HistoryResponse, ClientError> {
        let request =
            v1::HistoryRequest { service: service.to_string(), limit, brief: self.is_brief };
        let call = async |mut stub: Stub<Signing>| stub.history(request.clone()).await;
        self.read(format!("history of {service}"), call).await
    }

    /// Returns the cluster's membership.
    ///
    /// # Errors
    /// Fails if no agent is reachable.
    pub async fn cluster(&self) -> Result<v1::ClusterShowResponse, ClientError> {
        let call =
            async |mut stub: Stub<Signing>| stub.cluster_show(v1::ClusterShowRequest {}).await;
        self.read("show the cluster".into(), call).await
    }

    pub(super) async fn read<R: MaybeStale + crate::Texts>(
        &self,
        attempted: String,
        call: impl AsyncFn(Stub<Signing>) -> Result<Response<R>, Status>,
    ) -> Result<R, ClientError> {
        self.retry(|| self.read_once(attempted.clone(), &call), R::why_stale).await
    }

    async fn read_once<R: MaybeStale + crate::Texts>(
        &self,
        attempted: String,
        call: &impl AsyncFn(Stub<Signing>) -> Result<Response<R>, Status>,
    ) -> Result<R, ClientError> {
        let stale = Mutex::new(None);
        let fresh = async |stub: Stub<Signing>| {
            let response = call(stub).await?;
            let Some(why) = response.get_ref().why_stale() else { return Ok(response) };
            keep_newest(&stale, response.into_inner());
            Err(refusal::no_quorum(&why))
        };
        let response = self.hedge(attempted, fresh).await;
        match (response, stale.into_inner().unwrap_or_else(PoisonError::into_inner)) {
            (Err(ClientError::NoQuorum { .. }), Some(newest)) => Ok(newest),
            (response, _) => response.inspect(|_| self.end_outage()),
        }
    }
}

/// Keeps the stale response with the highest revision, from an agent that reaches a majority if
/// there is one.
fn keep_newest<R: MaybeStale>(newest: &Mutex<Option<R>>, response: R) {
    let mut newest = newest.lock().unwrap_or_else(PoisonError::into_inner);
    let rank = |it: &R| (it.reaches_majority(), it.revision());
    if newest.as_ref().is_none_or(|newest| rank(newest) < rank(&response)) {
        *newest = Some(response);
    }
}
