//! An HTTP client with a single keep-alive connection.

use std::{
    convert::Infallible,
    net::SocketAddr,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Full, combinators::UnsyncBoxBody};
use hyper::{
    Request, Response,
    body::Incoming,
    client::conn::http1::{self, SendRequest},
};
use hyper_util::rt::TokioIo;
use ports::fault::Chain;
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

use crate::{service::RELEASE_HEADER, slow_body::SlowBody};

/// Maximum length of an error response's body to quote in a failure reason.
const TEXT_LIMIT_BYTES: usize = 80;

pub(super) struct Caller {
    target: SocketAddr,
    max_age: Option<Duration>,
    idle: Option<Connection>,
    connections: u64,
}

type Body = UnsyncBoxBody<Bytes, Infallible>;

struct Connection {
    opened_at: Instant,
    sender: SendRequest<Body>,
    _running: AbortOnDropHandle<()>,
}

pub(super) enum RequestSpec {
    /// A path, with its query.
    Get(String),
    /// A POST with a small body of known length. A proxy can hide a failed GET by retrying it, but
    /// must not retry a POST.
    Post,
    /// An upload that is spread over this duration.
    Upload(Duration),
}

impl RequestSpec {
    /// The label for failure reasons. It omits the query, so that similar failures are grouped.
    fn name(&self) -> String {
        match self {
            Self::Get(path) => format!("GET {}", path.split('?').next().unwrap_or(path)),
            Self::Post | Self::Upload(_) => "POST /upload".to_owned(),
        }
    }

    fn request(&self) -> hyper::http::Result<Request<Body>> {
        let (builder, body) = match self {
            Self::Get(path) => (Request::get(path), Empty::new().boxed_unsync()),
            Self::Post => {
                (Request::post("/upload"), Full::new(Bytes::from_static(b"a=1")).boxed_unsync())
            }
            Self::Upload(duration) => (
                Request::post("/upload"),
                SlowBody::new(*duration, Bytes::from_static(b"!")).boxed_unsync(),
            ),
        };
        builder.header("host", "demo").body(body)
    }
}

pub(super) struct CallResult {
    /// The release that responded, or the failure reason.
    pub(super) outcome: Result<String, String>,
    /// Connection attempts for this request.
    pub(super) connections: u64,
}

impl Caller {
    pub(super) fn new(target: SocketAddr, max_age: Option<Duration>) -> Self {
        Self { target, max_age, idle: None, connections: 0 }
    }

    /// Sends one request and reads the whole response.
    pub(super) async fn call(&mut self, spec: &RequestSpec, timeout: Duration) -> CallResult {
        self.connections = 0;
        let outcome = match tokio::time::timeout(timeout, self.exchange(spec)).await {
            Ok(outcome) => outcome,
            Err(_) => Err("no complete answer in time".to_owned()),
        };
        let outcome = outcome.map_err(|why| format!("{}: {why}", spec.name()));
        CallResult { outcome, connections: self.connections }
    }

    async fn exchange(&mut self, spec: &RequestSpec) -> Result<String, String> {
        // The connection is put back only after a complete response, so a broken one is never
        // reused.
        let is_young = |idle: &Connection| {
            self.max_age.is_none_or(|max_age| idle.opened_at.elapsed() < max_age)
        };
        let (connection, response) = match self.idle.take().filter(is_young) {
            Some(idle) => match send(idle, spec).await {
                SendOutcome::Answered(connection, response) => (connection, response),
                SendOutcome::Failed(why) => return Err(why),
                SendOutcome::Unsent(_) => self.send_on_new_connection(spec).await?,
            },
            None => self.send_on_new_connection(spec).await?,
        };
        let (head, body) = response.into_parts();
        let body = body
            .collect()
            .await
            .map_err(|error| format!("read the answer: {}", Chain(&error)))?
            .to_bytes();
        self.idle = Some(connection);
        if !head.status.is_success() {
            let text = String::from_utf8_lossy(&body[..body.len().min(TEXT_LIMIT_BYTES)])
                .trim()
                .to_owned();
            return Err(format!("answered {}: {text}", head.status.as_u16()));
        }
        let release = head.headers.get(RELEASE_HEADER).and_then(|value| value.to_str().ok());
        Ok(release.unwrap_or("unknown").to_owned())
    }

    async fn send_on_new_connection(
        &mut self,
        spec: &RequestSpec,
    ) -> Result<(Connection, Response<Incoming>), String> {
        self.connections += 1;
        let connection = connect(self.target).await?;
        match send(connection, spec).await {
            SendOutcome::Answered(connection, response) => Ok((connection, response)),
            SendOutcome::Failed(why) | SendOutcome::Unsent(why) => Err(why),
        }
    }
}

enum SendOutcome {
    Answered(Connection, Response<Incoming>),
    /// The request was at least partly sent, and got no response.
    Failed(String),
    /// The connection closed before any of the request was written.
    Unsent(String),
}

async fn send(mut connection: Connection, spec: &RequestSpec) -> SendOutcome {
    if let Err(error) = connection.sender.ready().await {
        return SendOutcome::Unsent(format!("send: {}", Chain(&error)));
    }
    let request = match spec.request() {
        Ok(request) => request,
        Err(error) => return SendOutcome::Failed(format!("make the request: {}", Chain(&error))),
    };
    match connection.sender.try_send_request(request).await {
        Ok(response) => SendOutcome::Answered(connection, response),
        Err(mut failed) => {
            let unwritten = failed.take_message().is_some();
            let why = format!("send: {}", Chain(&failed.into_error()));
            if unwritten { SendOutcome::Unsent(why) } else { SendOutcome::Failed(why) }
        }
    }
}

async fn connect(target: SocketAddr) -> Result<Connection, String> {
    let stream = TcpStream::connect(target).await.map_err(|error| format!("connect: {error}"))?;
    stream.set_nodelay(true).map_err(|error| format!("connect: {error}"))?;
    let (sender, connection) = http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|error| format!("connect: {}", Chain(&error)))?;
    // Connection errors reach the caller through the response and its body.
    let running = AbortOnDropHandle::new(tokio::spawn(async move { drop(connection.await) }));
    Ok(Connection { opened_at: Instant::now(), sender, _running: running })
}
