//! Mutual authentication of self-signed keys, between the TLS handshake and the first request.
//!
//! Each side states whether it knows the peer's key. An unknown side sends a proof of identity,
//! which the peer's [`Notary`] verifies. The proof is bound to the connection's key and to the
//! peer's nonce. The client proves first, so that unauthenticated clients learn nothing.
//!
//! A token is not bound to a nonce, so its recipient could replay it. With tokens, the agent
//! therefore proves first.

use std::{future::Future, io, net::IpAddr, pin::Pin, time::Duration};

use model::{fleet::Ban, key::KeyId};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    time::timeout,
};

use crate::{book::Book, credentials::Renewal};

const MAX_MESSAGE_BYTES: usize = 64 << 10;
/// Timeout for the whole introduction, including the notaries' calls to external services.
const INTRODUCTION_TIMEOUT: Duration = Duration::from_secs(20);

/// The context to which a proof is bound.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binding {
    /// The verifier's random challenge.
    pub nonce: [u8; 32],
    /// The prover's key.
    pub key: KeyId,
}

/// Evidence of a key owner's identity.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Proof {
    /// A signed STS request, as JSON.
    Aws(String),
    /// An OIDC token.
    Token(String),
}

/// The token audience for a fleet. With `key`, the token is valid only for that key.
#[must_use]
pub fn audience(fleet: &str, key: Option<KeyId>) -> String {
    format!("deployinator:{fleet}{}", key.map(|key| format!(":{key}")).unwrap_or_default())
}

/// The future returned by [`Notary`] methods.
pub type NotaryFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Creates and verifies proofs of identity that need no shared secret.
pub trait Notary: Send + Sync {
    /// The known keys.
    fn book(&self) -> &Book;
    /// Whether this side presents a token as a client, or accepts tokens as a server.
    fn has_tokens(&self) -> bool;
    /// Creates a proof of the local identity.
    fn prove(&self, binding: Binding) -> NotaryFuture<'_, Result<Proof, String>>;
    /// Whether `key` is already trusted for connections from `peer_ip`, so that the peer need not
    /// send a proof. If so, the key is in the book when this returns.
    fn knows(&self, key: KeyId, peer_ip: IpAddr) -> NotaryFuture<'_, bool> {
        Box::pin(async move { self.book().get(key, peer_ip).is_some() })
    }
    /// Verifies a proof received from `peer_ip`, and adds its key to the book.
    fn verify(
        &self,
        proof: Proof,
        binding: Binding,
        peer_ip: IpAddr,
    ) -> NotaryFuture<'_, Result<(), String>>;
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum IntroductionError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the agent has not proven who it is: {0}")]
    Unproven(String),
    #[error("the agent does not accept the proof: {0}")]
    Rejected(String),
}

#[derive(Serialize, Deserialize)]
struct Hello {
    /// The sender needs no proof for the peer's key.
    knows: bool,
    nonce: [u8; 32],
    /// The sender presents a token as a client, or accepts tokens as a server.
    tokens: bool,
}

/// The local role in an introduction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    Server,
    HostClient,
    PersonClient,
}

/// One side's state for an introduction.
pub(crate) struct Introduction<'a> {
    pub(crate) notary: &'a dyn Notary,
    pub(crate) side: Side,
    /// The local self-signed key. `None` if a CA-signed certificate was presented.
    pub(crate) own_key: Option<KeyId>,
    /// The rotation that produced `own_key`.
    pub(crate) renewal: Option<Renewal>,
    /// The peer's key. `None` if it is CA-signed or pinned.
    pub(crate) peer_key: Option<KeyId>,
    /// The peer's address.
    pub(crate) peer_ip: IpAddr,
}

