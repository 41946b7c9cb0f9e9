//! One connection from another end, from its first byte on.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use crate::configuration::Configuration;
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

use super::handshake_limits::{HandshakeLimits, Place};
use crate::grpc::auth::{
    audit::Subject,
    principal::{Presented, Principal, RemoteEnd},
};
use crate::{cluster::peers::Peers, leader::Leadership};
use host::checks;

/// How long somebody is listened to who has not shown who it is: long enough to be told so.
const STRANGER: Duration = Duration::from_secs(5);

/// How connections are received.
#[derive(Clone)]
pub(crate) struct Reception {
    /// Who this agent is, and whom it trusts; without them it speaks plaintext with everybody.
    pub(crate) credentials: Option<Credentials>,
    /// Who may do what, and whether hosts of the fleet may still speak plaintext.
    pub(crate) configuration: Configuration,
    /// The addresses of the fleet.
    pub(crate) peers: Peers,
    /// Room for everybody else.
    pub(crate) strangers: HandshakeLimits,
    /// Is told of expired certificates.
    pub(crate) leadership: Leadership,
}

impl Reception {
    /// Takes a connection up to where it can be answered; none that breaks before, or that there is no room for.
    pub(crate) async fn receive(&self, stream: TcpStream, room: OwnedSemaphorePermit) -> Option<Connection> {
        let tcp = stream.connect_info();
        if self.credentials.is_none()
            && self.configuration.settings().access.all_local_accounts != Some(false)
        {
            let end = RemoteEnd { tcp, presented: Presented::AnyAccount(self.configuration.clone()) };
            return Some(Connection::of(Either::Left(Wire::Plain(stream)), end, room));
        }
        let address = stream.peer_addr().ok()?.ip().to_canonical();
        let is_known = self.peers.has(address);
        let place = self.strangers.enter(address, is_known)?;
        let (wire, presented) = match &self.credentials {
            Some(credentials) => self.shake_hands(stream, credentials, is_known).await?,
            None => by_account(stream).await?,
        };
        let why = if let Principal::Stranger(why) = presented.who() { Some(why) } else { None };
        if let Some(why) = why.as_ref().filter(|_| self.strangers.is_worth_a_line()) {
            info!(%address, %why, "refuse a caller");
            let subject =
                Subject { caller: Caller::at(address), identity: String::new(), key: presented.key() };
            subject.note("Connect", None, None, &format!("refused: {why}"));
        }
        let ends = why.is_some().then(|| Box::pin(sleep(STRANGER)));
        let place = Some(place).filter(|_| why.is_some());
        let connection = Connection::of(Either::Left(wire), RemoteEnd { tcp, presented }, room);
        Some(Connection { ends, _place: place, ..connection })
    }

    async fn shake_hands(
        &self,
        stream: TcpStream,
        credentials: &Credentials,
        is_known: bool,
    ) -> Option<(Wire, Presented)> {
        let address = stream.peer_addr().ok()?;
        let accepted = tls::accept(stream, credentials).await;
        let (wire, shown) =
            accepted.inspect_err(|error| debug!(%address, %error, "a handshake failed")).ok()?;
        if let Some((host, expiry)) = shown.as_ref().and_then(tls::Shown::expired_host) {
            self.leadership.note_expired(host, expiry);
        }
        let presented = match shown {
            Some(shown) => Presented::Certificate(Arc::new(shown), self.configuration.clone()),
            None if self.configuration.settings().transport.insecure && is_known => {
                Presented::Address(credentials.clone())
            }
            None => Presented::TooLittle,
        };
        Some((wire, presented))
    }

    /// Takes a connection of somebody on this host who can open the agent's socket.
    pub(crate) fn receive_local(&self, stream: UnixStream, room: OwnedSemaphorePermit) -> Connection {
        let presented = if self.credentials.is_some() { Presented::Root } else { Presented::Nothing };
        let tcp = TcpConnectInfo { local_addr: None, remote_addr: None };
        Connection::of(Either::Right(stream), RemoteEnd { tcp, presented }, room)
    }
}

/// Judges a connection on loopback by the account that owns its other end.
async fn by_account(stream: TcpStream) -> Option<(Wire, Presented)> {
    let (theirs, ours) = (stream.peer_addr().ok()?, stream.local_addr().ok()?);
    let uid = tokio::task::spawn_blocking(move || checks::owner_of(theirs, ours)).await.ok()?;
    let is_admin = uid.is_some_and(|uid| uid == 0 || uid == rustix::process::geteuid().as_raw());
    Some((Wire::Plain(stream), if is_admin { Presented::Nothing } else { Presented::OtherAccount }))
}

/// A connection, with its place among those that may be open.
pub(crate) struct Connection {
    wire: Either<Wire, UnixStream>,
    end: RemoteEnd,
    /// When it is cut.
    ends: Option<Pin<Box<Sleep>>>,
    _place: Option<Place>,
    _room: OwnedSemaphorePermit,
}

impl Connection {
    fn of(wire: Either<Wire, UnixStream>, end: RemoteEnd, room: OwnedSemaphorePermit) -> Self {
        Self { wire, end, ends: None, _place: None, _room: room }
    }

    /// Whoever does not read what it is told must not be able to stay for that.
    fn check_time(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let is_over = self.ends.as_mut().is_some_and(|ends| ends.as_mut().poll(context).is_ready());
        if is_over { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) }
    }
}

impl Connected for Connection {
    type ConnectInfo = RemoteEnd;

    fn connect_info(&self) -> RemoteEnd {
        self.end.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_time(context)?;
        // A key or certificate that has ended takes its streams with it. Its owner comes back, and proves another one or is told why not.
        if self.ends.is_none() && matches!(self.end.presented.who(), Principal::Stranger(_)) {
            return Poll::Ready(Err(io::ErrorKind::PermissionDenied.into()));
        }
        Pin::new(&mut self.wire).poll_read(context, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_time(context)?;
        Pin::new(&mut self.wire).poll_write(context, buffer)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_time(context)?;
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
        self.check_time(context)?;
        Pin::new(&mut self.wire).poll_write_vectored(context, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        self.wire.is_write_vectored()
    }
}
