//! Raw gRPC calls to one agent, and the metadata of its errors.

use std::net::SocketAddr;

use anyhow::Result;
use api::v1::{self, deployinator_client::DeployinatorClient};
use demo::trust;
use tonic::Status;

/// A client of the agent at `address`.
pub async fn client(address: SocketAddr) -> Result<DeployinatorClient<api::Signing>> {
    let channel = trust::connect(address).await?;
    Ok(DeployinatorClient::new(channel).max_decoding_message_size(api::MESSAGE_LIMIT_BYTES))
}

/// The operator that test requests are attributed to.
#[must_use]
pub fn test_operator(reason: &str) -> Option<v1::Operator> {
    Some(v1::Operator { name: "test".into(), reason: reason.into(), caller: None })
}

/// The exit code that a refusal carries.
#[must_use]
pub fn exit_code_of(refusal: &Status) -> Option<u8> {
    refusal.metadata().get("deployinator-exit")?.to_str().ok()?.parse().ok()
}

/// The next step that a refusal names.
#[must_use]
pub fn next_step_of(refusal: &Status) -> Option<String> {
    Some(refusal.metadata().get("deployinator-next")?.to_str().ok()?.to_owned())
}
