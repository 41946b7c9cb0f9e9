//! Proves an AWS identity without a shared secret.
//!
//! The prover signs an STS `GetCallerIdentity` request and gives the [`Proof`] to the verifier. The
//! verifier sends the request, and STS returns the signer's identity. See [`Sts::prove`] and
//! [`Sts::verify`].
//!
//! Guarantees: the verifier never forwards a request supplied by the prover. It builds the request
//! from its own endpoint table and the [`Binding`]. A proof is therefore valid for one challenge,
//! one cluster and one TLS key, within five minutes. STS rejects a signature over anything else.
//!
//! Out of scope: authorization, rate limiting of STS requests, and caching of results. The caller
//! handles these.

mod caller;
mod regions;
mod validate;

use std::{fmt, time::SystemTime};

pub use aws_credential_types::Credentials;
use aws_smithy_runtime_api::client::orchestrator::HttpRequest;
use httpclient::{Client, Url};
use model::ClusterId;
use ports::{Fault, FaultKind, format::hex};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

pub use self::{
    caller::{Caller, IdentityMismatch, Principal},
    validate::Refusal,
};
use super::{
    CALL_TIMEOUT, Session, root_cause,
    signed::{Service, endpoint_override, post, send, sign_request_at},
};
use crate::error::CallError;

/// Maximum response size.
const LIMIT_BYTES: usize = 64 * 1024;

/// The parts of the signed request that the verifier cannot reconstruct.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Proof {
    /// The region of the STS endpoint.
    pub region: String,
    /// The `x-amz-date` header.
    pub date: String,
    /// The `x-amz-security-token` header. Absent for long-term user credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The `authorization` header, which contains the signature.
    pub authorization: String,
}

/// Omits the token and the signature.
impl fmt::Debug for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { region, date, .. } = self;
        f.debug_struct("Proof").field("region", region).field("date", date).finish_non_exhaustive()
    }
}

/// The context to which a proof is bound. Both sides know it, so it is not sent with the proof.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Binding {
    pub cluster: ClusterId,
    /// A random challenge from the verifier, which prevents precomputed proofs.
    pub nonce: [u8; 32],
    /// The SHA-256 of the prover's public key. The verifier takes it from the connection that
    /// carries the proof.
    pub key: [u8; 32],
}

/// A failure to verify a proof.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// The proof is invalid.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The STS request failed. The proof may be valid.
    #[error(transparent)]
    Unavailable(#[from] Fault),
}

/// Creates proofs and verifies them with STS. Needs no credentials of its own.
#[derive(Debug)]
pub struct Sts {
    /// Overrides the regional endpoints.
    endpoint: Option<String>,
    client: Client,
}

impl Session {
    /// Creates an STS client. A proof's signature covers the host name, so the prover and the
    /// verifier must use the same STS endpoint override.
    #[must_use]
    pub fn sts(&self) -> Sts {
        let endpoint = endpoint_override(&self.config, Service::Sts);
        let client =
            if may_use_proxy(endpoint.as_deref()) { Client::new() } else { Client::new().direct() };
        Sts { endpoint, client }
    }

    /// The instance role's credentials, for signing a proof. They come only from the metadata
    /// service, because credentials from the environment or a profile would prove a different
    /// identity.
    ///
    /// # Errors
    /// The session is not on an instance, the instance has no role, or the metadata request failed.
    pub async fn instance_credentials(&self) -> Result<Credentials, Fault> {
        let attempted = "get the credentials of this instance's role";
        let Some(instance) = &self.instance else {
            return Err(Fault::new(
                FaultKind::Permanent,
                attempted,
                "this host is not known to be an instance",
            ));
        };
        let result = match timeout(CALL_TIMEOUT, instance.credentials()).await {
            Ok(result) => result.map_err(|error| CallError::NoCredentials {
                message: root_cause(&error).to_string(),
            }),
            Err(_) => Err(CallError::Timeout),
        };
        result.map_err(|failure| Fault::new(failure.kind(), attempted, failure.summary()))
    }
}

