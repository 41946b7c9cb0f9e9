//! How an agent takes a connection: one port for TLS and for plaintext, told apart by the first byte.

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
    credentials::{Credentials, Loaded},
    expiry::Expiry,
    handshake::{BY_CA, BY_KEY},
    introduction::{Meeting, Side},
    key::key_of,
    name::Name,
    trust::Distrust,
    wire::Wire,
};

/// What begins a handshake of TLS. Nothing of HTTP begins like this.
const HANDSHAKE: u8 = 0x16;

/// Longest wait for the first byte, and then for the handshake.
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(5);

/// How long a certificate that was looked at is taken to do: one may end, or its CA be taken back, while a connection lasts for weeks.
const LOOKED_AT: Duration = Duration::from_secs(60);

/// Who a caller is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Identity {
    /// As a CA says.
    Certified(Name),
    /// As it has proven.
    Proven(Verified),
}

impl Identity {
    /// The host, if it is one.
    #[must_use]
    pub fn host(&self) -> Option<HostId> {
        match self {
            Self::Certified(name) => name.host(),
            Self::Proven(verified) => verified.owner.host().cloned(),
        }
    }
}

/// What a caller showed.
pub struct Shown {
    chain: Vec<CertificateDer<'static>>,
    key: Option<KeyId>,
    at: IpAddr,
    credentials: Credentials,
    verdict: Mutex<Option<Verdict>>,
}

struct Verdict {
    at: Instant,
    by: Arc<Loaded>,
    found: Result<Name, Distrust>,
}

impl Shown {
    /// Its certificates, its own first.
    #[must_use]
    pub fn chain(&self) -> Vec<Vec<u8>> {
        self.chain.iter().map(|certificate| certificate.to_vec()).collect()
    }

    /// Its public key.
    #[must_use]
    pub fn key(&self) -> Option<KeyId> {
        self.key
    }

    /// Who it is, as of now.
    ///
    /// # Errors
    /// Its certificate is invalid and its key unknown, or the key or host is banned.
    pub fn identity(&self) -> Result<Identity, Distrust> {
        let identity = self.certified().map(Identity::Certified).or_else(|distrust| {
            let notary = self.credentials.sources.notary.as_ref();
            let known = notary.and_then(|notary| notary.book().get(self.key?, self.at));
            known.map(|entry| Identity::Proven(entry.verified)).ok_or(distrust)
        })?;
        self.credentials.check_bans(self.key, identity.host()).map(|()| identity)
    }

    /// Whether the fleet has this ban. [`Self::identity`] checks keys and hosts; the name of a person is the agent's to find.
    #[must_use]
    pub fn has_ban(&self, ban: &Ban) -> bool {
        self.credentials.sources.notary.as_ref().is_some_and(|notary| notary.book().has_ban(ban))
    }

    /// The host that it names, if the certificate has expired and is otherwise valid.
    #[must_use]
    pub fn expired_host(&self) -> Option<(HostId, Expiry)> {
        let Err(Distrust::Ended(last_valid)) = self.certified() else { return None };
        let name = self.credentials.now().certified.as_ref()?.1.caller(&self.chain, last_valid.0).ok()?;
        Some((name.host()?, self.chain.iter().filter_map(Expiry::of).min()?))
    }

    fn certified(&self) -> Result<Name, Distrust> {
        let now = self.credentials.now();
        let mut verdict = self.verdict.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(verdict) = &*verdict
            && verdict.at.elapsed() < LOOKED_AT
            && Arc::ptr_eq(&verdict.by, &now)
        {
            return verdict.found.clone();
        }
        let found = now.caller(&self.chain);
        *verdict = Some(Verdict { at: Instant::now(), by: now, found: found.clone() });
        found
    }
}

/// Takes a connection: nothing is shown in plaintext.
///
/// # Errors
/// It broke, or the handshake failed.
pub async fn accept(stream: TcpStream, credentials: &Credentials) -> io::Result<(Wire, Option<Shown>)> {
    let mut first = [0];
    let looked = timeout(HANDSHAKE_LIMIT, stream.peek(&mut first)).await;
    if looked.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if first != [HANDSHAKE] {
        return Ok((Wire::Plain(stream), None));
    }
    let at = stream.peer_addr()?.ip().to_canonical();
    let now = credentials.now();
    let shaken = timeout(HANDSHAKE_LIMIT, TlsAcceptor::from(now.server.clone()).accept(stream)).await;
    let mut stream = shaken.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    let key = chain.first().and_then(key_of);
    if let Some(notary) = credentials.sources.notary.as_deref()
        && let Some(protocol @ (BY_KEY | BY_CA)) = stream.get_ref().1.alpn_protocol()
    {
        // Without a key it is an agent that only wanted to see this one's.
        key.ok_or(io::ErrorKind::ConnectionAborted)?;
        let own = now.own.as_ref().map(|own| own.id).filter(|_| protocol == BY_KEY);
        let meeting =
            Meeting { notary, side: Side::Called, own, renewal: now.renewal.clone(), theirs: key, at };
        meeting.introduce(&mut stream).await.map_err(io::Error::other)?;
    }
    let shown = Shown { chain, key, at, credentials: credentials.clone(), verdict: Mutex::default() };
    Ok((Wire::Tls(Box::new(TlsStream::from(stream))), Some(shown)))
}
