//! The HTTP server for `/metrics`. It answers one request on each connection, and limits their
//! number and duration.

use std::{collections::VecDeque, net::SocketAddr, time::Duration};

use http_body_util::Full;
use hyper::{
    Method, Request, Response, StatusCode,
    body::{Bytes, Incoming},
    header, http,
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use prometheus_client::encoding::prometheus_text;
use tokio::{
    net::TcpListener,
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, error, info};

use crate::tasks::Task;

const MAX_CONNECTIONS: usize = 32;
const MAX_HEADER_BYTES: usize = 16 << 10;
/// The same as Prometheus's default scrape timeout.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Binds the address, retrying on failure instead of stopping the agent: a monitoring problem must
/// not take down a voter.
pub(super) async fn bind(address: SocketAddr, task: &Task) -> TcpListener {
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => {
                task.record(None::<&str>);
                info!(%address, "serving metrics");
                return listener;
            }
            Err(cause) => {
                let error = format!(
                    "cannot listen on {address}: {cause}; set metrics.listen to a free port on an address of this host"
                );
                if task.record(Some(&error)).is_none() {
                    error!(error, "metrics are unavailable; retrying");
                }
            }
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Serves until the future is dropped, which also closes all connections.
pub(super) async fn serve<F>(listener: TcpListener, scrape: impl Fn() -> F + Clone + Send + 'static)
where
    F: Future<Output = Bytes> + Send + 'static,
{
    let mut connections: VecDeque<AbortOnDropHandle<_>> = VecDeque::new();
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                debug!(%error, "cannot accept a metrics connection");
                sleep(RETRY_DELAY).await;
                continue;
            }
        };
        connections.retain(|connection| !connection.is_finished());
        // Evict the oldest connection. If the newest were refused instead, a few idle ones would
        // lock Prometheus out.
        if connections.len() == MAX_CONNECTIONS {
            connections.pop_front();
        }
        let scrape = scrape.clone();
        let connection = http1::Builder::new()
            .keep_alive(false)
            .half_close(true)
            .max_buf_size(MAX_HEADER_BYTES)
            .serve_connection(
                TokioIo::new(stream),
                service_fn(move |request| respond(request, scrape())),
            );
        connections.push_back(AbortOnDropHandle::new(tokio::spawn(timeout(
            CONNECTION_TIMEOUT,
            connection,
        ))));
    }
}

async fn respond(
    request: Request<Incoming>,
    scrape: impl Future<Output = Bytes>,
) -> http::Result<Response<Full<Bytes>>> {
    let response = Response::builder();
    if request.uri().path() != "/metrics" {
        response.status(StatusCode::NOT_FOUND).body("The metrics are at /metrics.\n".into())
    } else if matches!(*request.method(), Method::GET | Method::HEAD) {
        response
            .header(header::CONTENT_TYPE, prometheus_text::CONTENT_TYPE)
            .body(scrape.await.into())
    } else {
        response
            .status(StatusCode::METHOD_NOT_ALLOWED)
            .header(header::ALLOW, "GET, HEAD")
            .body("Use GET.\n".into())
    }
}
