//! Finds the owner of a key that no CA has signed.
//!
//! The agent checks its local [`Book`], then asks the fleet, and only then asks the peer for a
//! proof. The leader verifies the proof and commits the key to the log. Without a leader, for
//! example before the cluster has formed, this agent verifies the proof itself and uses that result
//! until the fleet has decided.

mod answers;
mod queries;
mod sync;

use std::{
    collections::BTreeSet,
    net::IpAddr,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::{Duration, Instant, SystemTime},
};

use crate::{
    adapters::CloudIdentity,
    cluster::link::Link,
    configuration::Configuration,
    trust::roles::{self, Person},
};
use config::Settings;
use model::{
    fleet::Ticket,
    key::{KeyId, Owner, Verified},
};
use ports::fault::Chain;
use tls::{Binding, Book, Credentials, Entry, Identity, Notary, NotaryFuture, Proof};
use tracing::{info, warn};

pub(crate) use self::{answers::awaits_bans, queries::Question, sync::maintain};
use host::clock;

/// Claims that identify a CI job in the audit trail.
const AUDITED_CLAIMS: [&str; 6] = ["sub", "run_id", "actor", "job_id", "user_login", "sha"];
/// Claims with longer values are dropped.
const CLAIM_LIMIT_BYTES: usize = 512;
/// Minimum time between warnings, because unauthenticated callers can trigger them.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The keys that this agent knows, and the means to verify new ones.
pub(crate) struct Keys {
    book: Book,
    configuration: Configuration,
    /// The fleet names that a token's audience may contain.
    fleets: Vec<String>,
    cloud: Option<Box<dyn CloudIdentity>>,
    token_verifier: Mutex<Option<(BTreeSet<String>, Arc<oidc::Verifier>)>>,
    /// Set once this agent has joined a cluster.
    link: OnceLock<Link>,
    warned: Mutex<Option<Instant>>,
}

/// The credentials and known keys of an agent that uses TLS.
#[derive(Clone)]
pub(crate) struct Trust {
    pub(crate) credentials: Credentials,
    pub(crate) keys: Arc<Keys>,
}

impl Keys {
    pub(crate) fn new(
        book: Book,
        configuration: Configuration,
        fleets: Vec<String>,
        cloud: Option<Box<dyn CloudIdentity>>,
    ) -> Self {
        Self {
            book,
            configuration,
            fleets,
            cloud,
            token_verifier: Mutex::default(),
            link: OnceLock::new(),
            warned: Mutex::default(),
        }
    }

    /// The OIDC token verifier. It is cached, and rebuilt when a reload changes the configured
    /// issuers.
    fn token_verifier(&self) -> Arc<oidc::Verifier> {
        let issuers: BTreeSet<_> =
            oidc_rules(&self.configuration.settings()).map(|rule| rule.issuer.clone()).collect();
        let mut cached =
            self.token_verifier.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        cached.take_if(|(known, _)| *known != issuers);
        let new =
            || (issuers.clone(), Arc::new(oidc::Verifier::new(issuers.iter().cloned().collect())));
        cached.get_or_insert_with(new).1.clone()
    }

    fn cloud(&self) -> Result<&dyn CloudIdentity, String> {
        let host = &self.configuration.settings().agent.host.clone();
        self.cloud.as_deref().ok_or_else(|| {
            format!("transport.tls of {host} is a certificate directory, not \"aws\"")
        })
    }

    async fn admit_key(&self, proof: &Proof, binding: Binding, at: IpAddr) -> Result<(), String> {
        let refused =
            match self.query(&Question::Register { proof: proof.clone(), binding, at }).await {
                // The leader's clock or its connection to STS may be at fault. Verify locally, so
                // that people keep read-only access and can diagnose that.
                Some(Err(why))
                    if matches!(proof, Proof::Aws(_))
                        && !self.link.get().is_some_and(|link| {
                            link.peers().contains_ip(at) || link.is_leader()
                        }) =>
                {
                    Some(why)
                }
                Some(verdict) => return verdict,
                None => None,
            };
        let (owner, token) = self.verify_proof(proof, binding, at).await?;
        if let Some(why) = refused.filter(|_| owner.host().is_some()) {
            return Err(why);
        }
        if let Some(link) = self.link.get().filter(|link| link.is_member()) {
            let checked = link.node().state().borrow().check_key(
                binding.key,
                &verified_now(owner.clone()),
                token.as_ref(),
            );
            checked.map_err(|refusal| refusal.to_string())?;
        }
        self.book.record(binding.key, owner, token).map_err(|refusal| refusal.to_string())
    }

