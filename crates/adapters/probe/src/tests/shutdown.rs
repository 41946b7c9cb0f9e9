//! Connection shutdown. After a probe, the server can bind its port again and has seen no
//! connection error.

use tokio::net::TcpSocket;

use super::*;

/// When the server closes a connection.
#[derive(Clone, Copy)]
enum CloseOrder {
    /// After the client has closed.
    Last,
    /// Immediately after the response.
    First,
}

/// Serves one connection and returns how it ended. Sends `parts`, after reading a request if
/// `reads_request` is set.
fn server(
    listener: TcpListener,
    reads_request: bool,
    parts: &'static [&str],
    close_order: CloseOrder,
) -> JoinHandle<String> {
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.expect("accept a connection");
        if reads_request {
            read_request(&mut stream).await;
        }
        for part in parts {
            if let Err(error) = stream.write_all(part.as_bytes()).await {
                return format!("it was cut off: {error}");
            }
            // The delay puts each part in a separate packet.
            time::sleep(Duration::from_millis(5)).await;
        }
        match close_order {
            CloseOrder::First => "server closed first".to_owned(),
            CloseOrder::Last => match time::timeout(TEST_TIMEOUT, stream.read_u8())
                .await
                .expect("client should close the connection")
            {
                Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
                    "clean EOF".to_owned()
                }
                other => format!("{other:?}"),
            },
        }
    })
}

/// Asserts that `address` can be bound without SO_REUSEADDR. Gives up well before a socket in
/// TIME_WAIT would expire.
async fn assert_can_rebind(address: SocketAddr) {
    let deadline = time::Instant::now() + TEST_TIMEOUT;
    loop {
        let socket = TcpSocket::new_v4().expect("create a socket");
        match socket.bind(address).and_then(|()| socket.listen(1)) {
            Ok(_) => return,
            Err(error) => {
                assert!(
                    time::Instant::now() < deadline,
                    "deadline has elapsed: {address}: {error}"
                );
            }
        }
        time::sleep(Duration::from_millis(5)).await;
    }
}

async fn listener() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind a loopback port");
    let address = listener.local_addr().expect("get the local address");
    (listener, address)
}

#[tokio::test]
async fn port_is_reusable_whichever_side_closes_first() {
    const KEEP_ALIVE: &[&str] = &["HTTP/1.1 200 OK\r\ncontent-length: 4\r\n", "\r\nwe", "ll"];
    const HTTP_1_0: &[&str] = &["HTTP/1.0 200 OK\r\n\r\n", "well"];
    const CLOSED: &[&str] =
        &["HTTP/1.1 200 OK\r\nConnection: x, Close\r\ncontent-length: 4\r\n\r\n", "well"];
    const NOT_HTTP: &[&str] = &["220 mail.example.org\r\n"];
    let tcp = ProbeSpec::Tcp { timeout: TEST_TIMEOUT };
    for (spec, parts, close_order, passes, expected_ending) in [
        (http("/", TEST_TIMEOUT), KEEP_ALIVE, CloseOrder::Last, true, "clean EOF"),
        (http("/", TEST_TIMEOUT), HTTP_1_0, CloseOrder::First, true, "server closed first"),
        (http("/", TEST_TIMEOUT), CLOSED, CloseOrder::First, true, "server closed first"),
        (http("/", TEST_TIMEOUT), NOT_HTTP, CloseOrder::First, false, "server closed first"),
        (tcp.clone(), &[], CloseOrder::Last, true, "clean EOF"),
        (tcp, &[], CloseOrder::First, true, "server closed first"),
    ] {
        let (listener, address) = listener().await;
        let server = server(listener, matches!(spec, ProbeSpec::Http { .. }), parts, close_order);
        let probed = probe(&spec, address).await;
        assert_eq!(probed.is_ok(), passes, "{probed:?} after {parts:?}");
        assert_eq!(
            server.await.expect("task should not panic"),
            expected_ending,
            "after {parts:?}"
        );
        assert_can_rebind(address).await;
    }
}

#[tokio::test]
async fn port_is_reusable_after_grpc_probe() {
    let (listener, address) = listener().await;
    let (_reporter, service) = tonic_health::server::health_reporter();
    let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
    let serving =
        tonic::transport::Server::builder().add_service(service).serve_with_incoming(incoming);
    let server = tokio::spawn(serving);
    assert_eq!(
        probe(&ProbeSpec::Grpc { service: None, timeout: TEST_TIMEOUT }, address).await,
        Ok(())
    );
    server.abort();
    assert_can_rebind(address).await;
}

#[tokio::test]
async fn headers_are_parsed_leniently_like_curl() {
    let lines: String = (0..1000).map(|n| format!("Link: </{n}.css>; rel=preload\r\n")).collect();
    let odd = "Space : x\r\nFolded: a\r\n b\r\nno colon\r\n";
    let answer = format!("HTTP/1.1 200 OK\r\n{lines}{odd}content-length: 0\r\n\r\n");
    let service = service(Some(answer.leak())).await;
    assert_eq!(probe(&http("/", TEST_TIMEOUT), service.address).await, Ok(()));
}

#[tokio::test]
async fn oversized_header_is_reported() {
    let lines = "x: y\r\n".repeat(6000);
    let service = service(Some(format!("HTTP/1.1 200 OK\r\n{lines}\r\n").leak())).await;
    let expected = Err("GET /: the response header is too long".to_owned());
    assert_eq!(probe(&http("/", TEST_TIMEOUT), service.address).await, expected);
}
