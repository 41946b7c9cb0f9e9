//! Calls for secrets.

use std::{net::SocketAddr, sync::Arc};

use model::{HostId, ServiceName, secrets::BatchId};

use super::{Client, ClientError, calls::CallInfo};
use crate::{
    Call, Signing,
    v1::{self, deployinator_client::DeployinatorClient as Stub},
};

impl Client {
    /// A random id for a batch: the secret values that are set together.
    #[must_use]
    pub fn new_batch() -> BatchId {
        rand::random::<u128>().into()
    }

    /// Lists the names and grants of one service's secrets, or of all.
    ///
    /// # Errors
    /// Fails if the request is refused, or no agent is reachable.
    pub async fn secrets(
        &self,
        service: Option<&ServiceName>,
    ) -> Result<v1::ListSecretsResponse, ClientError> {
        let request = v1::ListSecretsRequest { service: service.map(ToString::to_string) };
        let call = async |mut stub: Stub<Signing>| stub.list_secrets(request.clone()).await;
        self.read("list the secrets".into(), call).await
    }

    /// Sends values to `host`, and to no other. Returns `None` if that would need TLS, which this
    /// client lacks.
    pub async fn store_secrets(
        &self,
        (host, address): (&HostId, SocketAddr),
        service: &ServiceName,
        values: &[v1::SecretValue],
    ) -> Option<Result<(), ClientError>> {
        let request = v1::StoreSecretsRequest {
            service: service.to_string(),
            host: host.to_string(),
            values: values.to_vec(),
        };
        let mut first_error = None;
        for agents in self.agents.routes_to(host, address) {
            let client = Self { agents: Arc::new(agents), ..self.clone() };
            let call = async |mut stub: Stub<Signing>| stub.store_secrets(request.clone()).await;
            match client
                .call(
                    CallInfo::query(Call::StoreSecrets, format!("send the secrets to {host}")),
                    call,
                )
                .await
            {
                Ok(_) => return Some(Ok(())),
                Err(error) => drop(first_error.get_or_insert(error)),
            }
        }
        first_error.map(Err)
    }

    /// Changes the secrets of services.
    ///
    /// # Errors
    /// Fails if the request is refused, there is no quorum, no agent is reachable, or the response
    /// is lost.
    pub async fn change_secrets(
        &self,
        request: &v1::ChangeSecretsRequest,
    ) -> Result<v1::ChangeSecretsResponse, ClientError> {
        let call = async |mut stub: Stub<Signing>| stub.change_secrets(request.clone()).await;
        let action = format!("change the secrets of {}", request.service);
        let check_command = format!("`deployinator secrets list --service {}`", request.service);
        self.call(CallInfo::change(Call::ChangeSecrets, action, check_command), call).await
    }
}