    /// Verifies a proof and returns its owner. Fails if this host does not admit that owner.
    async fn verify_proof(
        &self,
        proof: &Proof,
        binding: Binding,
        at: IpAddr,
    ) -> Result<(Owner, Option<Ticket>), String> {
        let (owner, ticket) = match proof {
            Proof::Aws(proof) => (self.cloud()?.verify(proof, binding, at).await?, None),
            Proof::Token(token) => self.verify_token(token, binding.key).await?,
        };
        if owner.host().is_none() {
            let identity = Identity::Proven(verified_now(owner.clone()));
            Person::admit(
                &self.configuration.settings(),
                &identity,
                |ban| self.book.has_ban(ban),
                clock::wall(),
            )?;
        }
        info!(%at, %owner, key = %binding.key, "verified an identity proof");
        Ok((owner, ticket))
    }

    async fn verify_token(
        &self,
        token: &str,
        key: KeyId,
    ) -> Result<(Owner, Option<Ticket>), String> {
        let audiences = self
            .fleets
            .iter()
            .flat_map(|fleet| [None, Some(key)].map(|key| tls::audience(fleet, key)));
        let audiences: Vec<String> = audiences.collect();
        let verified = self.token_verifier().verify(token, &audiences, SystemTime::now()).await;
        let oidc::VerifiedToken { issuer, id, expires_at, mut claims } =
            verified.map_err(|error| Chain(&error).to_string())?;
        claims.retain(|name, value| {
            let is_needed = AUDITED_CLAIMS.contains(&name.as_str())
                || oidc_rules(&self.configuration.settings())
                    .any(|rule| rule.claims.contains_key(name));
            is_needed && value.len() <= CLAIM_LIMIT_BYTES
        });
        let ticket =
            Ticket { expires_at: tls::wall_time(expires_at), nonce: format!("{issuer} {id}") };
        Ok((Owner::Token { issuer, claims }, Some(ticket)))
    }
}

fn verified_now(owner: Owner) -> Verified {
    Verified { owner, at: tls::wall_time(SystemTime::now()) }
}

fn oidc_rules(settings: &Settings) -> impl Iterator<Item = &config::Oidc> {
    settings.people.values().filter_map(|person| person.oidc.as_ref())
}

impl Notary for Keys {
    fn book(&self) -> &Book {
        &self.book
    }

    fn has_tokens(&self) -> bool {
        oidc_rules(&self.configuration.settings()).next().is_some()
    }

    fn prove(&self, binding: Binding) -> NotaryFuture<'_, Result<Proof, String>> {
        Box::pin(async move { self.cloud()?.prove(binding).await.map(Proof::Aws) })
    }

    fn knows(&self, key: KeyId, at: IpAddr) -> NotaryFuture<'_, bool> {
        Box::pin(async move {
            // A person's key is trusted only once the fleet has confirmed it, because the leader
            // checks that person's requests too. A host's key needs no confirmation:
            // hosts authenticate to the leader themselves.
            let valid = || {
                let has_lapsed = |entry: &Entry| {
                    roles::has_lapsed(
                        &self.configuration.settings(),
                        &entry.verified,
                        clock::wall(),
                    )
                };
                self.book.get(key, at).filter(|entry| !has_lapsed(entry))
            };
            let is_trusted = || {
                valid().is_some_and(|entry| {
                    entry.confirmed.is_some() || entry.verified.owner.host().is_some()
                })
            };
            if is_trusted() {
                return true;
            }
            match self.query(&Question::Lookup([key].into())).await {
                Some(_) => is_trusted(),
                None => valid().is_some(),
            }
        })
    }

    fn verify(
        &self,
        proof: Proof,
        binding: Binding,
        at: IpAddr,
    ) -> NotaryFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let verdict = self.admit_key(&proof, binding, at).await;
            // Log the failure here, because the connection that would report it may have been
            // dropped by now.
            let mut warned = self.warned.lock().unwrap_or_else(PoisonError::into_inner);
            if let Err(why) = &verdict
                && warned.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL)
            {
                *warned = Some(Instant::now());
                warn!(%at, why, "rejected a key that could not be verified");
            }
            verdict
        })
    }
}
