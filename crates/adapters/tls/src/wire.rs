//! A connection, with or without TLS.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use model::{HostId, key::KeyId};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tokio_rustls::TlsStream;

use crate::{Credentials, TrustError};

/// A connection, with or without TLS.
#[derive(Debug)]
pub enum Wire {
    Plain(TcpStream),
    /// An accepted TLS connection.
    Tls(Box<TlsStream<TcpStream>>),
    /// An outgoing TLS connection. I/O fails once the peer is banned.
    Dialed(Box<TlsStream<TcpStream>>, Box<Peer>),
}

/// The agent at the other end of an outgoing connection.
#[derive(Debug)]
pub struct Peer {
    pub(crate) credentials: Credentials,
    pub(crate) key: Option<KeyId>,
    pub(crate) host: Option<HostId>,
}

impl Peer {
    pub(crate) fn check(&self) -> Result<(), TrustError> {
        self.credentials.check_bans(self.key, self.host.clone())
    }
}

/// Delegates to the underlying stream, after checking bans on outgoing connections.
macro_rules! delegate {
    ($wire:expr, $stream:ident => $call:expr) => {
        match $wire.get_mut() {
            Wire::Plain($stream) => $call,
            Wire::Tls($stream) => $call,
            Wire::Dialed($stream, peer) => match peer.check() {
                Ok(()) => $call,
                Err(banned) => {
                    Poll::Ready(Err(io::Error::new(io::ErrorKind::PermissionDenied, banned)))
                }
            },
        }
    };
}

impl AsyncRead for Wire {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        delegate!(self, stream => Pin::new(stream).poll_read(context, buffer))
    }
}

impl AsyncWrite for Wire {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        delegate!(self, stream => Pin::new(stream).poll_write(context, buffer))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self, stream => Pin::new(stream).poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self, stream => Pin::new(stream).poll_shutdown(context))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        delegate!(self, stream => Pin::new(stream).poll_write_vectored(context, buffers))
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream) => stream.is_write_vectored(),
            Self::Tls(stream) | Self::Dialed(stream, _) => stream.is_write_vectored(),
        }
    }
}
