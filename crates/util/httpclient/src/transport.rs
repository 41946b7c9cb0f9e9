//! Sends one request over a new connection: TCP, then a proxy tunnel and TLS where needed, then
//! HTTP/1.1.

use std::{net::SocketAddr, sync::Arc};

use http::{HeaderValue, Method, StatusCode, header};
use http_body_util::Full;
use hyper::{body::Incoming, client::conn::http1, rt};
use hyper_rustls::HttpsConnector;
use hyper_util::{
    client::legacy::connect::{Connected, Connection, proxy::Tunnel},
    rt::TokioIo,
};
use tokio::sync::OnceCell;
use tokio_rustls::rustls::{
    ClientConfig, RootCertStore, crypto::aws_lc_rs, pki_types::CertificateDer,
};
use tokio_util::task::AbortOnDropHandle;
use tower_service::Service as _;

use crate::{
    Error, Url,
    error::root_cause,
    network::{Network, Once, connect_error, resolve},
    request::Parts,
    route::Route,
};

pub(crate) trait Io: rt::Read + rt::Write + Send + Unpin {}
impl<T: rt::Read + rt::Write + Send + Unpin> Io for T {}

pub(crate) type Stream = Box<dyn Io>;

impl Connection for Stream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Transport {
    pub(crate) network: Arc<dyn Network>,
    /// Initialized on the first TLS connection, so that a plaintext client never loads root
    /// certificates.
    pub(crate) tls: Arc<OnceCell<Arc<ClientConfig>>>,
    pub(crate) reset_on_close: bool,
}

impl Transport {
    pub(crate) async fn connect(&self, url: &Url, route: &Route) -> Result<Stream, Error> {
        let (proxy, credentials) = match route {
            Route::Direct(addresses) => return self.open(url, addresses.clone()).await,
            Route::Proxy { url, credentials } => (url, credentials),
        };
        let opened = async { self.open(proxy, resolve(&*self.network, proxy).await?).await };
        let stream = opened.await.map_err(|error| Error::Proxy(error.to_string()))?;
        if !url.is_https() {
            return Ok(stream);
        }
        let mut tunnel = Tunnel::new(proxy.origin_uri(), Once::new(stream));
        if let Some(credentials) = credentials {
            tunnel = tunnel.with_auth(credentials.clone());
        }
        let stream = tunnel.call(url.origin_uri()).await.map_err(|error| {
            Error::Proxy(format!(
                "CONNECT {} at {}: {}",
                url.server(),
                proxy.server(),
                root_cause(&error)
            ))
        })?;
        self.handshake(url, stream).await
    }

    async fn open(&self, url: &Url, addresses: Vec<SocketAddr>) -> Result<Stream, Error> {
        let tcp =
            self.network.connect(addresses).await.map_err(|error| connect_error(url, &error))?;
        if self.reset_on_close {
            tcp.set_zero_linger().map_err(|error| connect_error(url, &error))?;
        }
        let stream = Box::new(TokioIo::new(tcp));
        if url.is_https() { self.handshake(url, stream).await } else { Ok(stream) }
    }

    async fn handshake(&self, url: &Url, stream: Stream) -> Result<Stream, Error> {
        let load = || async {
            let roots =
                tokio::task::spawn_blocking(|| rustls_native_certs::load_native_certs().certs);
            tls_config(roots.await.unwrap_or_default())
        };
        let config = self.tls.get_or_try_init(load).await?.clone();
        match HttpsConnector::from((Once::new(stream), config)).call(url.origin_uri()).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) => Err(Error::Tls { server: url.server(), cause: root_cause(&*error) }),
        }
    }
}

pub(crate) fn tls_config(roots: Vec<CertificateDer<'static>>) -> Result<Arc<ClientConfig>, Error> {
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(roots);
    if store.is_empty() {
        return Err(Error::NoRoots);
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("aws-lc-rs supports TLS 1.2 and 1.3");
    Ok(Arc::new(builder.with_root_certificates(store).with_no_client_auth()))
}

/// A response, and the connection that its body arrives on.
pub(crate) struct Exchange {
    pub(crate) response: http::Response<Incoming>,
    /// Host and port, for errors.
    pub(crate) server: String,
    _connection: AbortOnDropHandle<()>,
}

/// Sends the request, and waits for the response's headers.
pub(crate) async fn exchange(
    stream: Stream,
    request: &Parts,
    route: &Route,
) -> Result<Exchange, Error> {
    let url = &request.url;
    let mut message = http::Request::new(Full::new(request.body.clone()));
    *message.method_mut() = request.method.clone();
    let headers = message.headers_mut();
    headers.clone_from(&request.headers);
    let host = HeaderValue::try_from(url.authority())
        .map_err(|_| Error::Invalid("the URL is malformed"))?;
    headers.entry(header::HOST).or_insert(host);
    headers.entry(header::USER_AGENT).or_insert(HeaderValue::from_static("deployinator"));
    headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    if request.body.is_empty() && [Method::POST, Method::PUT].contains(&request.method) {
        // Hyper omits `Content-Length` for an empty body, which some servers reject with 411.
        headers.insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
    }
    // Add proxy credentials only to plaintext requests. Inside a tunnel, they would reach the
    // origin server.
    let (target, proxy) = match route {
        Route::Proxy { url: proxy, credentials } if !url.is_https() => {
            headers.extend(credentials.clone().map(|value| (header::PROXY_AUTHORIZATION, value)));
            (url.origin() + url.target(), Some(proxy))
        }
        _ => (url.target().to_owned(), None),
    };
    *message.uri_mut() = target.parse().map_err(|_| Error::Invalid("the URL is malformed"))?;

    let http_error =
        |error: hyper::Error| Error::Http { server: url.server(), cause: root_cause(&error) };
    let (mut sender, connection) = http1::handshake(stream).await.map_err(http_error)?;
    // The connection's errors reach the caller through the response and its body.
    let connection = AbortOnDropHandle::new(tokio::spawn(async move { drop(connection.await) }));
    let response = sender.send_request(message).await.map_err(http_error)?;
    if let Some(proxy) =
        proxy.filter(|_| response.status() == StatusCode::PROXY_AUTHENTICATION_REQUIRED)
    {
        return Err(Error::Proxy(format!(
            "{} answered 407: proxy authorization required",
            proxy.server()
        )));
    }
    Ok(Exchange { response, server: url.server(), _connection: connection })
}
