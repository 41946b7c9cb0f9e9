//! Requests through a proxy.

use super::support::{Fixture, fetch, get, ok, redirect};
use crate::{Error, Request};

/// `ann:p@ss` in base64.
const CREDENTIALS: &str = "Basic YW5uOnBAc3M=";

#[tokio::test]
async fn http_is_sent_to_the_proxy_with_its_credentials() {
    let fixture = Fixture::new();
    let server = fixture.serve(None, &[ok("hello")]).await;
    let proxy = fixture.proxy(None, &server).await;
    let client = fixture.client_with_proxy(&proxy.url("http://ann:p%40ss@proxy.test", ""));
    assert_eq!(get(&client, "http://unknown.test/a?b").await.unwrap(), "hello");
    let sent = &proxy.requests()[0];
    assert!(sent.starts_with("GET http://unknown.test/a?b HTTP/1.1\r\n"), "{sent}");
    assert!(sent.contains("host: unknown.test\r\n") && sent.contains(CREDENTIALS), "{sent}");
}

#[tokio::test]
async fn https_is_tunnelled_and_each_side_sees_only_its_own_credentials() {
    let fixture = Fixture::new();
    for (scheme, tls) in [("http", None), ("https", fixture.tls())] {
        let server = fixture.serve(fixture.tls(), &[ok("hello")]).await;
        let proxy = fixture.proxy(tls, &server).await;
        let client =
            fixture.client_with_proxy(&proxy.url(&format!("{scheme}://ann:p%40ss@proxy.test"), ""));
        let request = Request::get("https://unknown.test/a").header("x-token", "SECRET");
        assert_eq!(fetch(&client, request).await.unwrap(), "hello");
        let outer = &proxy.requests()[0];
        let inner = &server.requests()[0];
        assert!(outer.starts_with("CONNECT unknown.test:443 "), "{outer}");
        assert!(outer.contains(CREDENTIALS) && !outer.contains("SECRET"), "{outer}");
        assert!(
            inner.starts_with("GET /a ") && inner.contains("SECRET") && !inner.contains("Basic"),
            "{inner}"
        );
        let error = get(&client, "https://other.test/").await.unwrap_err();
        assert!(matches!(error, Error::Tls { .. }), "the server's name is checked: {error}");
    }
}

#[tokio::test]
async fn proxy_auth_error_includes_proxy_address() {
    let fixture = Fixture::new();
    let proxy =
        fixture.serve(None, &["HTTP/1.1 407 No\r\ncontent-length: 0\r\n\r\n".to_owned()]).await;
    let client = fixture.client_with_proxy(&proxy.url("http://proxy.test", ""));
    for url in ["http://files.test/", "https://files.test/"] {
        let error = get(&client, url).await.unwrap_err().to_string();
        assert!(
            error.contains(&proxy.url("proxy.test", ""))
                && error.contains("authorization required"),
            "{error}"
        );
    }
}

#[tokio::test]
async fn malformed_proxy_is_an_error_and_a_socks_proxy_is_ignored() {
    let fixture = Fixture::new();
    let server = fixture.serve(None, &[ok("")]).await;
    let client = fixture.client_with_proxy("http://ann:a@SECRET@proxy.test");
    let url = server.url("http://files.test", "/");
    let error = get(&client, &url).await.unwrap_err().to_string();
    assert!(error.starts_with("proxy: its URL must be") && !error.contains("SECRET"), "{error}");
    assert!(server.requests().is_empty());
    get(&fixture.client_with_proxy("socks5://proxy.test:1080"), &url).await.unwrap();
    assert_eq!(server.requests().len(), 1);
}

#[tokio::test]
async fn loopback_and_direct_clients_bypass_the_proxy() {
    let fixture = Fixture::new();
    let server = fixture.serve(None, &[ok("direct")]).await;
    let proxy = fixture.serve(None, &[ok("proxied")]).await;
    let client = fixture.client_with_proxy(&proxy.url("http://proxy.test", ""));
    let remote = server.url("http://files.test", "/");
    assert_eq!(get(&client, &remote).await.unwrap(), "proxied");
    assert_eq!(get(&client, &server.url("http://127.0.0.1", "/")).await.unwrap(), "direct");
    assert_eq!(get(&client.direct(), &remote).await.unwrap(), "direct");
}

#[tokio::test]
async fn redirect_does_not_leak_proxy_credentials() {
    let fixture = Fixture::new();
    let server = fixture.serve(None, &[ok("direct")]).await;
    let proxy = fixture.serve(None, &[redirect(302, &server.url("http://127.0.0.1", "/"))]).await;
    let client = fixture
        .client_with_proxy(&proxy.url("http://ann:p%40ss@proxy.test", ""))
        .follow_redirects(1);
    assert_eq!(get(&client, "http://files.test/").await.unwrap(), "direct");
    assert!(proxy.requests()[0].contains(CREDENTIALS) && !server.requests()[0].contains("Basic"));
}
