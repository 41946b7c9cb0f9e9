//! HAProxy's checks with a PROXY header, and with protocols that the check responder does not
//! speak.

use anyhow::{Result, ensure};
use tests::wait_for_output;

use crate::{
    proxy::Kind,
    site::{Setup, Site},
    upstreams,
};

/// Reloads HAProxy with the configuration that `deployinatord check` suggests, plus `options` on
/// each server line.
async fn reconfigure(site: &Site, options: &str) -> Result<()> {
    let snippet = upstreams::from_snippets(Kind::Haproxy, &site.fixture).await?;
    ensure!(snippet.contains(" inter "), "{snippet}");
    site.proxy.reconfigure(&snippet.replace(" inter ", &format!(" {options} inter "))).await
}

#[tokio::test(flavor = "multi_thread")]
async fn checks_with_a_proxy_header_allow_a_rollout() -> Result<()> {
    let site = Site::start(Setup::haproxy_beside()).await?;
    // The demo service does not speak the PROXY protocol, so this test sends no traffic.
    for (release, version) in [("one", "send-proxy"), ("two", "send-proxy-v2")] {
        reconfigure(&site, &format!("check-send-proxy {version}")).await?;
        site.roll_out(release).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn status_reports_the_sender_of_unsupported_checks() -> Result<()> {
    let site = Site::start(Setup::haproxy_beside()).await?;
    for (options, cause) in
        [("check-ssl verify none", "a TLS handshake"), ("check-proto h2", "HTTP/2")]
    {
        reconfigure(&site, options).await?;
        wait_for_output(
            &site.fixture,
            "status",
            &format!("{} sent {cause}", site.proxy.address.ip()),
        )
        .await?;
    }
    Ok(())
}
