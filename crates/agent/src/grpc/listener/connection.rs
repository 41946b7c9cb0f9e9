//! An incoming connection: its handshake, its authentication and its I/O.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use super::{
    handshake_limits::{HandshakeLimits, Permit},
    liveness::{Liveness, Suspendable},
};
use crate::{
    cluster::{leadership::Leadership, peers::Peers},
    configuration::Configuration,
    grpc::auth::{
        audit::Subject,
        principal::{PeerAuth, Principal, RemoteEnd},
    },
};
use model::fleet::Caller;
use tls::{Credentials, Wire};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpStream, UnixStream},
    sync::OwnedSemaphorePermit,
    time::{Sleep, sleep},
};
use tokio_util::either::Either;
use tonic::transport::server::{Connected, TcpConnectInfo};
use tracing::{debug, info};

use host::checks;

/// How long an unauthenticated connection stays open: long enough to deliver the refusal.
const UNAUTHENTICATED_TIMEOUT: Duration = Duration::from_secs(5);

/// Performs the handshake of incoming connections and authenticates them.
#[derive(Clone)]
pub(crate) struct Acceptor {
    /// This agent's identity and trust roots. Without them, all connections are plaintext.
    pub(crate) credentials: Option<Credentials>,
    /// Supplies the roles, and whether fleet hosts may still use plaintext.
    pub(crate) configuration: Configuration,
    /// The addresses of the fleet.
    pub(crate) peers: Peers,
    /// Limits the connections that are not authenticated.
    pub(crate) handshake_limits: HandshakeLimits,
    /// Receives reports of expired certificates.
    pub(crate) leadership: Leadership,
}

impl Acceptor {
    /// Prepares a TCP connection for serving. Returns `None` if the handshake fails or the
    /// handshake limit is reached.
    pub(crate) async fn receive(
        &self,
        stream: TcpStream,
        permit: OwnedSemaphorePermit,
    ) -> Option<Connection> {
        let tcp = stream.connect_info();
        if self.credentials.is_none()
            && self.configuration.settings().access.all_local_accounts != Some(false)
        {
            let auth = PeerAuth::AnyAccount(self.configuration.clone());
            return Some(Connection::new(Either::Left(Wire::Plain(stream)), tcp, auth, permit));
        }
        let address = stream.peer_addr().ok()?.ip().to_canonical();
        let is_fleet_address = self.peers.contains_ip(address);
        let handshake_permit = self.handshake_limits.acquire(address, is_fleet_address)?;
        let (wire, auth) = match &self.credentials {
            Some(credentials) => self.handshake(stream, credentials, is_fleet_address).await?,
            None => authenticate_account(stream).await?,
        };
        let why =
            if let Principal::Unauthenticated(why) = auth.principal() { Some(why) } else { None };
        if let Some(why) = why.as_ref().filter(|_| self.handshake_limits.should_log()) {
            info!(%address, %why, "refused an unauthenticated caller");
            let subject = Subject {
                caller: Caller::from_address(address),
                identity: String::new(),
                key: auth.key(),
            };
            subject.write_line("Connect", None, None, &format!("refused: {why}"));
        }
        let deadline = why.is_some().then(|| Box::pin(sleep(UNAUTHENTICATED_TIMEOUT)));
        let handshake_permit = Some(handshake_permit).filter(|_| why.is_some());
        let connection = Connection::new(Either::Left(wire), tcp, auth, permit);
        Some(Connection { deadline, _handshake_permit: handshake_permit, ..connection })
    }

    async fn handshake(
        &self,
        stream: TcpStream,
        credentials: &Credentials,
        is_fleet_address: bool,
    ) -> Option<(Wire, PeerAuth)> {
        let address = stream.peer_addr().ok()?;
        let accepted = tls::accept(stream, credentials).await;
        let (wire, certificate) =
            accepted.inspect_err(|error| debug!(%address, %error, "TLS handshake failed")).ok()?;
        if let Some((host, expiry)) =
            certificate.as_ref().and_then(tls::ClientCertificate::expired_host)
        {
            self.leadership.record_expired(host, expiry);
        }
        let auth = match certificate {
            Some(certificate) => {
                PeerAuth::Certificate(Arc::new(certificate), self.configuration.clone())
            }
            None if self.configuration.settings().transport.insecure && is_fleet_address => {
                PeerAuth::Address(credentials.clone())
            }
            None => PeerAuth::Insufficient,
        };
        Some((wire, auth))
    }

