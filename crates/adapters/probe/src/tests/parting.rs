//! How a probe leaves a server: free to listen on its port again, and without an error to write to its log.

use tokio::net::TcpSocket;

use super::*;

/// How a server ends a connection.
#[derive(Clone, Copy)]
enum Ends {
    /// When the client has.
    Last,
    /// As soon as it has said what it says.
    First,
}

/// Says these parts to whoever has sent a request, or at once; tells how the first connection ended, and then listens no more.
fn server(listener: TcpListener, hears: bool, parts: &'static [&str], ends: Ends) -> JoinHandle<String> {
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        if hears {
            read_request(&mut stream).await;
        }
        for part in parts {
            if let Err(error) = stream.write_all(part.as_bytes()).await {
                return format!("it was cut off: {error}");
            }
            // So that it comes in a packet of its own.
            time::sleep(Duration::from_millis(5)).await;
        }
        match ends {
            Ends::First => "it closed first".to_owned(),
            Ends::Last => match time::timeout(PATIENCE, stream.read_u8()).await.expect("the client closes") {
                Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => "a clean end".to_owned(),
                other => format!("{other:?}"),
            },
        }
    })
}

/// Listens as a server does that sets no SO_REUSEADDR, within much less than the minute that TIME_WAIT takes.
async fn listen_again(address: SocketAddr) {
    let deadline = time::Instant::now() + PATIENCE;
    loop {
        let socket = TcpSocket::new_v4().expect("a socket");
        match socket.bind(address).and_then(|()| socket.listen(1)) {
            Ok(_) => return,
            Err(error) => {
                assert!(time::Instant::now() < deadline, "deadline has elapsed: {address}: {error}");
            }
        }
        time::sleep(Duration::from_millis(5)).await;
    }
}

async fn listener() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("a bound address");
    (listener, address)
}

#[tokio::test]
async fn the_port_is_free_after_a_probe_whoever_closes_first() {
    const KEPT: &[&str] = &["HTTP/1.1 200 OK\r\ncontent-length: 4\r\n", "\r\nwe", "ll"];
    const OLD: &[&str] = &["HTTP/1.0 200 OK\r\n\r\n", "well"];
    const CLOSED: &[&str] = &["HTTP/1.1 200 OK\r\nConnection: x, Close\r\ncontent-length: 4\r\n\r\n", "well"];
    const NO_ANSWER: &[&str] = &["220 mail.example.org\r\n"];
    let tcp = ProbeSpec::Tcp { timeout: PATIENCE };
    for (spec, parts, ends, passes, ended) in [
        (http("/", PATIENCE), KEPT, Ends::Last, true, "a clean end"),
        (http("/", PATIENCE), OLD, Ends::First, true, "it closed first"),
        (http("/", PATIENCE), CLOSED, Ends::First, true, "it closed first"),
        (http("/", PATIENCE), NO_ANSWER, Ends::First, false, "it closed first"),
        (tcp.clone(), &[], Ends::Last, true, "a clean end"),
        (tcp, &[], Ends::First, true, "it closed first"),
    ] {
        let (listener, address) = listener().await;
        let server = server(listener, matches!(spec, ProbeSpec::Http { .. }), parts, ends);
        let probed = probe(&spec, address).await;
        assert_eq!(probed.is_ok(), passes, "{probed:?} after {parts:?}");
        assert_eq!(server.await.expect("it ends"), ended, "after {parts:?}");
        listen_again(address).await;
    }
}

#[tokio::test]
async fn the_port_is_free_after_a_probe_over_grpc() {
    let (listener, address) = listener().await;
    let (_reporter, service) = tonic_health::server::health_reporter();
    let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
    let serving = tonic::transport::Server::builder().add_service(service).serve_with_incoming(incoming);
    let server = tokio::spawn(serving);
    assert_eq!(probe(&ProbeSpec::Grpc { service: None, timeout: PATIENCE }, address).await, Ok(()));
    server.abort();
    listen_again(address).await;
}

#[tokio::test]
async fn a_header_is_read_as_curl_reads_it() {
    let lines: String = (0..1000).map(|n| format!("Link: </{n}.css>; rel=preload\r\n")).collect();
    let odd = "Space : x\r\nFolded: a\r\n b\r\nno colon\r\n";
    let answer = format!("HTTP/1.1 200 OK\r\n{lines}{odd}content-length: 0\r\n\r\n");
    let service = service(Some(answer.leak())).await;
    assert_eq!(probe(&http("/", PATIENCE), service.address).await, Ok(()));
}

#[tokio::test]
async fn a_header_without_measure_is_called_one() {
    let lines = "x: y\r\n".repeat(6000);
    let service = service(Some(format!("HTTP/1.1 200 OK\r\n{lines}\r\n").leak())).await;
    let refused = Err("GET /: the response header is too long".to_owned());
    assert_eq!(probe(&http("/", PATIENCE), service.address).await, refused);
}
