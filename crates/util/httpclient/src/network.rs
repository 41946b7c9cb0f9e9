//! Name lookup and TCP connections, behind a trait so that tests can confine the client to their
//! own servers.

use std::{
    convert::Infallible,
    fmt::Debug,
    future, io,
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll},
};

use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use tokio::net::{TcpStream, lookup_host};
use tower_service::Service;

use crate::{Error, Url, error::root_cause};

pub(crate) type Pending<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send + 'a>>;

pub(crate) trait Network: Debug + Send + Sync {
    fn lookup<'a>(&'a self, host: &'a str, port: u16) -> Pending<'a, Vec<SocketAddr>>;
    /// Connects to any one of the addresses.
    fn connect(&self, addresses: Vec<SocketAddr>) -> Pending<'_, TcpStream>;
}

/// The addresses of a URL's host.
pub(crate) async fn resolve(network: &dyn Network, url: &Url) -> Result<Vec<SocketAddr>, Error> {
    match url.ip() {
        Some(ip) => Ok(vec![SocketAddr::new(ip, url.port())]),
        None => {
            network.lookup(url.host(), url.port()).await.map_err(|error| connect_error(url, &error))
        }
    }
}

pub(crate) fn connect_error(url: &Url, error: &io::Error) -> Error {
    Error::Connect { server: url.server(), cause: root_cause(error) }
}

/// The operating system's network.
#[derive(Debug)]
pub(crate) struct System;

impl Network for System {
    fn lookup<'a>(&'a self, host: &'a str, port: u16) -> Pending<'a, Vec<SocketAddr>> {
        Box::pin(async move { Ok(lookup_host((host, port)).await?.collect()) })
    }

    fn connect(&self, addresses: Vec<SocketAddr>) -> Pending<'_, TcpStream> {
        // Hyper's connector races IPv6 and IPv4. It is given the addresses, so the URI is only a
        // placeholder.
        let mut connector = HttpConnector::new_with_resolver(Once::new(addresses.into_iter()));
        connector.set_nodelay(true);
        Box::pin(async move {
            let connected = connector.call(Uri::from_static("http://resolved.invalid")).await;
            Ok(connected.map_err(io::Error::other)?.into_inner())
        })
    }
}

/// A service that returns a prepared value. It lets hyper's connectors run as separate steps with
/// separate errors.
#[derive(Clone)]
pub(crate) struct Once<T>(Option<T>);

impl<T> Once<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Some(value))
    }
}

impl<T, R> Service<R> for Once<T> {
    type Response = T;
    type Error = Infallible;
    type Future = future::Ready<Result<T, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: R) -> Self::Future {
        future::ready(Ok(self.0.take().expect("each connector is called once")))
    }
}
