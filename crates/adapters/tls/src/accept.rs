//! Accepts TLS and plaintext connections on one port, distinguished by their first byte.

use std::{
    io,
    net::IpAddr,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use model::{
    HostId,
    fleet::Ban,
    key::{KeyId, Verified},
};
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{TlsAcceptor, TlsStream, rustls::pki_types::CertificateDer};

use crate::{
    credentials::{Credentials, LoadedCredentials},
    expiry::Expiry,
    handshake::{BY_CA, BY_KEY},
    introduction::{Introduction, Side},
    key::key_of,
    name::Name,
    trust::TrustError,
    wire::Wire,
};

/// The first byte of a TLS handshake record. No HTTP request starts with it.
const HANDSHAKE_RECORD: u8 = 0x16;

/// Applies separately to the first byte and to the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a certificate check is cached. A connection can last weeks, during which the
/// certificate may expire or its CA may be removed.
const VERIFICATION_TTL: Duration = Duration::from_secs(60);

/// An authenticated caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Identity {
    /// Authenticated by a CA-signed certificate.
    Certified(Name),
    /// Authenticated by a key whose owner a notary has verified.
    Proven(Verified),
}

impl Identity {
    /// The host id, if the caller is a host.
    #[must_use]
    pub fn host(&self) -> Option<HostId> {
        match self {
            Self::Certified(name) => name.host(),
            Self::Proven(verified) => verified.owner.host().cloned(),
        }
    }
}

/// The certificate chain that a TLS client presented.
pub struct ClientCertificate {
    chain: Vec<CertificateDer<'static>>,
    key: Option<KeyId>,
    peer_ip: IpAddr,
    credentials: Credentials,
    cached: Mutex<Option<CachedVerification>>,
}

struct CachedVerification {
    verified_at: Instant,
    snapshot: Arc<LoadedCredentials>,
    result: Result<Name, TrustError>,
}

impl ClientCertificate {
    /// The DER certificates, leaf first.
    #[must_use]
    pub fn chain(&self) -> Vec<Vec<u8>> {
        self.chain.iter().map(|certificate| certificate.to_vec()).collect()
    }

    /// The id of the leaf certificate's public key.
    #[must_use]
    pub fn key(&self) -> Option<KeyId> {
        self.key
    }

    /// Authenticates the caller against the current CAs, known keys and bans.
    ///
    /// # Errors
    /// The certificate is invalid and the key is unknown, or the key or host is banned.
    pub fn identity(&self) -> Result<Identity, TrustError> {
        let identity = self.certified().map(Identity::Certified).or_else(|error| {
            let notary = self.credentials.sources.notary.as_ref();
            let known = notary.and_then(|notary| notary.book().get(self.key?, self.peer_ip));
            known.map(|entry| Identity::Proven(entry.verified)).ok_or(error)
        })?;
        self.credentials.check_bans(self.key, identity.host()).map(|()| identity)
    }

    /// Whether this ban is in effect. [`Self::identity`] checks only key and host bans; the agent
    /// checks bans on people.
    #[must_use]
    pub fn has_ban(&self, ban: &Ban) -> bool {
        self.credentials.sources.notary.as_ref().is_some_and(|notary| notary.book().has_ban(ban))
    }

    /// The certificate's host and expiry, if it has expired but is otherwise valid.
    #[must_use]
    pub fn expired_host(&self) -> Option<(HostId, Expiry)> {
        let Err(TrustError::Expired(last_valid)) = self.certified() else { return None };
        let name = self
            .credentials
            .snapshot()
            .certified
            .as_ref()?
            .1
            .verify_client(&self.chain, last_valid.0)
            .ok()?;
        Some((name.host()?, self.chain.iter().filter_map(Expiry::of).min()?))
    }

    fn certified(&self) -> Result<Name, TrustError> {
        let loaded = self.credentials.snapshot();
        let mut cached = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(cached) = &*cached
            && cached.verified_at.elapsed() < VERIFICATION_TTL
            && Arc::ptr_eq(&cached.snapshot, &loaded)
        {
            return cached.result.clone();
        }
        let result = loaded.verify_client(&self.chain);
        *cached = Some(CachedVerification {
            verified_at: Instant::now(),
            snapshot: loaded,
            result: result.clone(),
        });
        result
    }
}

/// Accepts a connection. The client's certificates are `None` for plaintext.
///
/// # Errors
/// The connection failed or timed out, or the handshake or introduction failed.
pub async fn accept(
    stream: TcpStream,
    credentials: &Credentials,
) -> io::Result<(Wire, Option<ClientCertificate>)> {
    let mut first = [0];
    let peeked = timeout(HANDSHAKE_TIMEOUT, stream.peek(&mut first)).await;
    if peeked.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if first != [HANDSHAKE_RECORD] {
        return Ok((Wire::Plain(stream), None));
    }
    let peer_ip = stream.peer_addr()?.ip().to_canonical();
    let loaded = credentials.snapshot();
    let accepted =
        timeout(HANDSHAKE_TIMEOUT, TlsAcceptor::from(loaded.server.clone()).accept(stream)).await;
    let mut stream = accepted.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    let key = chain.first().and_then(key_of);
    if let Some(notary) = credentials.sources.notary.as_deref()
        && let Some(protocol @ (BY_KEY | BY_CA)) = stream.get_ref().1.alpn_protocol()
    {
        // A client without a key only wanted to read this agent's key (see `key_at`).
        key.ok_or(io::ErrorKind::ConnectionAborted)?;
        let own_key =
            loaded.self_signed.as_ref().map(|own_key| own_key.id).filter(|_| protocol == BY_KEY);
        let introduction = Introduction {
            notary,
            side: Side::Server,
            own_key,
            renewal: loaded.renewal.clone(),
            peer_key: key,
            peer_ip,
        };
        introduction.introduce(&mut stream).await.map_err(io::Error::other)?;
    }
    let certificate = ClientCertificate {
        chain,
        key,
        peer_ip,
        credentials: credentials.clone(),
        cached: Mutex::default(),
    };
    Ok((Wire::Tls(Box::new(TlsStream::from(stream))), Some(certificate)))
}
