//! Starts and stops the server.

use std::{io, net::SocketAddr, sync::Arc};

use tokio::net::TcpListener;

use crate::{
    api,
    api_error::ApiError,
    control::{self, client::Control},
    metadata,
    plane::{forward, nlb},
    shared::Shared,
    wire::{BalancerKind, ListenerView, Settings},
};

/// Listen addresses and account settings. Port 0 selects a free port.
#[derive(Debug, Clone)]
pub struct Options {
    /// The address of the AWS APIs.
    pub api: SocketAddr,
    /// The address of the shared metadata service, which identifies instances by source address or
    /// path prefix.
    pub metadata: SocketAddr,
    /// The address of the control API.
    pub control: SocketAddr,
    /// Account-wide settings.
    pub settings: Settings,
}

impl Default for Options {
    /// Free ports on loopback.
    fn default() -> Self {
        let loopback = SocketAddr::from(([127, 0, 0, 1], 0));
        Self { api: loopback, metadata: loopback, control: loopback, settings: Settings::default() }
    }
}

/// A running server. Dropping it stops it without waiting.
#[derive(Debug)]
pub struct Server {
    shared: Arc<Shared>,
    api: SocketAddr,
    metadata: SocketAddr,
    control: SocketAddr,
}

impl Server {
    /// Starts a server on the current runtime.
    ///
    /// # Errors
    /// When one of the addresses cannot be listened on.
    pub async fn start(options: Options) -> io::Result<Self> {
        let shared = Shared::new(options.settings);
        let api_socket = TcpListener::bind(options.api).await?;
        let control_socket = TcpListener::bind(options.control).await?;
        let api = api_socket.local_addr()?;
        let control = control_socket.local_addr()?;
        let metadata = listen_for_metadata(&shared, options.metadata, None).await?;
        let state = shared.clone();
        shared
            .tasks
            .listen(api_socket, move |request, from| api::handle(state.clone(), request, from));
        let state = shared.clone();
        shared
            .tasks
            .listen(control_socket, move |request, _| control::handle(state.clone(), request));
        shared.tasks.spawn(shared.clone().tick());
        Ok(Self { shared, api, metadata, control })
    }

    /// The URL of the AWS APIs, for `AWS_ENDPOINT_URL`.
    #[must_use]
    pub fn api_url(&self) -> String {
        format!("http://{}", self.api)
    }

    /// The URL of the shared metadata service, for `AWS_EC2_METADATA_SERVICE_ENDPOINT`. If
    /// instances have no distinct source addresses, use [`Control::open_metadata`] instead.
    #[must_use]
    pub fn metadata_url(&self) -> String {
        format!("http://{}", self.metadata)
    }

    /// The URL of the control API.
    #[must_use]
    pub fn control_url(&self) -> String {
        format!("http://{}", self.control)
    }

    /// A client of the control API.
    #[must_use]
    pub fn control(&self) -> Control {
        Control::new(&self.control_url())
    }

    /// Stops the listeners and health checks, and gives in-flight requests up to 2 s to finish.
    pub async fn shutdown(self) {
        self.shared.tasks.shutdown().await;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.shared.tasks.stop();
    }
}

/// Opens a listener of a load balancer.
pub(crate) async fn listen(
    shared: &Arc<Shared>,
    balancer: &str,
    address: SocketAddr,
    group: &str,
) -> io::Result<Result<ListenerView, ApiError>> {
    let socket = TcpListener::bind(address).await?;
    let address = socket.local_addr()?;
    let created = shared.update(|cloud, _| {
        let listener = cloud.make_listener(balancer, address, group)?;
        Ok((cloud.balancer(&listener.balancer)?.kind, listener.arn))
    });
    Ok(created.map(|(kind, arn)| {
        let state = shared.clone();
        let listener_arn = Arc::<str>::from(arn.as_str());
        match kind {
            BalancerKind::Application => shared.tasks.listen(socket, move |request, from| {
                forward::forward(state.clone(), listener_arn.clone(), request, from)
            }),
            BalancerKind::Network => shared.tasks.spawn(nlb::serve(state, listener_arn, socket)),
        }
        ListenerView { arn, address }
    }))
}

/// Starts a metadata service for one instance, or a shared one.
pub(crate) async fn listen_for_metadata(
    shared: &Arc<Shared>,
    address: SocketAddr,
    owner: Option<Arc<str>>,
) -> io::Result<SocketAddr> {
    let socket = TcpListener::bind(address).await?;
    let address = socket.local_addr()?;
    let state = shared.clone();
    shared.tasks.listen(socket, move |request, from| {
        metadata::handle(state.clone(), owner.clone(), request, from)
    });
    Ok(address)
}
