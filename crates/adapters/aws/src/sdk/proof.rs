//! Who has which role of AWS, proven without a secret that anybody has to hand out.
//!
//! Whoever proves it signs a question to STS, `GetCallerIdentity`, and gives a [`Proof`] to the verifier, who sends the question. STS
//! answers who signed it. See [`Sts::prove`] and [`Sts::verify`].
//!
//! Promise: the verifier takes no request from anybody. It writes its own, to a host out of its own table, and fills in what both ends know
//! ([`Binding`]). So a proof is good for one question, of one cluster, by whoever has one TLS key, within five minutes. A
//! signature over anything else is refused by STS.
//!
//! Absent on purpose: who may do what; a limit to how often a caller has STS asked; and a memory of verdicts. Those are up to whoever asks.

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

/// Longest answer that is read.
const LIMIT_BYTES: usize = 64 * 1024;

/// What somebody says to prove who he is. All else that was signed, the verifier knows.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Proof {
    /// The region whose STS is to be asked.
    pub region: String,
    /// When it was signed: `x-amz-date`.
    pub date: String,
    /// What goes with the credentials of a session: `x-amz-security-token`. Those of users have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The signature, and what it says of itself: `authorization`.
    pub authorization: String,
}

/// Without what is worth stealing.
impl fmt::Debug for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { region, date, .. } = self;
        f.debug_struct("Proof").field("region", region).field("date", date).finish_non_exhaustive()
    }
}

/// What a proof is good for. Both ends know it, so it does not travel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Binding {
    /// The cluster that is asked for something.
    pub cluster: ClusterId,
    /// What the verifier has drawn for this one proof, so that none can be made in advance.
    pub nonce: [u8; 32],
    /// The SHA-256 of the prover's public key. The verifier takes that of the very connection that the proof comes by.
    pub key: [u8; 32],
}

/// Why it is not known who somebody is.
#[derive(Debug, thiserror::Error)]
pub enum Unproven {
    /// The proof does not do.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// STS did not say. The proof may be good.
    #[error(transparent)]
    Unanswered(#[from] Fault),
}

/// Makes proofs, and has STS verify them. Needs no credentials of its own.
#[derive(Debug)]
pub struct Sts {
    /// What stands in for all of STS.
    own: Option<String>,
    client: Client,
}

impl Session {
    /// What makes and verifies proofs. A signature is for one host, so where an endpoint of STS is set at one end, it has to be set at the other.
    #[must_use]
    pub fn sts(&self) -> Sts {
        let own = own_endpoint(&self.config, Service::Sts);
        let client = if may_use_proxy(own.as_deref()) { Client::new() } else { Client::new().direct() };
        Sts { own, client }
    }

    /// The credentials of the instance that this is, for a proof that it makes. They come from its metadata service alone: with what an
    /// environment or a profile has, it would prove to be somebody else.
    ///
    /// # Errors
    /// This is not known to be an instance, it has no role, or its metadata service does not answer.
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
    /// Proves who has these credentials, at this time. A host has them from [`Session::instance_credentials`].
    ///
    /// # Errors
    /// The region is not known, or the credentials cannot be used.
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
        // Better told here than by whoever refuses it.
        proof.check(time).map_err(|refusal| failed(refusal.to_string()))?;
        Ok(proof)
    }

    /// Asks STS who made a proof for this binding. What makes no sense is refused before that.
    ///
    /// An agent knows itself in the same way: by a proof of its own.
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

    /// What is signed, and sent: the same at both ends.
    fn question(&self, region: &str, binding: &Binding) -> Result<HttpRequest, String> {
        let regional = regions::find(region).map_err(|refusal| refusal.to_string())?.url(region);
        let form = "Action=GetCallerIdentity&Version=2011-06-15".to_owned();
        let content_type = "application/x-www-form-urlencoded; charset=utf-8";
        let mut request = post(self.own.as_deref().unwrap_or(&regional), content_type, form)?;
        let headers = request.headers_mut();
        // JSON has one meaning, and its parser takes nothing else. That of AWS's clients for XML mends what it gets.
        headers.insert("accept", "application/json");
        headers.insert("x-deployinator-cluster", binding.cluster.to_string());
        headers.insert("x-deployinator-key", hex(&binding.key));
        headers.insert("x-deployinator-nonce", hex(&binding.nonce));
        Ok(request)
    }

    /// STS's response. The client follows no redirect, and trusts the CAs that this host trusts.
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

/// A proxy only tunnels https, which all regional endpoints use. It could forge an answer over plain http.
fn may_use_proxy(own_endpoint: Option<&str>) -> bool {
    own_endpoint.is_none_or(|url| Url::parse(url).is_ok_and(|url| url.is_https()))
}

/// A question with the signature that somebody made for it.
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