impl Introduction<'_> {
    /// Runs the exchange with a timeout.
    pub(crate) async fn introduce<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: &mut S,
    ) -> Result<(), IntroductionError> {
        let introduced = timeout(INTRODUCTION_TIMEOUT, self.exchange(stream)).await;
        introduced.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut).into()))
    }

    async fn exchange<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: &mut S,
    ) -> Result<(), IntroductionError> {
        let nonce = rand::random();
        let challenge = match self.peer_key {
            Some(key) if !self.notary.knows(key, self.peer_ip).await => {
                Some(Binding { nonce, key })
            }
            _ => None,
        };
        let tokens = self.side != Side::HostClient && self.notary.has_tokens();
        write(stream, &Hello { knows: challenge.is_none(), nonce, tokens }).await?;
        let hello: Hello = read(stream).await?;
        let is_server = self.side == Side::Server;
        if tokens && !hello.tokens && !is_server {
            return Err(IntroductionError::Rejected(
                "it takes no tokens, as its configuration has no people.NAME.oidc".into(),
            ));
        }
        let agent_first = tokens && hello.tokens;
        if is_server == agent_first {
            self.prove(stream, hello).await?;
            self.verify(stream, challenge).await
        } else {
            self.verify(stream, challenge).await?;
            self.prove(stream, hello).await
        }
    }

    async fn prove<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: &mut S,
        Hello { knows, nonce, .. }: Hello,
    ) -> Result<(), IntroductionError> {
        if knows {
            return Ok(());
        }
        let proof = match self.own_key {
            Some(key) => self.notary.prove(Binding { nonce, key }).await,
            None => Err("it is known by a certificate, not by AWS".into()),
        };
        write(stream, &(proof, &self.renewal)).await?;
        let verdict: Result<(), String> = read(stream).await?;
        verdict.map_err(IntroductionError::Rejected)
    }

    /// Accepts a host's new key based on its renewal, without calling STS. The old key must be
    /// known. If this side is an agent, the fleet's keyring must also have confirmed the old
    /// key.
    fn accept_renewal(&self, renewal: &Renewal, key: KeyId) -> Option<()> {
        let [old, _] = renewal
            .keys()
            .filter(|[old, new]| *new == key && !self.notary.book().has_ban(&Ban::Key(*old)))?;
        let old_entry = self.notary.book().get(old, self.peer_ip)?;
        let trusts_old_key = self.side == Side::PersonClient || old_entry.confirmed.is_some();
        old_entry.verified.owner.host().filter(|_| trusts_old_key)?;
        self.notary.book().record(key, old_entry.verified.owner, None).ok()
    }

    async fn verify<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: &mut S,
        challenge: Option<Binding>,
    ) -> Result<(), IntroductionError> {
        let Some(binding) = challenge else { return Ok(()) };
        let (proof, renewal): (Result<Proof, String>, Option<Renewal>) = read(stream).await?;
        let verdict = match proof {
            _ if renewal
                .and_then(|renewal| self.accept_renewal(&renewal, binding.key))
                .is_some() =>
            {
                Ok(())
            }
            Ok(proof) => self.notary.verify(proof, binding, self.peer_ip).await,
            Err(why) => Err(format!("it cannot prove who it is: {why}")),
        };
        // A locally known key may be verified again so that the fleet can confirm it. It stays
        // valid if that fails.
        let verdict = verdict
            .or_else(|why| self.notary.book().get(binding.key, self.peer_ip).map(drop).ok_or(why));
        write(stream, &verdict).await?;
        verdict.map_err(IntroductionError::Unproven)
    }
}

async fn write<S: AsyncWrite + Unpin>(stream: &mut S, message: &impl Serialize) -> io::Result<()> {
    let text = serde_json::to_vec(message)?;
    let length = u32::try_from(text.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes()[..], &text].concat()).await?;
    stream.flush().await
}

async fn read<T: DeserializeOwned, S: AsyncRead + Unpin>(stream: &mut S) -> io::Result<T> {
    let length = usize::try_from(stream.read_u32().await?).unwrap_or(usize::MAX);
    if length > MAX_MESSAGE_BYTES {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the message is too long"));
    }
    let mut text = vec![0; length];
    stream.read_exact(&mut text).await?;
    serde_json::from_slice(&text).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}
