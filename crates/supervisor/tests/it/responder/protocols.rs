//! Checks with a PROXY header, and connections that are not HTTP/1.

use ports::Balancer;

use super::{
    fixture::{Fixture, eventually},
    wait_for_refusal,
};

const BALANCER: [u8; 4] = [127, 0, 0, 2];
const UNLISTED: [u8; 4] = [127, 0, 0, 3];

#[tokio::test]
async fn proxy_header_is_skipped_and_its_addresses_are_ignored() {
    let mut fixture = Fixture::new().await;
    fixture.options.settings.from = vec![(BALANCER.into(), 32)];
    let client = fixture.client();
    let [one, _] = fixture.targets();
    client.join(&one).await.unwrap();
    let v1 = b"PROXY TCP4 127.0.0.2 127.0.0.1 40000 8079\r\n".as_slice();
    let v2 =
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x7f\0\0\x02\x7f\0\0\x01\x9c\x40\x1f\x8f".as_slice();
    let checks = async {
        for header in [v1, v2].into_iter().cycle() {
            let response =
                fixture.send(UNLISTED, &[header, b"GET / HTTP/1.0\r\n\r\n"].concat()).await;
            assert!(response.starts_with("HTTP/1.0 200"), "{response}");
            tokio::time::sleep(super::fixture::INTERVAL).await;
        }
    };
    tokio::select! { () = checks => (), () = wait_for_refusal(&fixture, &client, "only 127.0.0.3 checks") => () }
}

#[tokio::test]
async fn invalid_request_is_reported_with_sender_and_cause() {
    let mut fixture = Fixture::new().await;
    fixture.options.settings.from = vec![(BALANCER.into(), 32)];
    let client = fixture.client();
    client.start().await.unwrap();
    let large = format!("GET / HTTP/1.0\r\nCookie: {}\r\n\r\n", "a".repeat(20_000));
    for (sent, cause) in [
        (b"".as_slice(), "sent no request"),
        (b"\x16\x03\x01\x02\0\x01", "sent a TLS handshake"),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "sent HTTP/2"),
        (b"PROXY UNKNOWN\r\n\x16\x03\x01\x02\0\x01", "sent a TLS handshake"),
        (large.as_bytes(), "sent a request whose headers are too large"),
        (b"GET / HT", "sent an invalid or incomplete request that begins with \"GET / HT\""),
        (b"\x1b[2J\n\xff0123456789abc", r#"begins with "\x1b[2J\n\xff0123456789";"#),
    ] {
        fixture.send(BALANCER, sent).await;
        wait_for_refusal(&fixture, &client, cause).await;
    }
    fixture.send(UNLISTED, b"").await;
    let notices = eventually("both senders have a notice", async || {
        let notices = client.notices().concat();
        notices.contains("127.0.0.2 sent an invalid")
            && notices.contains("127.0.0.3 sent no request")
    });
    tokio::select! { () = client.keep_running() => (), () = notices => () }
}
