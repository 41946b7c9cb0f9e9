//! Controllable backends and a minimal HTTP client.

use std::{
    convert::Infallible,
    future::Future,
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http_body_util::{BodyExt, Full, combinators::UnsyncBoxBody};
use hyper::{
    Request, Response, StatusCode,
    body::{Body, Frame, Incoming},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use localbalancer::{Client, GroupOptions, Options, Server};
use ports::{Balancer, Target, TargetHealth};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Semaphore,
};
use tokio_util::sync::CancellationToken;

pub(crate) const GROUP: &str = "web";

const DEADLINE: Duration = Duration::from_secs(20);

/// Polls until `done` returns true. Panics with `description` on timeout.
pub(crate) async fn wait_for<F: Future<Output = bool>>(description: &str, done: impl Fn() -> F) {
    let poll = async {
        while !done().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    assert!(
        tokio::time::timeout(DEADLINE, poll).await.is_ok(),
        "deadline has elapsed: waited {DEADLINE:?} for {description}"
    );
}

/// Starts a balancer with fast health checks.
pub(crate) async fn start(deregistration_delay: Duration) -> (Server, Client) {
    let health_interval = Duration::from_millis(10);
    let groups = GroupOptions { health_interval, deregistration_delay, ..GroupOptions::default() };
    let server = Server::start(Options { groups, ..Options::default() }).await.unwrap();
    let client = Client::new(&server.admin_url(), GROUP).unwrap();
    (server, client)
}

/// Registers the target and waits until it is in service.
pub(crate) async fn admit(client: &Client, target: &Target) {
    client.join(target).await.unwrap();
    wait_for_health(client, target, &TargetHealth::InService).await;
}

/// Waits until the target's health is `wanted`.
pub(crate) async fn wait_for_health(client: &Client, target: &Target, wanted: &TargetHealth) {
    wait_for(&format!("{} to be {wanted:?}", target.host), || async {
        client.health(target).await.unwrap() == *wanted
    })
    .await;
}

/// A fully read response.
#[derive(Debug)]
pub(crate) struct FullResponse {
    pub(crate) status: StatusCode,
    pub(crate) text: String,
}

/// Sends a GET over a new connection. Fails if the response is incomplete.
pub(crate) async fn get(address: SocketAddr, path: &str) -> Result<FullResponse, hyper::Error> {
    send(address, Request::get(path).header("host", "test").body(Full::default()).unwrap()).await
}

/// Sends a request over a new connection.
pub(crate) async fn send(
    address: SocketAddr,
    request: Request<Full<Bytes>>,
) -> Result<FullResponse, hyper::Error> {
    let stream = TcpStream::connect(address).await.expect("balancer should be listening");
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let response = sender.send_request(request).await?;
    let status = response.status();
    let text =
        String::from_utf8(response.into_body().collect().await?.to_bytes().to_vec()).unwrap();
    Ok(FullResponse { status, text })
}

/// A test target with these routes:
///
/// - `/healthz` follows `set_healthy`.
/// - `/hold` responds after `release_one`.
/// - `/hold-body` starts its response at once, and finishes it after `release_one`.
/// - `/count` returns the length of the request body.
/// - Any other path returns the host name.
pub(crate) struct Backend {
    pub(crate) target: Target,
    shared: Arc<Shared>,
    killed: CancellationToken,
}

struct Shared {
    host: String,
    healthy: AtomicBool,
    requests: AtomicU64,
    gate: Arc<Semaphore>,
}

impl Backend {
    pub(crate) async fn start(host: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target =
            Target { host: host.parse().unwrap(), address: listener.local_addr().unwrap() };
        let shared = Arc::new(Shared {
            host: host.to_owned(),
            healthy: AtomicBool::new(true),
            requests: AtomicU64::new(0),
            gate: Arc::new(Semaphore::new(0)),
        });
        let killed = CancellationToken::new();
        let state = shared.clone();
        let stop = killed.clone();
        tokio::spawn(killed.clone().run_until_cancelled_owned(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let state = state.clone();
                let service = service_fn(move |request| handle(state.clone(), request));
                let serving = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
                tokio::spawn(stop.clone().run_until_cancelled_owned(serving));
            }
        }));
        Self { target, shared, killed }
    }

    pub(crate) fn set_healthy(&self, healthy: bool) {
        self.shared.healthy.store(healthy, Ordering::SeqCst);
    }

    /// The number of requests received, excluding health checks.
    pub(crate) fn requests(&self) -> u64 {
        self.shared.requests.load(Ordering::SeqCst)
    }

    /// Releases one held request.
    pub(crate) fn release_one(&self) {
        self.shared.gate.add_permits(1);
    }

    /// Drops the listener and all connections, like a killed process.
    pub(crate) fn kill(&self) {
        self.killed.cancel();
    }
}

impl Drop for Backend {
    fn drop(&mut self) {
        self.kill();
    }
}

type BackendResponse = Response<UnsyncBoxBody<Bytes, Infallible>>;

async fn handle(
    shared: Arc<Shared>,
    request: Request<Incoming>,
) -> Result<BackendResponse, hyper::Error> {
    let path = request.uri().path().to_owned();
    if path == "/healthz" {
        let healthy = shared.healthy.load(Ordering::SeqCst);
        let status = if healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        return Ok(text_response(status, ""));
    }
    shared.requests.fetch_add(1, Ordering::SeqCst);
    match path.as_str() {
        "/hold" => {
            wait_for_gate(shared.gate.clone()).await;
            Ok(text_response(StatusCode::OK, &shared.host))
        }
        "/hold-body" => {
            let parts = [Bytes::from("begin "), Bytes::from("end")];
            let body = GatedBody {
                parts: parts.into_iter(),
                gate: Box::pin(wait_for_gate(shared.gate.clone())),
                begun: false,
            };
            Ok(Response::new(body.boxed_unsync()))
        }
        "/count" => {
            let length = request.into_body().collect().await?.to_bytes().len();
            Ok(text_response(StatusCode::OK, &length.to_string()))
        }
        _ => Ok(text_response(StatusCode::OK, &shared.host)),
    }
}

async fn wait_for_gate(gate: Arc<Semaphore>) {
    gate.acquire().await.expect("semaphore should stay open").forget();
}

fn text_response(status: StatusCode, text: &str) -> BackendResponse {
    let mut response = Response::new(Full::new(Bytes::from(text.to_owned())).boxed_unsync());
    *response.status_mut() = status;
    response
}

/// A response body that sends its first chunk immediately, and the rest when the test releases it.
struct GatedBody {
    parts: std::array::IntoIter<Bytes, 2>,
    gate: Pin<Box<dyn Future<Output = ()> + Send>>,
    begun: bool,
}

impl Body for GatedBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.begun && self.parts.len() == 1 {
            ready!(self.gate.as_mut().poll(cx));
        }
        self.begun = true;
        Poll::Ready(self.parts.next().map(|part| Ok(Frame::data(part))))
    }
}
