//! The calls that only the system has.

use std::time::Duration;

use model::fleet::Operator;

use super::{
    Client, ClientError,
    calls::{Attempted, history_of},
};
use crate::{
    Call, SYSTEM, Signing,
    v1::{self, deployinator_client::DeployinatorClient as Wire},
};

/// How long a watch waits for an agent or a quorum: a trial boot and the way back, with the default deadlines.
pub(super) const PATIENCE: Duration = Duration::from_secs(30 * 60);

impl Client {
    /// Begins a rolling reboot.
    ///
    /// # Errors
    /// Refused, no quorum, no agent answers, or the answer was lost.
    pub async fn reboot(&self, if_needed: bool, by: Operator) -> Result<v1::PushResponse, ClientError> {
        let request = v1::RebootRequest { by: Some(by.into()), if_needed };
        let call = async |mut wire: Wire<Signing>| wire.reboot(request.clone()).await;
        self.call(Attempted::change(Call::Reboot, "reboot the hosts".into(), history_of(SYSTEM)), call).await
    }

    /// Calls the preferred agent as its witness, over a new connection. Returns its nonce, if it needs a witness.
    ///
    /// # Errors
    /// Refused, or the agent does not answer.
    pub async fn witness(&self, request: v1::WitnessRequest) -> Result<String, ClientError> {
        let call = async |mut wire: Wire<Signing>| wire.witness(request.clone()).await;
        let attempted = Attempted::question(Call::Witness, "act as a witness".into());
        Ok(self.pinned(None).call(attempted, call).await?.nonce)
    }
}
