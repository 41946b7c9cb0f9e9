//! The port for a cloud's identity proofs.

use std::net::IpAddr;

use model::key::Owner;
use tls::Binding;

/// Proves and verifies identities through the cloud that the fleet runs in.
#[ports::async_trait]
pub(crate) trait CloudIdentity: Send + Sync {
    /// A proof of this instance's identity, bound to one key and one connection.
    async fn prove(&self, binding: Binding) -> Result<String, String>;

    /// Asks the cloud to confirm this instance's own identity, and describes it.
    async fn check(&self) -> Result<String, String>;

    /// Verifies a proof that came from `peer_ip`, and returns its owner.
    async fn verify(&self, proof: &str, binding: Binding, peer_ip: IpAddr)
    -> Result<Owner, String>;
}
