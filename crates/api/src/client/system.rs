//! Calls specific to `@system`.

use std::time::Duration;

use model::fleet::Operator;

use super::{
    Client, ClientError,
    calls::{CallInfo, history_command},
};
use crate::{
    Call, SYSTEM, Signing,
    v1::{self, deployinator_client::DeployinatorClient as Stub},
};

/// How long a watch waits for an agent or a quorum. Covers a trial boot and its rollback with the
/// default deadlines.
pub(super) const WATCH_TIMEOUT: Duration = Duration::from_secs(30 * 60);

impl Client {
    /// Begins a rolling reboot.
    ///
    /// # Errors
    /// Fails if the request is refused, there is no quorum, no agent is reachable, or the response
    /// is lost.
    pub async fn reboot(
        &self,
        if_needed: bool,
        by: Operator,
    ) -> Result<v1::PushResponse, ClientError> {
        let request = v1::RebootRequest { by: Some(by.into()), if_needed };
        let call = async |mut stub: Stub<Signing>| stub.reboot(request.clone()).await;
        self.call(
            CallInfo::change(Call::Reboot, "reboot the hosts".into(), history_command(SYSTEM)),
            call,
        )
        .await
    }

    /// Proves that the preferred agent is reachable during a system change, by calling it over a
    /// new connection. Returns the agent's nonce if it is waiting for such a witness.
    ///
    /// # Errors
    /// Fails if the request is refused, or the agent is unreachable.
    pub async fn witness(&self, request: v1::WitnessRequest) -> Result<String, ClientError> {
        let call = async |mut stub: Stub<Signing>| stub.witness(request.clone()).await;
        let info = CallInfo::query(Call::Witness, "act as a witness".into());
        Ok(self.pinned(None).call(info, call).await?.nonce)
    }
}
