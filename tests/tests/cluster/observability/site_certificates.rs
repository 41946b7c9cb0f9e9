//! A front host reports the certificates that its Caddy presents. A TLS server stands in for Caddy,
//! in a network of its own.

use std::{
    fs,
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};

use anyhow::{Result, ensure};
use demo::releases::Recipe;
use serde_json::json;
use tests::{TestFleet, expect_exit, poll_until, with_own_network};
use tokio::{net::TcpListener, sync::watch};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        ServerConfig,
        crypto::aws_lc_rs,
        pki_types::PrivatePkcs8KeyDer,
        server::{ClientHello, ResolvesServerCert},
        sign::CertifiedKey,
    },
};

use super::notifications::receiver::Receiver;

const DOMAIN: &str = "shop.test";
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Debug, Default)]
struct Proxy {
    certificate: Mutex<Option<Arc<CertifiedKey>>>,
    handshakes: watch::Sender<usize>,
}

impl ResolvesServerCert for Proxy {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        hello.server_name().filter(|name| *name == DOMAIN)?;
        self.handshakes.send_modify(|count| *count += 1);
        self.certificate.lock().unwrap().clone()
    }
}

impl Proxy {
    async fn start() -> Result<Arc<Self>> {
        let proxy = Arc::new(Self::default());
        let config = ServerConfig::builder_with_provider(aws_lc_rs::default_provider().into())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_cert_resolver(proxy.clone());
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:443").await?;
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(acceptor.accept(stream));
            }
        });
        Ok(proxy)
    }

    /// Presents a certificate for 90 days, which was issued this many days ago.
    fn present(&self, age_days: u32) -> Result<()> {
        let issued = SystemTime::now() - age_days * DAY;
        let key = rcgen::KeyPair::generate()?;
        let mut params = rcgen::CertificateParams::new([DOMAIN.to_owned()])?;
        params.not_before = issued.into();
        params.not_after = (issued + 90 * DAY).into();
        let chain = vec![params.self_signed(&key)?.der().clone()];
        let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
        let certified = CertifiedKey::from_der(chain, key, &aws_lc_rs::default_provider())?;
        *self.certificate.lock().unwrap() = Some(Arc::new(certified));
        Ok(())
    }

    /// An agent reports one scan before it starts the next.
    async fn wait_until_reported(&self) -> Result<()> {
        let before = *self.handshakes.borrow();
        let is_done = async || (*self.handshakes.borrow() >= before + 2).then_some(());
        poll_until("the agent has looked twice", is_done).await
    }
}

fn record_fronts(fixture: &TestFleet, fronts: &[&str]) -> Result<()> {
    let site = json!({ "options": { "domains": [DOMAIN] }, "fronts": fronts });
    let file = json!({ "record": { "serial": 1, "services": { "web": { "site": site } } } });
    for agent in &fixture.fleet.agents {
        fs::write(agent.state.join("record.json"), file.to_string())?;
    }
    Ok(())
}

async fn wait_for_check(fixture: &TestFleet, expected: (i32, &str)) -> Result<String> {
    let check = async || expect_exit(fixture, &[], 0, "status --check", expected).await;
    match poll_until("the check has its result", async || check().await.ok()).await {
        Ok(output) => Ok(output),
        Err(_) => check().await,
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn deployed_site_without_a_first_certificate_fails_the_check() -> Result<()> {
    with_own_network("192.0.2.1", async || {
        let proxy = Proxy::start().await?;
        let mut fixture = TestFleet::headless(1, "")?;
        fixture.fleet.start_all()?;
        fixture.fleet.wait_until_formed().await?;
        record_fronts(&fixture, &["h1"])?;
        fixture.serve(&Recipe::good("release-1")).await?;

        proxy.wait_until_reported().await?;
        wait_for_check(&fixture, (1, "h1: has no certificate for shop.test")).await?;
        proxy.present(0)?;
        wait_for_check(&fixture, (0, "")).await.map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn site_certificate_is_reported_until_it_is_renewed() -> Result<()> {
    with_own_network("192.0.2.1", async || {
        let proxy = Proxy::start().await?;
        let receiver = Receiver::spawn(|_, _| Some(200))?;
        let mut fixture = TestFleet::headless(2, &receiver.webhook_config("team"))?;
        fixture.fleet.start_all()?;
        fixture.fleet.wait_until_formed().await?;
        let leader = fixture.leader().await?;
        let number = fixture.other_than(&[leader])?;
        let front = fixture.fleet.agents[number].host.clone();
        record_fronts(&fixture, &[&front])?;
        let is_quiet = async |fixture: &TestFleet| {
            let output = expect_exit(fixture, &[], 0, "status --check", (0, "")).await?;
            ensure!(!output.contains(DOMAIN), "{output}");
            Ok(())
        };

        // The site waits for its first certificate, and later for a normal renewal.
        proxy.wait_until_reported().await?;
        is_quiet(&fixture).await?;
        proxy.present(70)?;
        proxy.wait_until_reported().await?;
        is_quiet(&fixture).await?;
        ensure!(receiver.requests().is_empty());

        proxy.present(80)?;
        let warning = format!("{front}: its certificate for {DOMAIN} expires");
        wait_for_check(&fixture, (0, &warning)).await?;
        let message = receiver.wait_for_message("certificate for shop.test expires").await?;
        ensure!(message.text.contains("journalctl -u caddy"), "{}", message.text);

        proxy.present(85)?;
        wait_for_check(&fixture, (1, &format!("{front}: needs a renewal now"))).await?;
        let has_reminder = async || (receiver.distinct_bodies().len() == 2).then_some(());
        poll_until("a reminder arrives", has_reminder).await?;

        proxy.present(91)?;
        let outage = (1, "turns visitors away, because its certificate for shop.test");
        wait_for_check(&fixture, outage).await?;
        receiver.wait_for_message("certificate for shop.test expired").await?;

        // Caddy has deleted the certificate, and the agent restarts.
        fixture.fleet.stop(number).await?;
        *proxy.certificate.lock().unwrap() = None;
        fixture.fleet.start(number)?;
        proxy.wait_until_reported().await?;
        proxy.wait_until_reported().await?;
        expect_exit(&fixture, &[], leader, "status --check", outage).await?;

        proxy.present(0)?;
        poll_until("the renewal ends it", async || is_quiet(&fixture).await.ok()).await?;

        proxy.present(91)?;
        wait_for_check(&fixture, outage).await?;
        record_fronts(&fixture, &[])?;
        poll_until("the site's removal ends it", async || is_quiet(&fixture).await.ok()).await
    })
    .await
}