    /// Prepares a connection on the agent's Unix socket for serving.
    pub(crate) fn receive_local(
        &self,
        stream: UnixStream,
        permit: OwnedSemaphorePermit,
    ) -> Connection {
        let is_admin = stream.peer_cred().is_ok_and(|peer| is_admin(peer.uid()));
        let auth = if self.credentials.is_some() {
            PeerAuth::Root { is_admin }
        } else {
            PeerAuth::NotRequired
        };
        let tcp = TcpConnectInfo { local_addr: None, remote_addr: None };
        Connection::new(Either::Right(stream), tcp, auth, permit)
    }
}

/// Authenticates a loopback connection by the account that owns its remote end.
async fn authenticate_account(stream: TcpStream) -> Option<(Wire, PeerAuth)> {
    let peer = stream.peer_addr().ok()?;
    let local = stream.local_addr().ok()?;
    let uid = tokio::task::spawn_blocking(move || checks::owner_of(peer, local)).await.ok()?;
    let is_admin = uid.is_some_and(is_admin);
    Some((
        Wire::Plain(stream),
        if is_admin { PeerAuth::NotRequired } else { PeerAuth::OtherAccount },
    ))
}

/// Whether the account is root or the agent's own user.
fn is_admin(uid: u32) -> bool {
    uid == 0 || uid == rustix::process::geteuid().as_raw()
}

/// An open connection, with the permits that count it against the limits.
pub(crate) struct Connection {
    wire: Either<Wire, UnixStream>,
    remote: RemoteEnd,
    liveness: Liveness,
    /// The deadline at which an unauthenticated connection is closed.
    deadline: Option<Pin<Box<Sleep>>>,
    _handshake_permit: Option<Permit>,
    _permit: OwnedSemaphorePermit,
}

impl Connection {
    fn new(
        wire: Either<Wire, UnixStream>,
        tcp: TcpConnectInfo,
        auth: PeerAuth,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        let suspendable = Suspendable::default();
        let liveness = Liveness::new(suspendable.clone(), tcp.clone());
        let remote = RemoteEnd { tcp, auth, suspendable };
        Self { wire, remote, liveness, deadline: None, _handshake_permit: None, _permit: permit }
    }

    /// Also checked on writes, so that a client cannot keep the connection open by not reading.
    fn check_deadline(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let is_expired = self
            .deadline
            .as_mut()
            .is_some_and(|deadline| deadline.as_mut().poll(context).is_ready());
        if is_expired { Err(io::ErrorKind::TimedOut.into()) } else { self.liveness.check(context) }
    }
}

impl Connected for Connection {
    type ConnectInfo = RemoteEnd;

    fn connect_info(&self) -> RemoteEnd {
        self.remote.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_deadline(context)?;
        // An expired key or certificate closes its streams. The client reconnects, and either
        // proves another key or learns why it is refused.
        if self.deadline.is_none()
            && matches!(self.remote.auth.principal(), Principal::Unauthenticated(_))
        {
            return Poll::Ready(Err(io::ErrorKind::PermissionDenied.into()));
        }
        let filled = buffer.filled().len();
        let read = Pin::new(&mut self.wire).poll_read(context, buffer);
        if filled < buffer.filled().len() {
            self.liveness.record_activity();
        }
        read
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_deadline(context)?;
        Pin::new(&mut self.wire).poll_write(context, buffer)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_deadline(context)?;
        Pin::new(&mut self.wire).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.wire).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_deadline(context)?;
        Pin::new(&mut self.wire).poll_write_vectored(context, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        self.wire.is_write_vectored()
    }
}
