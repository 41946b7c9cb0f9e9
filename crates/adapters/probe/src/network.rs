//! Probes over HTTP and TCP.
//!
//! A probe opens its own connection, so that it meets whoever listens now, and ends within its time-out, the
//! connection included.

use std::{collections::BTreeMap, future::poll_fn, io, net::SocketAddr, time::Duration};

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Request, Response, Version, header};
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use ports::prober::ProbeFailure;
use tokio::{net::TcpStream, time};

use crate::words::{lacks_means, reason, shown};

/// Most header lines of an answer: as many as curl takes.
const HEADERS_LIMIT: usize = 5000;
/// How long the rest of an answer may take once its status is known. Whoever is cut off in the middle of it writes an error to its log.
const REST_LIMIT: Duration = Duration::from_millis(100);

/// Probes by connecting.
///
/// # Errors
/// The connection was not accepted in time.
pub async fn tcp(timeout: Duration, address: SocketAddr) -> Result<(), ProbeFailure> {
    let connected = time::timeout(timeout, connect(address)).await;
    connected.unwrap_or_else(|_| Err(no_connection(timeout))).map(part)
}

/// Probes with a GET request.
///
/// # Errors
/// It was not answered in time with `status`.
pub async fn http(
    path: &str,
    status: u16,
    headers: &BTreeMap<String, String>,
    timeout: Duration,
    address: SocketAddr,
) -> Result<(), ProbeFailure> {
    let request = request(path, headers, address)?;
    let answered = within(timeout, request, address).await?;
    if answered == status {
        return Ok(());
    }
    Err(ProbeFailure::Failed(format!("GET {path} answered {answered}")))
}

/// Sends the request; the answer's status must arrive before `timeout` is over, from the connection on.
async fn within(
    timeout: Duration,
    request: Request<Empty<Bytes>>,
    address: SocketAddr,
) -> Result<u16, ProbeFailure> {
    let deadline = time::Instant::now() + timeout;
    let connected = time::timeout_at(deadline, connect(address)).await;
    let stream = connected.unwrap_or_else(|_| Err(no_connection(timeout)))?;
    let answered = ask(stream, request, deadline).await;
    answered.unwrap_or_else(|| Err(ProbeFailure::Failed(format!("no answer within {}", shown(timeout)))))
}

async fn connect(address: SocketAddr) -> Result<TcpStream, ProbeFailure> {
    TcpStream::connect(address).await.map_err(|error| {
        let words = format!("connect: {}", reason(&error));
        if lacks_means(&error) { ProbeFailure::NotRun(words) } else { ProbeFailure::Failed(words) }
    })
}

/// The answer's status; none when there was no answer before the deadline. The rest is read, as far as it comes at once, and does not count.
async fn ask(
    stream: TcpStream,
    request: Request<Empty<Bytes>>,
    deadline: time::Instant,
) -> Option<Result<u16, ProbeFailure>> {
    let asked = format!("GET {}", request.uri());
    let failed = |error: hyper::Error| ProbeFailure::Failed(format!("{asked}: {}", why(&error)));
    let (mut sender, mut connection) = match client().handshake(TokioIo::new(stream)).await {
        Ok(ready) => ready,
        Err(error) => return Some(Err(failed(error))),
    };
    let exchange = async {
        let answer = match time::timeout_at(deadline, sender.send_request(request)).await.ok()? {
            Ok(answer) => answer,
            Err(error) => return Some((Err(failed(error)), false)),
        };
        let (status, closes) = (answer.status().as_u16(), closes(&answer));
        let mut rest = answer.into_body();
        let until = deadline.min(time::Instant::now() + REST_LIMIT);
        let _ = time::timeout_at(until, async { while let Some(Ok(_)) = rest.frame().await {} }).await;
        Some((Ok(status), closes))
    };
    let answered = {
        // Not shut down by itself: who closes first is decided below.
        let traffic = poll_fn(|context| connection.poll_without_shutdown(context));
        tokio::pin!(exchange);
        tokio::select! {
            biased;
            answered = &mut exchange => answered,
            // Its end is the answer's end too, which says more.
            _ = traffic => exchange.await,
        }
    };
    let stream = connection.into_parts().io.into_inner();
    if matches!(answered, Some((_, true))) {
        let until = deadline.min(time::Instant::now() + REST_LIMIT);
        let _ = time::timeout_at(until, closed(&stream)).await;
        // Also when it has not closed yet: its end of the connection may be on its way.
        let _ = stream.set_zero_linger();
    }
    part(stream);
    answered.map(|(status, _)| status)
}

