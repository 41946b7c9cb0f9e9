//! One connection from another end, from its first byte on.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use crate::configuration::Configuration;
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

use super::{
    strangers::{Place, Strangers},
    who::{End, Showed, Who},
};
use crate::members::Members;

/// How long somebody is listened to who has not shown who it is: long enough to be told so.
const STRANGER: Duration = Duration::from_secs(5);

/// How connections are received.
#[derive(Clone)]
pub struct Reception {
    /// Who this agent is, and whom it trusts; without them it speaks plaintext with everybody.
    pub credentials: Option<Credentials>,
    /// Who may do what, and whether hosts of the fleet may still speak plaintext.
    pub configuration: Configuration,
    /// The addresses of the fleet.
    pub members: Members,
    /// Room for everybody else.
    pub strangers: Strangers,
}

impl Reception {
    /// Takes a connection up to where it can be answered; none that breaks before, or that there is no room for.
    pub(super) async fn receive(&self, stream: TcpStream, room: OwnedSemaphorePermit) -> Option<Connection> {
        let tcp = stream.connect_info();
        let Some(credentials) = &self.credentials else {
            let end = End { tcp, showed: Showed::Nothing };
            return Some(Connection::of(Either::Left(Wire::Plain(stream)), end, room));
        };
        let address = stream.peer_addr().ok()?.ip().to_canonical();
        let is_known = self.members.has(address);
        let place = self.strangers.enter(address, is_known)?;
        let (wire, shown) = match tls::accept(stream, credentials).await {
            Ok(accepted) => accepted,
            Err(error) => {
                debug!(%address, %error, "a handshake failed");
                return None;
            }
        };
        let showed = match shown {
            Some(shown) => Showed::Certificate(Arc::new(shown), self.configuration.clone()),
            None if self.configuration.settings().transport.insecure && is_known => {
                Showed::Address(credentials.clone())
            }
            None => Showed::TooLittle,
        };
        let why = if let Who::Stranger(why) = showed.who() { Some(why) } else { None };
        if let Some(why) = why.as_ref().filter(|_| self.strangers.is_worth_a_line()) {
            info!(%address, %why, "refuse a caller");
        }
        let ends = why.is_some().then(|| Box::pin(sleep(STRANGER)));
        let place = Some(place).filter(|_| why.is_some());
        let connection = Connection::of(Either::Left(wire), End { tcp, showed }, room);
        Some(Connection { ends, _place: place, ..connection })
    }

    /// Takes a connection of somebody on this host who can open the agent's socket.
    pub(super) fn receive_local(&self, stream: UnixStream, room: OwnedSemaphorePermit) -> Connection {
        let showed = if self.credentials.is_some() { Showed::Root } else { Showed::Nothing };
        let tcp = TcpConnectInfo { local_addr: None, remote_addr: None };
        Connection::of(Either::Right(stream), End { tcp, showed }, room)
    }
}

/// A connection, with its place among those that may be open.
pub(super) struct Connection {
    wire: Either<Wire, UnixStream>,
    end: End,
    /// When it is cut.
    ends: Option<Pin<Box<Sleep>>>,
    _place: Option<Place>,
    _room: OwnedSemaphorePermit,
}

impl Connection {
    fn of(wire: Either<Wire, UnixStream>, end: End, room: OwnedSemaphorePermit) -> Self {
        Self { wire, end, ends: None, _place: None, _room: room }
    }

    /// Whoever does not read what it is told must not be able to stay for that.
    fn check_time(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let is_over = self.ends.as_mut().is_some_and(|ends| ends.as_mut().poll(context).is_ready());
        if is_over { Err(io::ErrorKind::TimedOut.into()) } else { Ok(()) }
    }
}

impl Connected for Connection {
    type ConnectInfo = End;

    fn connect_info(&self) -> End {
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
        if self.ends.is_none() && matches!(self.end.showed.who(), Who::Stranger(_)) {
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
