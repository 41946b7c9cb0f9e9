//! Behaviour that depends on environment variables. Each test reruns itself as a child process to
//! set them.

use std::{env, fs, sync::Arc};

use super::support::{Fixture, Sandbox, get, ok};
use crate::Client;

#[tokio::test]
async fn roots_and_proxies_come_from_the_environment() {
    if let Ok(url) = env::var("TEST_URL") {
        let ports =
            env::var("TEST_PORTS").unwrap().split(',').map(|port| port.parse().unwrap()).collect();
        let mut client = Client::new();
        client.transport.network =
            Arc::new(Sandbox { ports: std::sync::Mutex::new(ports), ..Sandbox::default() });
        let outcome = get(&client, &url).await.unwrap_or_else(|error| error.to_string());
        return assert!(outcome.contains(&env::var("TEST_EXPECTED").unwrap()), "{outcome}");
    }
    let fixture = Fixture::new();
    let plain = fixture.serve(None, &[ok("direct")]).await;
    let secure = fixture.serve(fixture.tls(), &[ok("direct")]).await;
    let forwarder = fixture.serve(None, &[ok("proxied")]).await.url("http://proxy.test", "");
    let hidden = fixture.serve(fixture.tls(), &[ok("proxied")]).await;
    let tunnel = fixture.proxy(None, &hidden).await.url("proxy.test", "");
    let ports: Vec<_> = fixture.network.ports.lock().unwrap().iter().map(u16::to_string).collect();

    let temporary = tempfile::tempdir().unwrap();
    let directory = temporary.path().to_str().unwrap();
    let file = format!("{directory}/ca.pem");
    let missing = format!("{directory}/missing");
    fs::write(&file, fixture.ca.pem()).unwrap();
    let roots = ("SSL_CERT_FILE", &*file);
    let no_roots = ("SSL_CERT_FILE", &*missing);
    let http = plain.url("http://files.test", "/");
    let https = secure.url("https://files.test", "/");
    let by_ip = plain.url("http://192.0.2.1", "/");
    for (url, variables, expected) in [
        (&https, vec![roots], "direct"),
        (&https, vec![("SSL_CERT_DIR", directory)], "direct"),
        (&https, vec![no_roots], "install ca-certificates"),
        (&http, vec![no_roots], "direct"),
        (&http, vec![("HTTP_PROXY", &forwarder)], "proxied"),
        (&http, vec![("http_proxy", &forwarder)], "proxied"),
        (&http, vec![("HTTPS_PROXY", &tunnel)], "direct"),
        (&https, vec![roots, ("HTTPS_PROXY", &tunnel)], "proxied"),
        (&https, vec![roots, ("HTTPS_PROXY", &tunnel), ("NO_PROXY", "a.b, .test")], "direct"),
        (&by_ip, vec![("HTTP_PROXY", &forwarder)], "proxied"),
        (&by_ip, vec![("HTTP_PROXY", &forwarder), ("NO_PROXY", "192.0.2.0/24")], "direct"),
        (&by_ip, vec![("HTTP_PROXY", &forwarder), ("no_proxy", "*")], "direct"),
    ] {
        let mut child = tokio::process::Command::new(env::current_exe().unwrap());
        child.arg("roots_and_proxies_come").env_clear().envs(variables.iter().copied());
        child
            .env("TEST_URL", url)
            .env("TEST_PORTS", ports.join(","))
            .env("TEST_EXPECTED", expected);
        let output = child.output().await.unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.success() && text.contains(" 1 passed"),
            "{url} {variables:?}: {text}"
        );
    }
}
