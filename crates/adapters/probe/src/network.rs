//! Probes over HTTP and TCP.
//!
//! Each probe opens a new connection. The timeout includes the time to connect.

use std::{collections::BTreeMap, future::poll_fn, io, net::SocketAddr, time::Duration};

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Request, Response, Version, header};
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use ports::prober::ProbeFailure;
use tokio::{net::TcpStream, time};

use crate::errors::{format_timeout, is_resource_exhaustion, reason};

/// Maximum number of response headers; the same as curl's.
const HEADERS_LIMIT: usize = 5000;
/// Timeout for reading the body once the status is known. Servers log an error if a client
/// disconnects mid-response.
const BODY_TIMEOUT: Duration = Duration::from_millis(100);

/// A response's status, and its `Location` header.
type Answer = (u16, Option<HeaderValue>);

/// Probes by connecting.
///
/// # Errors
/// The connection was not accepted in time.
pub async fn tcp(timeout: Duration, address: SocketAddr) -> Result<(), ProbeFailure> {
    let connected = time::timeout(timeout, connect(address)).await;
    connected.unwrap_or_else(|_| Err(no_connection(timeout, address))).map(close)
}

/// Probes with a GET request. Without a `status`, the probe is lenient.
///
/// # Errors
/// The server did not respond with `status` in time.
pub async fn http(
    path: &str,
    status: Option<u16>,
    headers: &BTreeMap<String, String>,
    timeout: Duration,
    address: SocketAddr,
) -> Result<(), ProbeFailure> {
    let request = request(path, headers, address)?;
    let host = request.headers()[header::HOST].clone();
    let (actual, location) = fetch_status(timeout, request, address).await?;
    if status.map_or(actual < 300, |status| actual == status) {
        return Ok(());
    }
    if status.is_none() && actual < 500 {
        let next = location.filter(|_| actual < 400).and_then(|it| path_in_site(path, &it, &host));
        return Err(ProbeFailure::TurnedAway(actual, next));
    }

    let advice = header_advice(actual, headers).unwrap_or_default();
    let message = format!("GET {path} answered {actual}{advice}");
    if actual < 500 {
        Err(ProbeFailure::Rejected(message))
    } else if status.is_none() {
        Err(ProbeFailure::ServerError(message))
    } else {
        Err(ProbeFailure::Failed(message))
    }
}

/// The path to which a request for `from` is redirected, unless it is on another site.
fn path_in_site(from: &str, location: &HeaderValue, host: &HeaderValue) -> Option<String> {
    let location = location.to_str().ok()?.split('#').next()?;
    if let Some(rest) =
        ["https://", "http://", "//"].iter().find_map(|it| location.strip_prefix(it))
    {
        let path = rest.strip_prefix(host.to_str().ok()?)?;
        return path.starts_with('/').then(|| path.to_owned());
    }
    if location.starts_with('/') {
        return Some(location.to_owned());
    }
    let (folder, _) = from.split('?').next()?.rsplit_once('/')?;
    Some(format!("{folder}/{}", location.trim_start_matches("./")))
}

/// Names the headers that a proxy sends and the probe lacks, if they can explain the status. It
/// names both at once, because a framework that checks one often checks the other next.
#[must_use]
pub fn header_advice(status: u16, headers: &BTreeMap<String, String>) -> Option<String> {
    let missing: Vec<_> = [("Host", "YOUR_DOMAIN"), ("X-Forwarded-Proto", "https")]
        .into_iter()
        .filter(|(name, _)| !headers.keys().any(|set| set.eq_ignore_ascii_case(name)))
        .map(|(name, value)| format!("{name} = \"{value}\""))
        .collect();
    if missing.is_empty() || !matches!(status, 301..=303 | 307 | 308 | 400 | 403) {
        return None;
    }
    Some(format!(
        "; if the service requires its domain or HTTPS, add to the probe: headers = {{ {} }}",
        missing.join(", ")
    ))
}

/// Connects, sends the request and returns the response status, all within `timeout`.
async fn fetch_status(
    timeout: Duration,
    request: Request<Empty<Bytes>>,
    address: SocketAddr,
) -> Result<Answer, ProbeFailure> {
    let deadline = time::Instant::now() + timeout;
    let connected = time::timeout_at(deadline, connect(address)).await;
    let stream = connected.unwrap_or_else(|_| Err(no_connection(timeout, address)))?;
    let result = send(stream, request, deadline).await;
    result.unwrap_or_else(|| {
        Err(ProbeFailure::TimedOut(format!("no answer within {}", format_timeout(timeout))))
    })
}

async fn connect(address: SocketAddr) -> Result<TcpStream, ProbeFailure> {
    TcpStream::connect(address).await.map_err(|error| {
        let message = format!("connect to {address}: {}", reason(&error));
        if is_resource_exhaustion(&error) {
            ProbeFailure::NotRun(message)
        } else {
            ProbeFailure::Unreachable(message)
        }
    })
}

