//! A confined network, a certificate authority, servers and a proxy. All tasks end with the test's
//! runtime.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex},
    time::Duration,
};

use hyper_util::client::proxy::matcher::Matcher;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, copy_bidirectional},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{self, ServerConfig, SupportedProtocolVersion, pki_types::PrivateKeyDer},
};

use crate::{
    Client, Error, Limits, Request,
    network::{Network, Pending, System},
    transport::tls_config,
};

/// An address reserved for documentation. The sandbox maps it to loopback, so that a test server
/// appears remote.
const REMOTE: [u8; 4] = [192, 0, 2, 1];

/// Limits that keep a failing test from hanging.
pub(super) const LIMITS: Limits = Limits {
    connect: None,
    first_byte: None,
    stall: None,
    total: Some(Duration::from_secs(30)),
    body_bytes: None,
};

/// Resolves names from a table, and connects only to ports that the test listens on.
#[derive(Debug, Default)]
pub(super) struct Sandbox {
    pub(super) ports: Mutex<Vec<u16>>,
    pub(super) lookups: Mutex<Vec<String>>,
    /// Connection attempts that were blocked because the address does not belong to the test.
    pub(super) blocked: Mutex<Vec<SocketAddr>>,
}

impl Network for Sandbox {
    fn lookup<'a>(&'a self, host: &'a str, port: u16) -> Pending<'a, Vec<SocketAddr>> {
        self.lookups.lock().unwrap().push(host.to_owned());
        let ips: Vec<IpAddr> = match host {
            "files.test" | "other.test" | "proxy.test" | "app.localhost" => vec![REMOTE.into()],
            "loopback.test" => vec![[127, 0, 0, 1].into()],
            "metadata.test" => vec![[169, 254, 169, 254].into()],
            "mixed.test" => vec![REMOTE.into(), "fd00:ec2::254".parse().unwrap()],
            "slow.test" => return Box::pin(std::future::pending()),
            _ => return Box::pin(async { Err(io::Error::other("unknown name")) }),
        };
        Box::pin(async move { Ok(ips.into_iter().map(|ip| SocketAddr::new(ip, port)).collect()) })
    }

    fn connect(&self, addresses: Vec<SocketAddr>) -> Pending<'_, TcpStream> {
        let is_ours = |address: &SocketAddr| {
            [REMOTE, [127, 0, 0, 1]].map(IpAddr::from).contains(&address.ip())
                && self.ports.lock().unwrap().contains(&address.port())
        };
        if let Some(address) = addresses.first().filter(|_| addresses.iter().all(is_ours)) {
            return System.connect(vec![([127, 0, 0, 1], address.port()).into()]);
        }
        self.blocked.lock().unwrap().extend(addresses);
        Box::pin(async { Err(io::Error::other("blocked by the test")) })
    }
}

pub(super) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}
pub(super) type Socket = Box<dyn Duplex>;

pub(super) struct Server {
    pub(super) port: u16,
    requests: Arc<Mutex<Vec<String>>>,
}

impl Server {
    /// Each request so far, with its headers and body.
    pub(super) fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }

    pub(super) fn url(&self, scheme_and_host: &str, target: &str) -> String {
        format!("{scheme_and_host}:{}{target}", self.port)
    }
}

pub(super) struct Fixture {
    pub(super) network: Arc<Sandbox>,
    pub(super) ca: CertifiedIssuer<'static, KeyPair>,
}

