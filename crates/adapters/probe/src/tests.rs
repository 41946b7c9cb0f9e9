use std::{net::SocketAddr, time::Duration};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::mpsc,
    task::JoinHandle,
    time,
};

use super::*;

mod command;
mod grpc;
mod shutdown;

/// Timeout for events that a test expects.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// A server that reads one request per connection and sends a fixed response. It stops with the
/// test.
struct Service {
    address: SocketAddr,
    requests: mpsc::UnboundedReceiver<String>,
    task: JoinHandle<()>,
}

impl Drop for Service {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Service {
    /// Waits for the next received request.
    async fn request(&mut self) -> String {
        let request = time::timeout(TEST_TIMEOUT, self.requests.recv()).await;
        request.expect("timed out waiting for a request").expect("server should keep running")
    }
}

/// With `None`, the server keeps the connection open and never responds.
async fn service(response: Option<&'static str>) -> Service {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind a loopback port");
    let address = listener.local_addr().expect("get the local address");
    let (sender, requests) = mpsc::unbounded_channel();
    let task = tokio::spawn(async move {
        let mut silent = Vec::new();
        while let Ok((mut stream, _)) = listener.accept().await {
            let request = read_request(&mut stream).await;
            let _ = sender.send(request);
            match response {
                Some(response) => {
                    let _ = stream.write_all(response.as_bytes()).await;
                }
                None => silent.push(stream),
            }
        }
    });
    Service { address, requests, task }
}

async fn read_request(stream: &mut TcpStream) -> String {
    let mut bytes = Vec::new();
    while !bytes.ends_with(b"\r\n\r\n") {
        match stream.read_u8().await {
            Ok(byte) => bytes.push(byte),
            Err(_) => break,
        }
    }
    String::from_utf8(bytes).expect("text should be UTF-8")
}

fn http(path: &str, timeout: Duration) -> ProbeSpec {
    ProbeSpec::Http {
        path: path.into(),
        status: 200,
        lenient: false,
        visitor: false,
        headers: BTreeMap::new(),
        timeout,
    }
}

/// A prober with an empty command context, for network probes.
fn default_prober() -> ServiceProber {
    ServiceProber::new(|| Ok(CommandContext::default()))
}

async fn probe(spec: &ProbeSpec, address: SocketAddr) -> Result<(), String> {
    let probed = time::timeout(TEST_TIMEOUT, default_prober().probe(spec, address)).await;
    probed.expect("probe should finish within its timeout").map_err(|failure| failure.to_string())
}

/// An address with no listener. The kernel is unlikely to reuse the freed port immediately.
async fn unused_address() -> SocketAddr {
    TcpListener::bind("127.0.0.1:0")
        .await
        .and_then(|listener| listener.local_addr())
        .expect("bind a loopback port")
}

#[tokio::test]
async fn http_probe_uses_configured_request_and_status() {
    let mut service = service(Some("HTTP/1.1 204 No Content\r\n\r\n")).await;
    let spec = ProbeSpec::Http {
        path: "/healthz?deep=1".into(),
        status: 204,
        lenient: false,
        visitor: false,
        headers: BTreeMap::from([
            ("Host".into(), "www.example.org".into()),
            ("X-Probe".into(), "1".into()),
        ]),
        timeout: TEST_TIMEOUT,
    };
    assert_eq!(probe(&spec, service.address).await, Ok(()));
    let request = service.request().await.to_lowercase();
    assert!(request.starts_with("get /healthz?deep=1 http/1.1\r\n"), "{request}");
    for line in ["host: www.example.org", "x-probe: 1"] {
        assert!(request.contains(&format!("\r\n{line}\r\n")), "no {line} in {request}");
    }
    assert_eq!(request.matches("host:").count(), 1, "{request}");
    assert!(
        !request.contains("connection:"),
        "asking the server to close would leave its port in TIME_WAIT: {request}"
    );
}

#[tokio::test]
async fn host_header_defaults_to_address() {
    let mut service = service(Some("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")).await;
    assert_eq!(probe(&http("/", TEST_TIMEOUT), service.address).await, Ok(()));
    let request = service.request().await.to_lowercase();
    assert!(request.contains(&format!("\r\nhost: {}\r\n", service.address)), "{request}");
}

#[tokio::test]
async fn incomplete_body_still_passes() {
    let service = service(Some("HTTP/1.1 200 OK\r\ncontent-length: 1000000\r\n\r\nthe beg")).await;
    assert_eq!(probe(&http("/", TEST_TIMEOUT), service.address).await, Ok(()));
}

#[tokio::test]
async fn each_probe_opens_a_new_connection() {
    let mut service = service(Some("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")).await;
    for _ in 0..3 {
        assert_eq!(probe(&http("/", TEST_TIMEOUT), service.address).await, Ok(()));
        service.request().await;
    }
}

#[tokio::test]
async fn failures_have_readable_messages() {
    for (response, expected) in [
        ("HTTP/1.1 503 Service Unavailable\r\n\r\n", "GET /healthz answered 503"),
        (
            "HTTP/1.1 302 Found\r\nlocation: /elsewhere\r\n\r\n",
            "GET /healthz answered 302; if the service requires its domain or HTTPS, add to the probe: \
             headers = { Host = \"YOUR_DOMAIN\", X-Forwarded-Proto = \"https\" }",
        ),
        ("", "GET /healthz: the connection was closed before a response"),
        ("HTTP/1.1 20", "GET /healthz: the connection was closed before a response"),
        ("SSH-2.0-OpenSSH_9.9\r\n", "GET /healthz: the response is not HTTP"),
    ] {
        let mut service = service(Some(response)).await;
        let probed = probe(&http("/healthz", TEST_TIMEOUT), service.address).await;
        assert_eq!(probed, Err(expected.into()), "after {response:?}");
        service.request().await;
        assert!(service.requests.is_empty(), "a redirect was followed, or a failure tried again");
    }
}

#[tokio::test]
async fn rejection_names_only_missing_headers() {
    let headers = [("host".into(), "shop.example.com".into())].into();
    let advice = r#"headers = { X-Forwarded-Proto = "https" }"#;
    for (response, end) in [
        ("HTTP/1.1 400 X\r\n\r\n", advice),
        ("HTTP/1.1 403 X\r\n\r\n", advice),
        ("HTTP/1.1 404 X\r\n\r\n", "answered 404"),
    ] {
        let service = service(Some(response)).await;
        let result = network::http("/", Some(200), &headers, TEST_TIMEOUT, service.address).await;
        assert!(
            matches!(&result, Err(ProbeFailure::Rejected(why)) if why.ends_with(end)),
            "{result:?}"
        );
    }
}

#[tokio::test]
async fn unresponsive_service_times_out() {
    let service = service(None).await;
    let timeout = Duration::from_millis(50);
    assert_eq!(
        probe(&http("/healthz", timeout), service.address).await,
        Err("no answer within 50 ms".into())
    );
}

#[tokio::test]
async fn trickling_headers_time_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind a loopback port");
    let address = listener.local_addr().expect("get the local address");
    let dripping = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.expect("accept a connection");
        let head =
            std::iter::once(&b"HTTP/1.1 200 OK\r\nx: "[..]).chain(std::iter::repeat(&b"x"[..]));
        let mut pace = time::interval(Duration::from_millis(5));
        // Keep sending bytes without ever completing the headers.
        for part in head {
            if stream.write_all(part).await.is_err() {
                break;
            }
            pace.tick().await;
        }
    });
    let failure = probe(&http("/", Duration::from_millis(60)), address).await;
    dripping.abort();
    assert_eq!(failure, Err("no answer within 60 ms".into()));
}

