//! The balancer's listeners, startup and shutdown.

use std::{convert::Infallible, io, net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use hyper::{
    Request, Response, StatusCode,
    body::{Body, Incoming},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    admin,
    proxy::{self, ResponseBody},
    shared::Shared,
    wire::{Change, Counters, Faults, GroupOptions, TargetView},
};

/// Selects a request's target group. Defaults to the first group created.
pub const GROUP_HEADER: &str = "x-target-group";

/// How long in-flight requests may continue after shutdown begins.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);

/// Delay after a failed `accept`. The usual cause is running out of file descriptors, so an
/// immediate retry would spin.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Configuration of a [`Server`].
#[derive(Debug, Clone)]
pub struct Options {
    /// The listen address for traffic. Port 0 picks a free port.
    pub data: SocketAddr,
    /// The listen address of the admin API. Port 0 picks a free port.
    pub admin: SocketAddr,
    /// Default options for new groups.
    pub groups: GroupOptions,
}

impl Default for Options {
    /// Free ports on loopback.
    fn default() -> Self {
        let loopback = SocketAddr::from(([127, 0, 0, 1], 0));
        Self { data: loopback, admin: loopback, groups: GroupOptions::default() }
    }
}

/// A running balancer. Dropping it starts a shutdown without waiting.
#[derive(Debug)]
pub struct Server {
    shared: Arc<Shared>,
    data: SocketAddr,
    admin: SocketAddr,
}

impl Server {
    /// Starts a balancer on the current runtime.
    pub async fn start(options: Options) -> io::Result<Self> {
        let data_listener = TcpListener::bind(options.data).await?;
        let admin_listener = TcpListener::bind(options.admin).await?;
        let data = data_listener.local_addr()?;
        let admin = admin_listener.local_addr()?;
        let shared = Arc::new(Shared::new(options.groups));
        let state = shared.clone();
        shared
            .tasks
            .listen(data_listener, move |request, caller| forward(state.clone(), request, caller));
        let state = shared.clone();
        shared
            .tasks
            .listen(admin_listener, move |request, _| admin::handler(state.clone(), request));
        Ok(Self { shared, data, admin })
    }

    /// The bound address for traffic.
    #[must_use]
    pub fn data_address(&self) -> SocketAddr {
        self.data
    }

    /// The URL to pass to a [`Client`](crate::Client).
    #[must_use]
    pub fn admin_url(&self) -> String {
        format!("http://{}", self.admin)
    }

    /// Creates a group, or updates its options.
    pub fn configure(&self, group: &str, options: GroupOptions) {
        self.shared.configure(group, options);
    }

    /// Removes all of a group's targets without a drain, as its deletion does.
    pub fn remove_targets(&self, group: &str) {
        self.shared.remove_targets(group);
    }

    /// A group's registered and draining targets.
    #[must_use]
    pub fn targets(&self, group: &str) -> Vec<TargetView> {
        self.shared.list(group)
    }

    /// The recent state changes of a group's targets, oldest first.
    #[must_use]
    pub fn changes(&self, group: &str) -> Vec<Change> {
        self.shared.changes(group)
    }

    /// A group's request counters since the last reset.
    #[must_use]
    pub fn counters(&self, group: &str) -> Counters {
        self.shared.counters(group)
    }

    /// Zeroes a group's request counters, and resets `in_service_min` to the current count.
    pub fn reset_counters(&self, group: &str) {
        self.shared.reset_counters(group);
    }

    /// The injected faults, with their remaining counts.
    #[must_use]
    pub fn faults(&self) -> Faults {
        self.shared.faults()
    }

    /// Replaces the injected faults.
    pub fn set_faults(&self, faults: Faults) {
        self.shared.set_faults(faults);
    }

    /// Stops the listeners and health checks, and waits up to 2 s for in-flight requests.
    pub async fn shutdown(self) {
        self.shared.tasks.shutdown().await;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.shared.tasks.stop();
    }
}

/// Forwards a request to a target, or returns 503 if none is in service.
async fn forward(
    shared: Arc<Shared>,
    request: Request<Incoming>,
    caller: SocketAddr,
) -> Result<Response<ResponseBody>, Infallible> {
    let group = request.headers().get(GROUP_HEADER).and_then(|value| value.to_str().ok());
    let Some((route, in_flight)) = shared.pick(group) else {
        return Ok(proxy::error_response(StatusCode::SERVICE_UNAVAILABLE, "no target in service"));
    };
    Ok(proxy::forward_request(route, in_flight, request, caller).await)
}

/// Tracks a server's tasks for graceful shutdown.
#[derive(Debug, Default)]
pub struct Tasks {
    stop: CancellationToken,
    running: TaskTracker,
}

impl Tasks {
    /// Runs `work` until the server stops.
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        self.running.spawn(async move { stop.run_until_cancelled(work).await });
    }

    /// Accepts connections until the server stops, and serves each with `handler`. If `handler`
    /// fails, the connection is closed without a response.
    pub fn listen<H, F, B, E>(&self, listener: TcpListener, handler: H)
    where
        H: Fn(Request<Incoming>, SocketAddr) -> F + Clone + Send + Sync + 'static,
        F: Future<Output = Result<Response<B>, E>> + Send + 'static,
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
        E: std::error::Error + Send + Sync + 'static,
    {
        let stop = self.stop.clone();
        let running = self.running.clone();
        self.spawn(async move {
            loop {
                match listener.accept().await {
                    Ok((stream, caller)) => {
                        let stop = stop.clone();
                        let handler = handler.clone();
                        running.spawn(async move {
                            serve(stop, stream, move |request| handler(request, caller)).await;
                        });
                    }
                    Err(error) => {
                        tracing::warn!(%error, "accept a connection");
                        tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    }
                }
            }
        });
    }

    /// Starts a shutdown without waiting. In-flight requests may continue for up to 2 s.
    pub fn stop(&self) {
        self.stop.cancel();
    }

    /// Shuts down, and waits for all tasks to finish.
    pub async fn shutdown(&self) {
        self.stop.cancel();
        self.running.close();
        self.running.wait().await;
    }
}

async fn serve<H, F, B, E>(stop: CancellationToken, stream: TcpStream, handler: H)
where
    H: Fn(Request<Incoming>) -> F,
    F: Future<Output = Result<Response<B>, E>>,
    B: Body<Data = Bytes> + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    E: std::error::Error + Send + Sync + 'static,
{
    if stream.set_nodelay(true).is_err() {
        return;
    }
    let mut connection = pin!(
        http1::Builder::new()
            .timer(TokioTimer::new())
            .serve_connection(TokioIo::new(stream), service_fn(handler))
    );
    let result = tokio::select! {
        result = connection.as_mut() => result,
        () = stop.cancelled() => {
            connection.as_mut().graceful_shutdown();
            tokio::time::timeout(SHUTDOWN_GRACE, connection).await.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = result {
        tracing::debug!(error = %ports::fault::Chain(&error), "serve a connection");
    }
}
