//! Outgoing connections to agents.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use http::Uri;
use hyper_util::rt::TokioIo;
use model::{HostId, key::KeyId};
use tokio::{
    net::{TcpSocket, TcpStream, lookup_host},
    time::timeout,
};
use tokio_rustls::{
    TlsConnector, TlsStream,
    rustls::{
        Error,
        pki_types::{CertificateDer, ServerName, UnixTime},
    },
};
use tower_service::Service;

use crate::{
    credentials::{Credentials, LoadedCredentials},
    expiry::Expiry,
    handshake::{self, BY_CA, BY_KEY, HTTP2},
    introduction::{Introduction, IntroductionError, Side},
    key::{Key, key_of},
    name::{Kind, Name},
    trust::{self, TrustError, TrustStore},
    wire::{Peer, Wire},
};

/// A failure to connect to an agent.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error(transparent)]
    Network(#[from] io::Error),
    /// The peer does not speak TLS, or closed the connection during the handshake.
    #[error("it does not answer in TLS: it is not an agent, or its transport.tls is not set")]
    Plaintext,
    /// One side could not prove who owns its key.
    #[error("{0}")]
    Unproven(String),
    /// The peer's identity was rejected.
    #[error("{0}")]
    TrustError(TrustError),
}

/// Makes connections to agents.
#[derive(Debug, Clone)]
pub struct Connector {
    credentials: Credentials,
    local_ip: Option<IpAddr>,
    expected_host: Option<HostId>,
    or_plaintext: bool,
    connect_timeout: Duration,
}

impl Connector {
    /// Creates a connector that accepts any host in the credentials' fleet.
    #[must_use]
    pub fn new(credentials: Credentials) -> Self {
        Self {
            credentials,
            local_ip: None,
            expected_host: None,
            or_plaintext: false,
            connect_timeout: Duration::MAX,
        }
    }

    /// Binds to this local address.
    #[must_use]
    pub fn local_ip(self, local_ip: Option<IpAddr>) -> Self {
        Self { local_ip, ..self }
    }

    /// Requires the peer to be this host.
    #[must_use]
    pub fn to_host(self, host: Option<HostId>) -> Self {
        Self { expected_host: host, ..self }
    }

    /// Allows a fallback to plaintext while the fleet migrates to TLS.
    #[must_use]
    pub fn or_plaintext(self, or_plaintext: bool) -> Self {
        Self { or_plaintext, ..self }
    }

    /// Sets the timeout for the TCP connect and, separately, for the handshake. It does not cover
    /// proof verification.
    #[must_use]
    pub fn connect_timeout(self, connect_timeout: Duration) -> Self {
        Self { connect_timeout, ..self }
    }

    async fn connect(self, uri: Uri) -> Result<TokioIo<Wire>, ConnectError> {
        let wire = match self.authenticate(&uri).await {
            Err(ConnectError::Plaintext)
                if self.or_plaintext && !self.credentials.is_tls_only() =>
            {
                Wire::Plain(self.with_timeout(self.dial(&uri)).await?)
            }
            result => self.unless_banned(result?)?,
        };
        Ok(TokioIo::new(wire))
    }

    fn unless_banned(&self, stream: Stream) -> Result<Wire, ConnectError> {
        let key = chain(&stream).first().and_then(key_of);
        let peer_ip = stream.get_ref().0.peer_addr()?.ip().to_canonical();
        let proven = || {
            self.credentials
                .sources
                .notary
                .as_ref()?
                .book()
                .get(key?, peer_ip)?
                .verified
                .owner
                .host()
                .cloned()
        };
        let host = proven()
            .or_else(|| trust::name(&[], chain(&stream), None, "", UnixTime::now()).ok()?.host());
        let peer = Peer { credentials: self.credentials.clone(), key, host };
        peer.check().map_err(ConnectError::TrustError)?;
        Ok(Wire::Dialed(Box::new(stream), Box::new(peer)))
    }

    /// Authenticates with CA certificates if both sides have one, and with proven keys otherwise.
    async fn authenticate(&self, uri: &Uri) -> Result<Stream, ConnectError> {
        let loaded = self.credentials.snapshot();
        if let Some((key, trust_store)) = &loaded.certified {
            let stream = self.tls_connect(uri, key, HTTP2).await?;
            match self.check_certificate(trust_store, chain(&stream)) {
                Err(TrustError::OnlyKey(_)) if loaded.self_signed.is_some() => (),
                checked => return checked.map(|()| stream).map_err(ConnectError::TrustError),
            }
        }
        self.authenticate_by_key(uri, &loaded).await
    }