impl Fixture {
    pub(super) fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "test CA");
        let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        Self { network: Arc::default(), ca }
    }

    /// A client that trusts this CA, and has no proxies.
    pub(super) fn client(&self) -> Client {
        let mut client = Client::new().direct();
        client.transport.network = self.network.clone();
        client.transport.tls.set(tls_config(vec![self.ca.der().clone()]).unwrap()).unwrap();
        client
    }

    pub(super) fn client_with_proxy(&self, url: &str) -> Client {
        let mut client = self.client();
        client.proxies = Some(Arc::new(Matcher::builder().all(url).build()));
        client
    }

    pub(super) fn tls(&self) -> Option<TlsAcceptor> {
        Some(self.tls_with(&rustls::version::TLS13))
    }

    /// A TLS acceptor for one protocol version. Its certificate is not valid for `other.test`.
    pub(super) fn tls_with(&self, version: &'static SupportedProtocolVersion) -> TlsAcceptor {
        let key = KeyPair::generate().unwrap();
        let names = ["files.test", "proxy.test", "unknown.test", "127.0.0.1"].map(str::to_owned);
        let certificate = CertificateParams::new(names).unwrap().signed_by(&key, &self.ca).unwrap();
        let config = ServerConfig::builder_with_provider(
            rustls::crypto::aws_lc_rs::default_provider().into(),
        )
        .with_protocol_versions(&[version])
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(
            vec![certificate.der().clone()],
            PrivateKeyDer::Pkcs8(key.serialize_der().into()),
        );
        Arc::new(config.unwrap()).into()
    }

    pub(super) async fn listen(&self) -> (TcpListener, u16) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        self.network.ports.lock().unwrap().push(port);
        (listener, port)
    }

    /// Reads each request, and passes it to `handle` with its connection.
    pub(super) async fn serve_with<F: Future<Output = io::Result<()>> + Send + 'static>(
        &self,
        tls: Option<TlsAcceptor>,
        handle: impl Fn(String, Socket) -> F + Send + Sync + 'static,
    ) -> Server {
        let (listener, port) = self.listen().await;
        let server = Server { port, requests: Arc::default() };
        let requests = server.requests.clone();
        let handle = Arc::new(handle);
        tokio::spawn(async move {
            while let Ok((tcp, _)) = listener.accept().await {
                let tls = tls.clone();
                let requests = requests.clone();
                let handle = handle.clone();
                tokio::spawn(async move {
                    let mut socket: Socket = match tls {
                        Some(tls) => Box::new(tls.accept(tcp).await?),
                        None => Box::new(tcp),
                    };
                    let request = read_request(&mut socket).await?;
                    requests.lock().unwrap().push(request.clone());
                    handle(request, socket).await
                });
            }
        });
        server
    }

    /// Sends these responses in turn, and then repeats the last one.
    pub(super) async fn serve(&self, tls: Option<TlsAcceptor>, responses: &[String]) -> Server {
        let responses = Mutex::new(responses.to_vec());
        let handle = move |_, mut socket: Socket| {
            let mut responses = responses.lock().unwrap();
            let response =
                if responses.len() == 1 { responses[0].clone() } else { responses.remove(0) };
            async move {
                socket.write_all(response.as_bytes()).await?;
                socket.shutdown().await
            }
        };
        self.serve_with(tls, handle).await
    }

    /// A proxy that passes every request to `server`, whichever host the request names.
    pub(super) async fn proxy(&self, tls: Option<TlsAcceptor>, server: &Server) -> Server {
        let port = server.port;
        let handle = move |request: String, mut socket: Socket| async move {
            let mut upstream = TcpStream::connect(("127.0.0.1", port)).await?;
            if request.starts_with("CONNECT ") {
                socket.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
                socket.flush().await?;
            } else {
                upstream.write_all(request.as_bytes()).await?;
            }
            copy_bidirectional(&mut socket, &mut upstream).await.map(drop)
        };
        self.serve_with(tls, handle).await
    }
}

async fn read_request(socket: &mut Socket) -> io::Result<String> {
    let mut request = String::new();
    while !request.ends_with("\r\n\r\n") {
        request.push(socket.read_u8().await?.into());
    }
    let length =
        request.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    socket.take(length.unwrap_or(0)).read_to_string(&mut request).await?;
    Ok(request)
}

pub(super) fn ok(body: &str) -> String {
    format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

pub(super) fn redirect(status: u16, location: &str) -> String {
    format!("HTTP/1.1 {status} Moved\r\nlocation: {location}\r\ncontent-length: 0\r\n\r\n")
}

/// Sends the request and returns the response body.
pub(super) async fn fetch(client: &Client, request: Request) -> Result<String, Error> {
    Ok(String::from_utf8(client.send(request, LIMITS).await?.bytes().await?).unwrap())
}

pub(super) async fn get(client: &Client, url: &str) -> Result<String, Error> {
    fetch(client, Request::get(url)).await
}