impl Sts {
    /// Signs a proof dated `time`. A host gets its credentials from
    /// [`Session::instance_credentials`].
    ///
    /// # Errors
    /// The region is unknown, or the credentials are unusable.
    pub fn prove(
        &self,
        credentials: Credentials,
        region: &str,
        time: SystemTime,
        binding: &Binding,
    ) -> Result<Proof, Fault> {
        let failed =
            |message: String| Fault::new(FaultKind::Permanent, "sign a proof of identity", message);
        let mut request = self.unsigned_request(region, binding).map_err(failed)?;
        sign_request_at(&mut request, Service::Sts, credentials, region, time).map_err(failed)?;
        let header = |name| request.headers().get(name).map(str::to_owned);
        let proof = Proof {
            region: region.to_owned(),
            date: header("x-amz-date").unwrap_or_default(),
            token: header("x-amz-security-token"),
            authorization: header("authorization").unwrap_or_default(),
        };
        // Report a malformed proof locally, before the verifier rejects it.
        proof.check(time).map_err(|refusal| failed(refusal.to_string()))?;
        Ok(proof)
    }

    /// Validates the proof locally, then asks STS for the signer's identity.
    ///
    /// An agent learns its own identity by verifying its own proof.
    ///
    /// # Errors
    /// See [`VerifyError`].
    pub async fn verify(&self, proof: &Proof, binding: &Binding) -> Result<Caller, VerifyError> {
        proof.check(SystemTime::now())?;
        let partition = regions::find(&proof.region)?.name;
        let response = self.call_sts(proof, binding).await;
        let caller = response.and_then(|response| {
            Caller::read(&response, partition).ok_or(CallError::Unreadable { status: 200 })
        });
        match caller {
            Ok(caller) => Ok(caller?),
            Err(error) if error.is_auth_failure() => {
                Err(Refusal::Signature(error.summary()).into())
            }
            Err(error) => {
                let attempted = format!("ask STS in {} who signed a proof", proof.region);
                Err(Fault::new(error.kind(), attempted, error.summary()).into())
            }
        }
    }

    /// Builds the unsigned request, which must be identical for the prover and the verifier.
    fn unsigned_request(&self, region: &str, binding: &Binding) -> Result<HttpRequest, String> {
        let regional = regions::find(region).map_err(|refusal| refusal.to_string())?.url(region);
        let form = "Action=GetCallerIdentity&Version=2011-06-15".to_owned();
        let content_type = "application/x-www-form-urlencoded; charset=utf-8";
        let mut request = post(self.endpoint.as_deref().unwrap_or(&regional), content_type, form)?;
        let headers = request.headers_mut();
        // Request JSON because its parser is strict. The SDK's XML parser accepts malformed input.
        headers.insert("accept", "application/json");
        headers.insert("x-deployinator-cluster", binding.cluster.to_string());
        headers.insert("x-deployinator-key", hex(&binding.key));
        headers.insert("x-deployinator-nonce", hex(&binding.nonce));
        Ok(request)
    }

    /// Sends the request to STS. The client follows no redirects, and uses the host's trusted CAs.
    async fn call_sts(&self, proof: &Proof, binding: &Binding) -> Result<Vec<u8>, CallError> {
        let request = self
            .unsigned_request(&proof.region, binding)
            .and_then(|request| with_signature(request, proof));
        let request = request.map_err(|message| CallError::Transport { message })?;
        let result = timeout(CALL_TIMEOUT, send(&self.client, request, LIMIT_BYTES)).await;
        let (response, bytes) = result.unwrap_or(Err(CallError::Timeout))?;
        match response.status().as_u16() {
            200 if bytes.len() > LIMIT_BYTES => Err(CallError::Unreadable { status: 200 }),
            200 => Ok(bytes),
            status => Err(CallError::read(status, &String::from_utf8_lossy(&bytes))),
        }
    }
}

/// Allows a proxy only for https, which the proxy merely tunnels. Over plain http, it could forge
/// the STS response. All regional endpoints use https.
fn may_use_proxy(endpoint_override: Option<&str>) -> bool {
    endpoint_override.is_none_or(|url| Url::parse(url).is_ok_and(|url| url.is_https()))
}

/// Adds the proof's signature headers to the request.
fn with_signature(mut request: HttpRequest, proof: &Proof) -> Result<HttpRequest, String> {
    let Proof { date, token, authorization, .. } = proof;
    let headers = [
        ("x-amz-date", Some(date)),
        ("x-amz-security-token", token.as_ref()),
        ("authorization", Some(authorization)),
    ];
    for (name, value) in headers {
        if let Some(value) = value {
            let added = request.headers_mut().try_insert(name, value.clone());
            added.map_err(|error| root_cause(&error).to_string())?;
        }
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_https_goes_through_a_proxy() {
        assert!(may_use_proxy(None) && may_use_proxy(Some("https://sts.example")));
        assert!(!may_use_proxy(Some("http://sts.example")) && !may_use_proxy(Some("sts.example")));
    }
}
