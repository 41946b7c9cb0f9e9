//! The demo's HTTP service. It reports its release and host, can respond slowly, and shuts down
//! gracefully.
//!
//! ```text
//! GET /healthz     200, or 503 if configured as unhealthy
//! GET /metrics     the number of other requests by status, for Prometheus
//! GET /            release and host
//! GET /slow?ms=N   the same, streamed over N ms
//! POST /upload     the same, after reading the whole request body
//! ```

use std::{
    collections::BTreeMap,
    convert::Infallible,
    io,
    net::SocketAddr,
    pin::pin,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use http_body_util::{BodyExt, Full, combinators::UnsyncBoxBody};
use hyper::{
    Method, Request, Response, StatusCode, body::Incoming, header::HeaderValue,
    server::conn::http1, service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::slow_body::SlowBody;

pub mod migrate;
pub mod program;
pub mod quirks;

/// The response header with the release id.
pub const RELEASE_HEADER: &str = "x-demo-release";
/// The response header with the host name.
pub const HOST_HEADER: &str = "x-demo-host";

/// Time for in-flight requests to finish during shutdown.
pub const STOP_GRACE: Duration = Duration::from_secs(5);

/// Maximum duration of a `/slow` request.
const SLOW_LIMIT: Duration = Duration::from_secs(600);

/// Delay after a failed `accept`, to avoid a busy loop.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug, Clone)]
pub struct Options {
    /// Port 0 selects a free port.
    pub listen: SocketAddr,
    /// The release id to report in responses.
    pub release: String,
    /// The host name to report in responses.
    pub host: String,
    /// Whether `/healthz` answers 200.
    pub healthy: bool,
    /// Whether to respond with 500 to everything except `/healthz` and `/metrics`.
    pub fails_requests: bool,
}

/// A running service. Dropping it aborts all connections.
#[derive(Debug)]
pub struct Service {
    address: SocketAddr,
    stop: CancellationToken,
    kill: CancellationToken,
    tasks: TaskTracker,
}

/// State shared by all requests.
#[derive(Debug)]
struct State {
    release: String,
    host: String,
    healthy: bool,
    fails_requests: bool,
    requests: Mutex<BTreeMap<u16, u64>>,
}

type HttpResponse = Response<UnsyncBoxBody<Bytes, Infallible>>;

impl Service {
    /// Starts the service on the current runtime. Uses an inherited socket if there is one.
    pub async fn start(options: Options) -> io::Result<Self> {
        let listener = match listenfd::ListenFd::from_env().take_tcp_listener(0)? {
            Some(inherited) => TcpListener::from_std(inherited)?,
            None => TcpListener::bind(options.listen).await?,
        };
        let address = listener.local_addr()?;
        let Options { release, host, healthy, fails_requests, .. } = options;
        let state =
            Arc::new(State { release, host, healthy, fails_requests, requests: Mutex::default() });
        let stop = CancellationToken::new();
        let kill = CancellationToken::new();
        let tasks = TaskTracker::new();
        let accepting = accept(listener, state, stop.clone(), kill.clone(), tasks.clone());
        let stopped = stop.clone();
        let killed = kill.clone();
        tasks.spawn(async move {
            tokio::select! {
                () = accepting => (),
                () = stopped.cancelled() => (),
                () = killed.cancelled() => (),
            }
        });
        Ok(Self { address, stop, kill, tasks })
    }

    /// The bound address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops accepting connections, waits up to `grace` for in-flight requests, and then aborts the
    /// rest.
    pub async fn stop(self, grace: Duration) {
        self.stop.cancel();
        self.tasks.close();
        if tokio::time::timeout(grace, self.tasks.wait()).await.is_err() {
            self.kill.cancel();
            self.tasks.wait().await;
        }
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.kill.cancel();
    }
}

async fn accept(
    listener: TcpListener,
    state: Arc<State>,
    stop: CancellationToken,
    kill: CancellationToken,
    tasks: TaskTracker,
) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                let serving = serve(stream, state.clone(), stop.clone());
                tasks.spawn(kill.clone().run_until_cancelled_owned(serving));
            }
            Err(error) => {
                eprintln!("accept a connection: {error}");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn serve(stream: TcpStream, state: Arc<State>, stop: CancellationToken) {
    if stream.set_nodelay(true).is_err() {
        return;
    }
    let service = service_fn(move |request| {
        let state = state.clone();
        async move { Ok::<_, Infallible>(state.handle(request).await) }
    });
    let mut connection = pin!(
        http1::Builder::new()
            .timer(TokioTimer::new())
            .serve_connection(TokioIo::new(stream), service)
    );
    // A client disconnect is not a server error.
    let _ = tokio::select! {
        ended = connection.as_mut() => ended,
        () = stop.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
}

impl State {
    async fn handle(&self, request: Request<Incoming>) -> HttpResponse {
        let is_counted = !matches!(request.uri().path(), "/healthz" | "/metrics");
        let mut response = match (request.method(), request.uri().path()) {
            (&Method::GET | &Method::HEAD, "/healthz") if self.healthy => {
                plain(StatusCode::OK, "healthy\n".into())
            }
            (&Method::GET | &Method::HEAD, "/healthz") => {
                plain(StatusCode::SERVICE_UNAVAILABLE, "told to be unhealthy\n".into())
            }
            (&Method::GET, "/metrics") => self.metrics(),
            _ if self.fails_requests => plain(StatusCode::INTERNAL_SERVER_ERROR, self.line()),
            (&Method::GET | &Method::HEAD, "/") => plain(StatusCode::OK, self.line()),
            (&Method::GET | &Method::HEAD, "/slow") => self.slow(request.uri().query()),
            (&Method::POST, "/upload") => self.upload(request.into_body()).await,
            _ => plain(
                StatusCode::NOT_FOUND,
                "there is GET /, /healthz, /metrics and /slow?ms=N, and POST /upload\n".into(),
            ),
        };
        if is_counted {
            let mut requests = self.requests.lock().unwrap_or_else(PoisonError::into_inner);
            *requests.entry(response.status().as_u16()).or_default() += 1;
        }
        for (name, value) in [(RELEASE_HEADER, &self.release), (HOST_HEADER, &self.host)] {
            if let Ok(value) = HeaderValue::from_str(value) {
                response.headers_mut().insert(name, value);
            }
        }
        response
    }

    fn metrics(&self) -> HttpResponse {
        let requests = self.requests.lock().unwrap_or_else(PoisonError::into_inner);
        let lines = requests
            .iter()
            .map(|(code, count)| format!("http_requests_total{{code=\"{code}\"}} {count}\n"));
        let mut response = plain(StatusCode::OK, lines.collect());
        response
            .headers_mut()
            .insert("content-type", HeaderValue::from_static("text/plain; version=0.0.4"));
        response
    }

    fn slow(&self, query: Option<&str>) -> HttpResponse {
        let requested =
            query.unwrap_or_default().split('&').find_map(|pair| pair.strip_prefix("ms="));
        match requested.and_then(|ms| ms.parse().ok()).map(Duration::from_millis) {
            Some(time) if time <= SLOW_LIMIT => {
                Response::new(SlowBody::new(time, self.line().into()).boxed_unsync())
            }
            _ => plain(StatusCode::BAD_REQUEST, "ms must be a number from 0 to 600000\n".into()),
        }
    }

    async fn upload(&self, mut body: Incoming) -> HttpResponse {
        while let Some(frame) = body.frame().await {
            if let Err(error) = frame {
                return plain(StatusCode::BAD_REQUEST, format!("read the upload: {error}\n"));
            }
        }
        plain(StatusCode::OK, self.line())
    }

    fn line(&self) -> String {
        format!("{} on {}\n", self.release, self.host)
    }
}

fn plain(status: StatusCode, text: String) -> HttpResponse {
    let mut response = Response::new(Full::new(Bytes::from(text)).boxed_unsync());
    *response.status_mut() = status;
    response
}