/// Returns the response status, or `None` at the deadline. The body is read for a short time and
/// discarded.
async fn send(
    stream: TcpStream,
    request: Request<Empty<Bytes>>,
    deadline: time::Instant,
) -> Option<Result<Answer, ProbeFailure>> {
    let label = format!("GET {}", request.uri());
    let failed = |error: hyper::Error| {
        let message = format!("{label}: {}", describe(&error));
        if error.is_parse() {
            ProbeFailure::Failed(message)
        } else {
            ProbeFailure::Unreachable(message)
        }
    };
    let (mut sender, mut connection) = match client().handshake(TokioIo::new(stream)).await {
        Ok(ready) => ready,
        Err(error) => return Some(Err(failed(error))),
    };
    let exchange = async {
        let response = match time::timeout_at(deadline, sender.send_request(request)).await.ok()? {
            Ok(response) => response,
            Err(error) => return Some((Err(failed(error)), false)),
        };
        let answer =
            (response.status().as_u16(), response.headers().get(header::LOCATION).cloned());
        let server_closes = server_closes(&response);
        let mut body = response.into_body();
        let until = deadline.min(time::Instant::now() + BODY_TIMEOUT);
        let _ =
            time::timeout_at(until, async { while let Some(Ok(_)) = body.frame().await {} }).await;
        Some((Ok(answer), server_closes))
    };
    let result = {
        // No automatic shutdown, because the code below decides which side closes first.
        let traffic = poll_fn(|context| connection.poll_without_shutdown(context));
        tokio::pin!(exchange);
        tokio::select! {
            biased;
            result = &mut exchange => result,
            // If the connection ends, the exchange ends too, with a more specific result.
            _ = traffic => exchange.await,
        }
    };
    let stream = connection.into_parts().io.into_inner();
    if matches!(result, Some((_, true))) {
        let until = deadline.min(time::Instant::now() + BODY_TIMEOUT);
        let _ = time::timeout_at(until, closed(&stream)).await;
        // Reset even if the server has not closed yet, because its FIN may be in flight.
        let _ = stream.set_zero_linger();
    }
    close(stream);
    result.map(|(answer, _)| answer)
}

/// A client that parses responses as leniently as curl.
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
fn server_closes<B>(response: &Response<B>) -> bool {
    let has_option = |name: &str| {
        let lines = response.headers().get_all(header::CONNECTION).into_iter();
        let mut options =
            lines.filter_map(|line| line.to_str().ok()).flat_map(|line| line.split(','));
        options.any(|option| option.trim().eq_ignore_ascii_case(name))
    };
    has_option("close") || (response.version() == Version::HTTP_10 && !has_option("keep-alive"))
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

/// Closes a connection without leaving the server's port in TIME_WAIT.
///
/// The side that closes first stays in TIME_WAIT for a minute, during which a server without
/// SO_REUSEADDR cannot bind the port again. The prober therefore closes first, or resets the
/// connection if the server has already closed.
fn close(stream: TcpStream) {
    for _ in 0..64 {
        // Read directly from the socket, because the runtime may not have seen the readiness event
        // yet.
        match rustix::io::read(&stream, &mut [0; 4096]) {
            Ok(0) => {
                let _ = stream.set_zero_linger();
                break;
            }
            // Discard unexpected data. Closing with unread data would reset the connection.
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
    let invalid =
        |error: &dyn std::fmt::Display| ProbeFailure::Failed(format!("GET {path}: {error}"));
    if !path.starts_with('/') {
        return Err(invalid(&"the path must start with `/`"));
    }
    let mut request = Request::get(path).body(Empty::new()).map_err(|error| invalid(&error))?;
    let request_headers = request.headers_mut();
    request_headers.insert(header::USER_AGENT, HeaderValue::from_static("deployinator-probe"));
    let host = HeaderValue::try_from(address.to_string()).map_err(|error| invalid(&error))?;
    request_headers.insert(header::HOST, host);
    for (name, value) in headers {
        let name = HeaderName::try_from(name).map_err(|error| invalid(&error))?;
        let value = HeaderValue::try_from(value).map_err(|error| invalid(&error))?;
        request_headers.insert(name, value);
    }
    Ok(request)
}

pub(crate) fn no_connection(timeout: Duration, address: SocketAddr) -> ProbeFailure {
    ProbeFailure::TimedOut(format!(
        "connect to {address}: no connection within {}",
        format_timeout(timeout)
    ))
}

fn describe(error: &hyper::Error) -> String {
    if error.is_incomplete_message() || error.is_canceled() || error.is_closed() {
        return "the connection was closed before a response".into();
    }
    if error.is_parse_too_large() {
        return "the response header is too long".into();
    }
    if error.is_parse() {
        return "the response is not HTTP".into();
    }
    let source =
        std::error::Error::source(error).and_then(|source| source.downcast_ref::<io::Error>());
    source.map_or_else(|| error.to_string(), reason)
}
