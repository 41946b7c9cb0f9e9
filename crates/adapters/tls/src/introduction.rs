//! How two ends whose keys nobody has signed get to know each other, before anything else is said on their connection.
//!
//! Each says whether it knows the other one's key. Who is not known proves who it is, to a [`Notary`] that the other one has. The proof is bound to the
//! key of this very connection and to a number that the other one has drawn for it. Who calls proves first: strangers learn nothing.
//!
//! A token is bound to nothing, or not to a nonce, and could be used by anyone who is shown it. So its holder has the agent prove first.

use std::{future::Future, io, net::IpAddr, pin::Pin, time::Duration};

use model::{fleet::Ban, key::KeyId};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    time::timeout,
};

use crate::{book::Book, credentials::Renewal};

/// Longest word.
const LIMIT_BYTES: usize = 64 << 10;
/// Longest introduction: the notaries ask somebody else.
const LIMIT: Duration = Duration::from_secs(20);

/// What a proof is good for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binding {
    /// What the end that asks for it has drawn.
    pub nonce: [u8; 32],
    /// The key of the end that proves who it is.
    pub key: KeyId,
}

/// How the owner of a key shows who it is.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Proof {
    /// A signed question to STS, as JSON.
    Aws(String),
    /// An OIDC token.
    Token(String),
}

/// The audience of tokens for a fleet. With a key, the token is good for that key only.
#[must_use]
pub fn audience(fleet: &str, key: Option<KeyId>) -> String {
    format!("deployinator:{fleet}{}", key.map(|key| format!(":{key}")).unwrap_or_default())
}

/// What comes of asking a notary.
pub type Answer<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Knows how somebody proves who it is without a secret that anybody handed out.
pub trait Notary: Send + Sync {
    /// The keys that are known.
    fn book(&self) -> &Book;
    /// Whether this end shows a token when it calls, or takes tokens when it is called.
    fn has_tokens(&self) -> bool;
    /// Proves who this end is.
    fn prove(&self, binding: Binding) -> Answer<'_, Result<Proof, String>>;
    /// Whether a key from this address needs no proof. It is in the book then.
    fn knows(&self, key: KeyId, at: IpAddr) -> Answer<'_, bool> {
        Box::pin(async move { self.book().get(key, at).is_some() })
    }
    /// Checks a proof that came from this address, and enters its key into the book.
    fn verify(&self, proof: Proof, binding: Binding, at: IpAddr) -> Answer<'_, Result<(), String>>;
}

/// Why two ends do not get to know each other.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unintroduced {
    #[error(transparent)]
    Broken(#[from] io::Error),
    #[error("the agent has not proven who it is: {0}")]
    Unproven(String),
    #[error("the agent does not accept the proof: {0}")]
    Unknown(String),
}

#[derive(Serialize, Deserialize)]
struct Hello {
    knows: bool,
    nonce: [u8; 32],
    tokens: bool,
}

/// Which end of a meeting this is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    Called,
    CallingHost,
    CallingPerson,
}

/// Two ends that meet, as one of them sees it.
pub(crate) struct Meeting<'a> {
    pub(crate) notary: &'a dyn Notary,
    pub(crate) side: Side,
    /// This end's key, unless it has shown a certificate.
    pub(crate) own: Option<KeyId>,
    /// How that key came from the one before.
    pub(crate) renewal: Option<Renewal>,
    /// The other one's key, unless a trusted CA has signed it or the user has named it.
    pub(crate) theirs: Option<KeyId>,
    /// Where it is.
    pub(crate) at: IpAddr,
}

impl Meeting<'_> {
    /// Introduces both ends to each other.
    pub(crate) async fn introduce<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: &mut S,
    ) -> Result<(), Unintroduced> {
        let introduced = timeout(LIMIT, self.exchange(stream)).await;
        introduced.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut).into()))
    }

    async fn exchange<S: AsyncRead + AsyncWrite + Unpin>(&self, stream: &mut S) -> Result<(), Unintroduced> {
        let nonce = rand::random();
        let wanted = match self.theirs {
            Some(key) if !self.notary.knows(key, self.at).await => Some(Binding { nonce, key }),
            _ => None,
        };
        let tokens = self.side != Side::CallingHost && self.notary.has_tokens();
        write(stream, &Hello { knows: wanted.is_none(), nonce, tokens }).await?;
        let hello: Hello = read(stream).await?;
        let is_called = self.side == Side::Called;
        if tokens && !hello.tokens && !is_called {
            return Err(Unintroduced::Unknown(
                "it takes no tokens, as its configuration has no people.NAME.oidc".into(),
            ));
        }
        let agent_first = tokens && hello.tokens;
        if is_called == agent_first {
            self.prove(stream, hello).await?;
            self.verify(stream, wanted).await
        } else {
            self.verify(stream, wanted).await?;
            self.prove(stream, hello).await
        }
    }

    async fn prove<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: &mut S,
        Hello { knows, nonce, .. }: Hello,
    ) -> Result<(), Unintroduced> {
        if knows {
            return Ok(());
        }
        let proof = match self.own {
            Some(key) => self.notary.prove(Binding { nonce, key }).await,
            None => Err("it is known by a certificate, not by AWS".into()),
        };
        write(stream, &(proof, &self.renewal)).await?;
        let verdict: Result<(), String> = read(stream).await?;
        verdict.map_err(Unintroduced::Unknown)
    }

    /// An end that has missed a host's renewal needs no STS for it. An agent takes that only from a key that the fleet has confirmed.
    fn take_over(&self, renewal: &Renewal, key: KeyId) -> Option<()> {
        let [old, _] = renewal
            .keys()
            .filter(|[old, new]| *new == key && !self.notary.book().has_ban(&Ban::Key(*old)))?;
        let known = self.notary.book().get(old, self.at)?;
        known
            .verified
            .owner
            .host()
            .filter(|_| self.side == Side::CallingPerson || known.confirmed.is_some())?;
        self.notary.book().note(key, known.verified.owner, None).ok()
    }

    async fn verify<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: &mut S,
        wanted: Option<Binding>,
    ) -> Result<(), Unintroduced> {
        let Some(binding) = wanted else { return Ok(()) };
        let (proof, renewal): (Result<Proof, String>, Option<Renewal>) = read(stream).await?;
        let verdict = match proof {
            _ if renewal.and_then(|renewal| self.take_over(&renewal, binding.key)).is_some() => Ok(()),
            Ok(proof) => self.notary.verify(proof, binding, self.at).await,
            Err(why) => Err(format!("it cannot prove who it is: {why}")),
        };
        // A key that was proven to this end before is asked about again for the fleet's sake, and loses nothing by that.
        let verdict =
            verdict.or_else(|why| self.notary.book().get(binding.key, self.at).map(drop).ok_or(why));
        write(stream, &verdict).await?;
        verdict.map_err(Unintroduced::Unproven)
    }
}

async fn write<S: AsyncWrite + Unpin>(stream: &mut S, word: &impl Serialize) -> io::Result<()> {
    let text = serde_json::to_vec(word)?;
    let length = u32::try_from(text.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes()[..], &text].concat()).await?;
    stream.flush().await
}

async fn read<T: DeserializeOwned, S: AsyncRead + Unpin>(stream: &mut S) -> io::Result<T> {
    let length = usize::try_from(stream.read_u32().await?).unwrap_or(usize::MAX);
    if LIMIT_BYTES < length {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "it says too much at a time"));
    }
    let mut text = vec![0; length];
    stream.read_exact(&mut text).await?;
    serde_json::from_slice(&text).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}