/// A client that takes what curl takes.
fn client() -> http1::Builder {
    let mut client = http1::Builder::new();
    client
        .max_headers(HEADERS_LIMIT)
        .allow_obsolete_multiline_headers_in_responses(true)
        .allow_spaces_after_header_name_in_responses(true)
        .ignore_invalid_headers_in_responses(true);
    client
}

/// Whether the server closes the connection by itself.
fn closes<B>(answer: &Response<B>) -> bool {
    let says = |word: &str| {
        let lines = answer.headers().get_all(header::CONNECTION).into_iter();
        let mut words = lines.filter_map(|line| line.to_str().ok()).flat_map(|line| line.split(','));
        words.any(|said| said.trim().eq_ignore_ascii_case(word))
    };
    says("close") || answer.version() == Version::HTTP_10 && !says("keep-alive")
}

/// Waits until the server has closed its end.
async fn closed(stream: &TcpStream) {
    while stream.readable().await.is_ok() {
        match stream.try_read(&mut [0; 4096]) {
            Ok(0) => return,
            Ok(_) => (),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => (),
            Err(_) => return,
        }
    }
}

/// Closes a connection so that the server's port is free as soon as the server ends. The side that closes first stays in TIME_WAIT for a
/// minute, in which a server without SO_REUSEADDR cannot listen on the port again. So the prober closes first; where the server
/// was quicker, the connection is reset, which ends it on both sides.
fn part(stream: TcpStream) {
    for _ in 0..64 {
        // Asked of the system itself: the runtime may not have heard of it yet.
        match rustix::io::read(&stream, &mut [0; 4096]) {
            Ok(0) => {
                let _ = stream.set_zero_linger();
                break;
            }
            // It said something that nobody asked for. Unread, it would reset the connection.
            Ok(_) | Err(rustix::io::Errno::INTR) => (),
            Err(_) => break,
        }
    }
    drop(stream);
}

fn request(
    path: &str,
    headers: &BTreeMap<String, String>,
    address: SocketAddr,
) -> Result<Request<Empty<Bytes>>, ProbeFailure> {
    let invalid = |error: &dyn std::fmt::Display| ProbeFailure::Failed(format!("GET {path}: {error}"));
    if !path.starts_with('/') {
        return Err(invalid(&"the path must start with `/`"));
    }
    let mut request = Request::get(path).body(Empty::new()).map_err(|error| invalid(&error))?;
    let sent = request.headers_mut();
    sent.insert(header::USER_AGENT, HeaderValue::from_static("deployinator-probe"));
    let host = HeaderValue::try_from(address.to_string()).map_err(|error| invalid(&error))?;
    sent.insert(header::HOST, host);
    for (name, value) in headers {
        let name = HeaderName::try_from(name).map_err(|error| invalid(&error))?;
        let value = HeaderValue::try_from(value).map_err(|error| invalid(&error))?;
        sent.insert(name, value);
    }
    Ok(request)
}

fn no_connection(timeout: Duration) -> ProbeFailure {
    ProbeFailure::Failed(format!("connect: no connection within {}", shown(timeout)))
}

fn why(error: &hyper::Error) -> String {
    if error.is_incomplete_message() || error.is_canceled() || error.is_closed() {
        return "the connection was closed before a response".into();
    }
    if error.is_parse_too_large() {
        return "the response header is too long".into();
    }
    if error.is_parse() {
        return "the response is not HTTP".into();
    }
    let source = std::error::Error::source(error).and_then(|source| source.downcast_ref::<io::Error>());
    source.map_or_else(|| error.to_string(), reason)
}
