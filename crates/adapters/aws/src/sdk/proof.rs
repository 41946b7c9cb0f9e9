//! Proves an AWS identity without a shared secret.
//!
//! The prover signs an STS `GetCallerIdentity` request and gives the [`Proof`] to the verifier. The verifier sends the
//! request, and STS returns the signer's identity. See [`Sts::prove`] and [`Sts::verify`].
//!
//! Guarantees: the verifier never forwards a request supplied by the prover. It builds the request from its own
//! endpoint table and the [`Binding`]. A proof is therefore valid for one challenge, one cluster and one TLS key, within
//! five minutes. STS rejects a signature over anything else.
//!
//! Out of scope: authorization, rate limiting of STS requests, and caching of results. The caller handles these.

mod caller;
mod claim;
mod regions;

use std::{fmt, time::SystemTime};

pub use aws_credential_types::Credentials;
use aws_smithy_runtime_api::client::orchestrator::HttpRequest;
use httpclient::{Client, Url};
use model::ClusterId;
use ports::{Fault, FaultKind};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

pub use self::{
    caller::{Caller, Principal, Stranger},
    claim::Refusal,
};
use super::{
    CALL_LIMIT, Session, root,
    signed::{Service, own_endpoint, post, send, signed_at},
};
use crate::trouble::Trouble;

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
    /// The SHA-256 of the prover's public key. The verifier takes it from the connection that carries the proof.
    pub key: [u8; 32],
}

/// A failure to verify a proof.
#[derive(Debug, thiserror::Error)]
pub enum Unproven {
    /// The proof is invalid.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The STS request failed. The proof may be valid.
    #[error(transparent)]
    Unanswered(#[from] Fault),
}

/// Creates proofs and verifies them with STS. Needs no credentials of its own.
#[derive(Debug)]
pub struct Sts {
    /// Overrides the regional endpoints.
    own: Option<String>,
    client: Client,
}

impl Session {
    /// The signature covers the host name, so the prover and the verifier must use the same STS endpoint override.
    #[must_use]
    pub fn sts(&self) -> Sts {
        let own = own_endpoint(&self.config, Service::Sts);
        let client = if may_use_proxy(own.as_deref()) { Client::new() } else { Client::new().direct() };
        Sts { own, client }
    }

    /// The instance role's credentials, for signing a proof. They come only from the metadata service, because
    /// credentials from the environment or a profile would prove a different identity.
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
        let found = match timeout(CALL_LIMIT, instance.credentials()).await {
            Ok(found) => found.map_err(|error| Trouble::NoCredentials { words: root(&error).to_string() }),
            Err(_) => Err(Trouble::Late),
        };
        found.map_err(|trouble| Fault::new(trouble.kind(), attempted, trouble.plain()))
    }
}

impl Sts {
    /// Signs a proof dated `time`. A host gets its credentials from [`Session::instance_credentials`].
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
        let failed = |words: String| Fault::new(FaultKind::Permanent, "sign a proof of identity", words);
        let mut question = self.question(region, binding).map_err(failed)?;
        signed_at(&mut question, Service::Sts, credentials, region, time).map_err(failed)?;
        let said = |name| question.headers().get(name).map(str::to_owned);
        let proof = Proof {
            region: region.to_owned(),
            date: said("x-amz-date").unwrap_or_default(),
            token: said("x-amz-security-token"),
            authorization: said("authorization").unwrap_or_default(),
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
    /// See [`Unproven`].
    pub async fn verify(&self, proof: &Proof, binding: &Binding) -> Result<Caller, Unproven> {
        proof.check(SystemTime::now())?;
        let partition = regions::find(&proof.region)?.name;
        let answer = self.answer(proof, binding).await;
        let caller = answer
            .and_then(|answer| Caller::read(&answer, partition).ok_or(Trouble::Unreadable { status: 200 }));
        match caller {
            Ok(caller) => Ok(caller?),
            Err(trouble) if trouble.blames_the_signer() => Err(Refusal::Signature(trouble.plain()).into()),
            Err(trouble) => {
                let attempted = format!("ask STS in {} who signed a proof", proof.region);
                Err(Fault::new(trouble.kind(), attempted, trouble.plain()).into())
            }
        }
    }

    /// Builds the unsigned request, which must be identical for the prover and the verifier.
    fn question(&self, region: &str, binding: &Binding) -> Result<HttpRequest, String> {
        let regional = regions::find(region).map_err(|refusal| refusal.to_string())?.url(region);
        let form = "Action=GetCallerIdentity&Version=2011-06-15".to_owned();
        let content_type = "application/x-www-form-urlencoded; charset=utf-8";
        let mut request = post(self.own.as_deref().unwrap_or(&regional), content_type, form)?;
        let headers = request.headers_mut();
        // Request JSON because its parser is strict. The SDK's XML parser accepts malformed input.
        headers.insert("accept", "application/json");
        headers.insert("x-deployinator-cluster", binding.cluster.to_string());
        headers.insert("x-deployinator-key", hex(&binding.key));
        headers.insert("x-deployinator-nonce", hex(&binding.nonce));
        Ok(request)
    }

    /// Sends the request to STS. The client follows no redirects, and uses the host's trusted CAs.
    async fn answer(&self, proof: &Proof, binding: &Binding) -> Result<Vec<u8>, Trouble> {
        let question = self.question(&proof.region, binding).and_then(|question| filled(question, proof));
        let question = question.map_err(|words| Trouble::Cut { words })?;
        let answer = timeout(CALL_LIMIT, send(&self.client, question, LIMIT_BYTES)).await;
        let (response, bytes) = answer.unwrap_or(Err(Trouble::Late))?;
        match response.status().as_u16() {
            200 if LIMIT_BYTES < bytes.len() => Err(Trouble::Unreadable { status: 200 }),
            200 => Ok(bytes),
            status => Err(Trouble::read(status, &String::from_utf8_lossy(&bytes))),
        }
    }
}

/// A proxy only tunnels https, which all regional endpoints use. It could forge a response over plain http.
fn may_use_proxy(own_endpoint: Option<&str>) -> bool {
    own_endpoint.is_none_or(|url| Url::parse(url).is_ok_and(|url| url.is_https()))
}

/// Adds the proof's signature headers to the request.
fn filled(mut question: HttpRequest, proof: &Proof) -> Result<HttpRequest, String> {
    let Proof { date, token, authorization, .. } = proof;
    let said = [
        ("x-amz-date", Some(date)),
        ("x-amz-security-token", token.as_ref()),
        ("authorization", Some(authorization)),
    ];
    for (name, value) in said {
        if let Some(value) = value {
            let added = question.headers_mut().try_insert(name, value.clone());
            added.map_err(|error| root(&error).to_string())?;
        }
    }
    Ok(question)
}

fn hex(bytes: &[u8; 32]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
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
