//! Sends requests to targets, with a new connection for each.
//!
//! This does not use `httpclient`, because a forwarded request keeps its headers and streams its
//! body.

use std::{io, time::Duration};

use bytes::Bytes;
use hyper::{
    Request, Response,
    body::{Body, Incoming},
};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio_util::task::AbortOnDropHandle;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A request that got no response.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    #[error("connect")]
    Connect(#[source] io::Error),
    /// The connection closed before the response headers arrived.
    #[error("exchange")]
    Exchange(#[source] hyper::Error),
}

/// A response, and the connection that streams its body.
#[derive(Debug)]
pub struct TargetResponse {
    pub response: Response<Incoming>,
    /// Dropping this closes the connection.
    pub connection: AbortOnDropHandle<()>,
}

/// Sends one request to `address` over a new connection.
pub async fn send<B>(
    address: impl ToSocketAddrs,
    request: Request<B>,
) -> Result<TargetResponse, SendError>
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let stream = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address))
        .await
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        .and_then(prepare)
        .map_err(SendError::Connect)?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(SendError::Exchange)?;
    // Connection errors reach the caller through the response and its body.
    let connection = AbortOnDropHandle::new(tokio::spawn(async move { drop(connection.await) }));
    let response = sender.send_request(request).await.map_err(SendError::Exchange)?;
    Ok(TargetResponse { response, connection })
}

/// Zero linger avoids `TIME_WAIT`, which would exhaust the ports with one connection per request.
/// No data is lost, because the response is read before the close.
fn prepare(stream: TcpStream) -> io::Result<TcpStream> {
    stream.set_nodelay(true)?;
    stream.set_zero_linger()?;
    Ok(stream)
}
