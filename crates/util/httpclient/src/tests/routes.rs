//! Route selection. These tests open no connections.

use hyper_util::client::proxy::matcher::Matcher;

use super::support::Sandbox;
use crate::{
    Error, Url,
    route::{Route, choose},
};

const LINK_LOCAL: [&str; 11] = [
    "169.254.169.254",
    "169.254.0.1",
    "[::ffff:169.254.169.254]",
    "[::ffff:a9fe:a9fe]",
    "[::169.254.169.254]",
    "[64:ff9b::a9fe:a9fe]",
    "[fe80::1]",
    "[febf::1]",
    "[FD00:EC2::254]",
    "metadata.test",
    "mixed.test",
];
const LOOPBACK: [&str; 7] = [
    "127.0.0.1",
    "127.1.2.3",
    "[::1]",
    "[::ffff:127.0.0.1]",
    "0.0.0.0",
    "app.localhost",
    "loopback.test",
];
const REMOTE: [&str; 6] = [
    "169.255.0.1",
    "10.0.0.1",
    "[fd00:1::254]",
    "[2001:db8::a9fe:a9fe]",
    "[::ffff:10.0.0.1]",
    "files.test",
];

async fn route(url: &str, has_proxy: bool, is_redirect: bool) -> Result<Route, Error> {
    let proxies = has_proxy.then(|| Matcher::builder().all("http://proxy.test").build());
    choose(&Sandbox::default(), proxies.as_ref(), &Url::parse(url).unwrap(), is_redirect).await
}

#[tokio::test]
async fn only_remote_addresses_use_a_proxy() {
    for (hosts, is_proxied) in [(&LINK_LOCAL[..], false), (&LOOPBACK, false), (&REMOTE, true)] {
        for host in hosts {
            let route = route(&format!("http://{host}/"), true, false).await.unwrap();
            assert_eq!(matches!(route, Route::Proxy { .. }), is_proxied, "{host}");
        }
    }
}

#[tokio::test]
async fn redirect_may_not_lead_to_any_form_of_link_local_address() {
    for has_proxy in [false, true] {
        for host in LINK_LOCAL {
            let error = route(&format!("https://{host}/"), has_proxy, true).await.unwrap_err();
            assert_eq!(error, Error::Redirect("it leads to a link-local address"), "{host}");
        }
        for host in REMOTE {
            assert!(route(&format!("http://{host}/"), has_proxy, true).await.is_ok(), "{host}");
        }
    }
}

#[tokio::test]
async fn proxy_resolves_names_except_in_http_redirects() {
    for url in ["http://unknown.test/", "http://slow.test/"] {
        assert!(matches!(route(url, true, false).await, Ok(Route::Proxy { .. })), "{url}");
        assert!(matches!(route(url, true, true).await, Err(Error::Redirect(_))), "{url}");
    }
    assert!(matches!(route("https://unknown.test/", true, true).await, Ok(Route::Proxy { .. })));
    assert!(matches!(
        route("https://unknown.test/", false, false).await,
        Err(Error::Connect { .. })
    ));
}
