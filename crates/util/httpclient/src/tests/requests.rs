//! Methods, headers, TLS, and the text of errors.

use std::io::ErrorKind;

use tokio::io::AsyncReadExt as _;
use tokio_rustls::rustls::version::{TLS12, TLS13};

use super::support::{Fixture, LIMITS, fetch, get, ok, redirect};
use crate::{Error, Method, Request};

#[tokio::test]
async fn method_headers_and_body_are_sent() {
    let fixture = Fixture::new();
    let response = "HTTP/1.1 404 Not Found\r\nETag: 7\r\ncontent-length: 4\r\n\r\nnone".to_owned();
    let server = fixture.serve(None, &[response]).await;
    let url = server.url("http://files.test", "/a?b=c#d");
    for (method, body) in
        [(Method::GET, ""), (Method::POST, "one"), (Method::PUT, "two"), (Method::POST, "")]
    {
        let request =
            Request::new(method.clone(), &url).headers([("X-A", "1"), ("x-a", "2")]).body(body);
        let mut response = fixture.client().send(request, LIMITS).await.unwrap();
        assert_eq!((response.status().as_u16(), response.header("etag")), (404, Some("7")));
        assert_eq!(response.bytes().await.unwrap(), b"none");
        let sent = server.requests().pop().unwrap();
        assert!(sent.starts_with(&format!("{method} /a?b=c HTTP/1.1\r\n")), "{sent}");
        assert!(sent.ends_with(&format!("\r\n\r\n{body}")), "{sent}");
        assert_eq!(sent.contains("content-length: "), method != Method::GET, "{sent}");
        for line in
            [&server.url("host: files.test", ""), "user-agent: deployinator", "x-a: 1", "x-a: 2"]
        {
            assert!(sent.lines().any(|sent| sent == line), "{line}: {sent}");
        }
    }
    fetch(&fixture.client(), Request::get(&url).header("User-Agent", "mine")).await.unwrap();
    let sent = server.requests().pop().unwrap();
    assert!(sent.contains("user-agent: mine") && !sent.contains("deployinator"), "{sent}");
}

#[tokio::test]
async fn https_works_with_tls_1_2_and_1_3() {
    let fixture = Fixture::new();
    for version in [&TLS12, &TLS13] {
        let server = fixture.serve(Some(fixture.tls_with(version)), &[ok("hello")]).await;
        for host in ["https://files.test", "https://127.0.0.1"] {
            assert_eq!(get(&fixture.client(), &server.url(host, "/")).await.unwrap(), "hello");
        }
    }
}

#[tokio::test]
async fn certificate_needs_a_trusted_issuer_and_the_right_name() {
    let fixture = Fixture::new();
    for (tls, host, cause) in [
        (Fixture::new().tls(), "https://files.test", "invalid peer certificate"),
        (fixture.tls(), "https://other.test", "not valid for name"),
    ] {
        let server = fixture.serve(tls, &[ok("")]).await;
        let error = get(&fixture.client(), &server.url(host, "/")).await.unwrap_err();
        assert!(matches!(error, Error::Tls { .. }) && error.to_string().contains(cause), "{error}");
        assert!(server.requests().is_empty());
    }
}

#[tokio::test]
async fn truncated_body_is_an_error() {
    let fixture = Fixture::new();
    let server = fixture.serve(None, &[ok("hello").replace("hello", "he")]).await;
    let error = get(&fixture.client(), &server.url("http://files.test", "/")).await.unwrap_err();
    assert!(matches!(error, Error::Http { .. }), "{error}");
}

#[tokio::test]
async fn dropped_request_closes_or_resets_connection() {
    let fixture = Fixture::new();
    let (listener, port) = fixture.listen().await;
    for (client, expected) in [
        (fixture.client(), None),
        (fixture.client().reset_on_close(), Some(ErrorKind::ConnectionReset)),
    ] {
        let request =
            tokio::spawn(async move { get(&client, &format!("http://files.test:{port}/")).await });
        let (mut socket, _) = listener.accept().await.unwrap();
        socket.read_u8().await.unwrap();
        request.abort();
        assert_eq!(
            socket.read_to_end(&mut Vec::new()).await.err().map(|error| error.kind()),
            expected
        );
    }
}

#[tokio::test]
async fn errors_and_debug_output_show_no_credentials() {
    let fixture = Fixture::new();
    let client = fixture.client_with_proxy("http://ann:SECRET@unknown.test").follow_redirects(1);
    let request = |url: &str| Request::get(url).header("x-token", "SECRET").body("SECRET");
    let target = "/SECRET?token=SECRET";
    let responses = [
        "SECRET\r\n\r\n".to_owned(),
        redirect(307, "http://ann:SECRET@files.test/"),
        redirect(307, target),
        redirect(307, target),
    ];
    let server = fixture.serve(None, &responses).await;
    let url = server.url("http://127.0.0.1", target);
    for (request, expected) in [
        (request("http://ann:SECRET@files.test/"), "no user"),
        (request("http://files.test/SECRET SECRET"), "malformed"),
        (request(&url).header("x-token", "SECRET\n"), "value is invalid"),
        (request(&url).header("SECRET SECRET", ""), "name is invalid"),
        (request(&format!("http://127.0.0.1:1{target}")), "connect to 127.0.0.1:1"),
        (request(&format!("http://files.test{target}")), "proxy: connect to unknown.test:80"),
        (request(&url), "request to 127.0.0.1:"),
        (request(&url), "redirect refused: its location"),
        (request(&url), "too many redirects"),
    ] {
        let shown = format!("{client:?} {request:?}");
        let error = fetch(&client, request).await.unwrap_err();
        let shown = format!("{shown} {error} {error:?}");
        assert!(shown.contains(expected) && !shown.contains("SECRET"), "{expected}: {shown}");
    }
    let response = fixture.client().send(request(&url), LIMITS).await.unwrap();
    assert!(!format!("{response:?}").contains("SECRET"), "{response:?}");
}