#[tokio::test]
async fn tcp_probe_passes_on_connect() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind a loopback port");
    let address = listener.local_addr().expect("get the local address");
    assert_eq!(probe(&ProbeSpec::Tcp { timeout: TEST_TIMEOUT }, address).await, Ok(()));
}

#[tokio::test]
async fn closed_port_reports_connection_refused() {
    // Never listen: a child process of another test could briefly keep a closed listener open.
    let socket = tokio::net::TcpSocket::new_v4().expect("create a socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("bind a loopback port");
    let address = socket.local_addr().expect("get the local address");
    let refused = Err(format!("connect to {address}: connection refused"));
    assert_eq!(probe(&ProbeSpec::Tcp { timeout: TEST_TIMEOUT }, address).await, refused);
    assert_eq!(probe(&http("/", TEST_TIMEOUT), address).await, refused);
}

#[tokio::test]
async fn hanging_connect_times_out() {
    // The listener never accepts. Once its backlog of one is full, further connection attempts
    // hang.
    let socket = tokio::net::TcpSocket::new_v4().expect("create a socket");
    socket
        .bind("127.0.0.1:0".parse().expect("address should be valid"))
        .expect("bind a loopback port");
    let listener = socket.listen(1).expect("listen on the socket");
    let address = listener.local_addr().expect("get the local address");
    let timeout = Duration::from_millis(100);
    let mut queued = Vec::new();
    while let Ok(Ok(stream)) = time::timeout(timeout, TcpStream::connect(address)).await {
        queued.push(stream);
        assert!(queued.len() < 100, "the queue never fills");
    }
    let expected = Err(format!("connect to {address}: no connection within 100 ms"));
    assert_eq!(probe(&ProbeSpec::Tcp { timeout }, address).await, expected);
    assert_eq!(probe(&http("/", timeout), address).await, expected);
}

#[tokio::test]
async fn invalid_request_fails_without_panic() {
    let address = unused_address().await;
    for path in ["no slash", "noslash", "", "/a b"] {
        let failure =
            probe(&http(path, TEST_TIMEOUT), address).await.expect_err("request should be invalid");
        assert!(failure.starts_with(&format!("GET {path}: ")), "{failure}");
    }
    let headers = BTreeMap::from([("bad name".to_owned(), "x".to_owned())]);
    let spec = ProbeSpec::Http {
        path: "/".into(),
        status: 200,
        lenient: false,
        visitor: false,
        headers,
        timeout: TEST_TIMEOUT,
    };
    let failure = probe(&spec, address).await.expect_err("request should be invalid");
    assert!(failure.starts_with("GET /: "), "{failure}");
}

#[tokio::test]
async fn lenient_probe_reports_only_redirects_within_the_site() {
    let headers = BTreeMap::from([("Host".to_owned(), "shop.test".to_owned())]);
    for (location, expected) in [
        ("/en/?next=%2F#top", Some("/en/?next=%2F")),
        ("login", Some("/shop/login")),
        ("https://shop.test/login", Some("/login")),
        ("https://shop.test:8443/login", None),
        ("//accounts.test/login", None),
    ] {
        let response = format!("HTTP/1.1 302 Found\r\nLocation: {location}\r\n\r\n");
        let service = service(Some(response.leak())).await;
        let result = network::http("/shop/", None, &headers, TEST_TIMEOUT, service.address).await;
        assert_eq!(result, Err(ProbeFailure::TurnedAway(302, expected.map(str::to_owned))));
    }
}