    async fn authenticate_by_key(
        &self,
        uri: &Uri,
        loaded: &LoadedCredentials,
    ) -> Result<Stream, ConnectError> {
        let unproven = || ConnectError::TrustError(TrustError::Unproven);
        let (own, notary) = loaded
            .self_signed
            .as_ref()
            .zip(self.credentials.sources.notary.clone())
            .ok_or_else(unproven)?;
        let side =
            if loaded.name.kind == Kind::Host { Side::HostClient } else { Side::PersonClient };
        let ca = loaded.peer_ca.as_ref().filter(|_| side == Side::PersonClient);
        let mut stream =
            self.tls_connect(uri, own, if ca.is_some() { BY_CA } else { BY_KEY }).await?;
        let peer_key = match ca {
            Some(ca) => self
                .check_certificate(ca, chain(&stream))
                .map(|()| None)
                .map_err(ConnectError::TrustError)?,
            None => Some(chain(&stream).first().and_then(key_of).ok_or_else(unproven)?)
                .filter(|key| !self.credentials.pinned.contains(key)),
        };
        let peer_ip = stream.get_ref().0.peer_addr()?.ip().to_canonical();
        let own_key = Some(own.id);
        let task_notary = notary.clone();
        let renewal = loaded.renewal.clone();
        // Spawn the introduction so that it finishes even if the caller times out. The next
        // connection reuses its result.
        let introduced = tokio::spawn(async move {
            Introduction { notary: &*task_notary, side, own_key, renewal, peer_key, peer_ip }
                .introduce(&mut stream)
                .await
                .map(|()| stream)
        });
        let stream = introduced.await.map_err(io::Error::other)?.map_err(|why| match why {
            IntroductionError::Io(error) => ConnectError::Network(error),
            why => ConnectError::Unproven(why.to_string()),
        })?;
        if let Some(key) = peer_key {
            let owner = notary.book().get(key, peer_ip).ok_or_else(unproven)?.verified.owner;
            let host = owner.host().ok_or_else(|| {
                ConnectError::Unproven(format!("its key is that of {owner}, not of a host"))
            })?;
            let name =
                Name { fleet: loaded.name.fleet.clone(), kind: Kind::Host, id: host.to_string() };
            self.check_expected_host(name).map_err(ConnectError::TrustError)?;
        }
        Ok(stream)
    }

    /// Checks the host name rather than the address, which is unknown when a certificate is issued.
    fn check_certificate(
        &self,
        trust_store: &TrustStore,
        chain: &[CertificateDer<'_>],
    ) -> Result<(), TrustError> {
        let key = chain.first().and_then(key_of).ok_or(TrustError::Missing)?;
        let now = UnixTime::now();
        match trust::name(&[], chain, None, "", now) {
            _ if self.credentials.pinned.contains(&key) => Ok(()),
            Err(TrustError::NoUniqueName(names)) if names.is_empty() => {
                Err(TrustError::OnlyKey(key))
            }
            _ => {
                let name = trust_store.verify_server(chain, now)?;
                if let Some((expiry, host)) =
                    chain.iter().filter_map(Expiry::of).min().zip(name.host())
                {
                    self.credentials.record_agent_expiry(expiry, host);
                }
                self.check_expected_host(name)
            }
        }
    }

    fn check_expected_host(&self, peer_name: Name) -> Result<(), TrustError> {
        match &self.expected_host {
            Some(wanted) if !peer_name.id.eq_ignore_ascii_case(wanted.as_str()) => {
                Err(TrustError::WrongIdentity { theirs: peer_name, wanted: wanted.to_string() })
            }
            _ => Ok(()),
        }
    }

    async fn dial(&self, uri: &Uri) -> io::Result<TcpStream> {
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let mut last_error =
            io::Error::new(io::ErrorKind::NotFound, "its name does not resolve to an address");
        for address in lookup_host((host, uri.port_u16().unwrap_or_default())).await? {
            match self.dial_address(address).await {
                Ok(stream) => {
                    stream.set_nodelay(true)?;
                    return Ok(stream);
                }
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    async fn dial_address(&self, address: SocketAddr) -> io::Result<TcpStream> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        if let Some(from) = self.local_ip {
            socket.bind((from, 0).into())?;
        }
        socket.connect(address).await
    }

    async fn tls_connect(
        &self,
        uri: &Uri,
        key: &Key,
        protocol: &[u8],
    ) -> Result<Stream, ConnectError> {
        let stream = self.with_timeout(self.dial(uri)).await?;
        self.with_timeout(tls_connect(stream, Some(key), protocol))
            .await
            .map_err(classify_handshake_error)
    }

    async fn with_timeout<T>(&self, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        timeout(self.connect_timeout, step).await.map_err(|_| {
            let text = format!("no connection within {:.1} s", self.connect_timeout.as_secs_f32());
            io::Error::new(io::ErrorKind::TimedOut, text)
        })?
    }
}

type Stream = TlsStream<TcpStream>;

async fn tls_connect(stream: TcpStream, key: Option<&Key>, protocol: &[u8]) -> io::Result<Stream> {
    let name = ServerName::IpAddress(stream.peer_addr()?.ip().into());
    Ok(TlsConnector::from(handshake::client(key, protocol)).connect(name, stream).await?.into())
}

fn chain(stream: &Stream) -> &[CertificateDer<'static>] {
    stream.get_ref().1.peer_certificates().unwrap_or_default()
}

/// Reads the key that the agent at `address` presents for introductions, without verifying its
/// owner.
///
/// # Errors
/// The connection or the handshake failed.
pub async fn key_at(address: SocketAddr) -> io::Result<Option<KeyId>> {
    let stream = tls_connect(TcpStream::connect(address).await?, None, BY_KEY).await?;
    Ok(chain(&stream).first().and_then(key_of))
}

/// Reads the key in the certificate of the agent at `address`, without verifying its owner.
///
/// # Errors
/// The connection or the handshake failed.
pub async fn certified_key_at(address: &str) -> io::Result<Option<KeyId>> {
    let stream = tls_connect(TcpStream::connect(address).await?, None, HTTP2).await?;
    Ok(chain(&stream).first().and_then(key_of))
}

/// Detects whether a handshake failed because the peer speaks plaintext.
fn classify_handshake_error(error: io::Error) -> ConnectError {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::InvalidMessage(_)) => ConnectError::Plaintext,
        // A plaintext HTTP/2 server closes the connection when it receives a ClientHello.
        None if matches!(
            error.kind(),
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset
        ) =>
        {
            ConnectError::Plaintext
        }
        _ => ConnectError::Network(error),
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Wire>;
    type Error = ConnectError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, ConnectError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ConnectError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.clone().connect(uri))
    }
}
