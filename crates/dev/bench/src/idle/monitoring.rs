//! Enables and exercises all monitoring of a fleet: scrapes metrics, polls the status, and receives
//! notifications for two HTTPS targets.

use std::{convert::Infallible, fs, sync::Arc, time::Duration};

use anyhow::{Context, Result, ensure};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    sync::watch,
    time::{sleep, timeout},
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{ServerConfig, crypto::aws_lc_rs, pki_types::PrivateKeyDer},
};

use crate::fixture::Fixture;

const METRICS_PORT: u16 = 7102;
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The system's root certificates. Agents load them along with the test certificate, as they would
/// in production.
const SYSTEM_ROOTS: &str = "/etc/ssl/certs/ca-certificates.crt";

/// The server behind both notification targets. It stops when this is dropped.
pub(super) struct Receiver {
    messages: watch::Receiver<usize>,
}

impl Receiver {
    /// Starts the server, and configures the agents, which must not run yet.
    pub(super) async fn configure(fixture: &mut Fixture) -> Result<Self> {
        let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
        let key = PrivateKeyDer::Pkcs8(certified.signing_key.serialize_der().into());
        let tls = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(vec![certified.cert.der().clone()], key)?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let [url, secret, roots] =
            ["url", "secret", "roots.pem"].map(|name| fixture.dir().join(name));
        fs::write(&url, format!("https://{}/", listener.local_addr()?))?;
        fs::write(&secret, format!("whsec_{}", "A".repeat(32)))?;
        fs::write(
            &roots,
            certified.cert.pem() + &fs::read_to_string(SYSTEM_ROOTS).unwrap_or_default(),
        )?;
        for agent in &mut fixture.fleet.agents {
            let tables = format!(
                "\n[metrics]\nlisten = '{}:{METRICS_PORT}'\n[notify.chat]\nformat = 'slack'\nurl_file = {url:?}\n\
                 [notify.hook]\nformat = 'webhook'\nurl_file = {url:?}\nsecret_file = {secret:?}\n",
                agent.address.ip()
            );
            fs::write(&agent.config, fs::read_to_string(&agent.config)? + &tables)?;
            agent.environment.push(("SSL_CERT_FILE".into(), roots.display().to_string()));
        }
        let acceptor = TlsAcceptor::from(Arc::new(tls));
        let (count, messages) = watch::channel(0);
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    () = count.closed() => return,
                    Ok(()) = respond(&listener, &acceptor) => count.send_modify(|count| *count += 1),
                }
            }
        });
        Ok(Self { messages })
    }

    /// Waits until both targets have had a message for each rollout.
    pub(super) async fn wait_for_notifications(&mut self, rollouts: usize) -> Result<()> {
        let arrived = timeout(
            Duration::from_secs(60),
            self.messages.wait_for(|count| *count >= 2 * rollouts),
        );
        arrived.await.context("wait for the notifications")??;
        Ok(())
    }
}

async fn respond(listener: &TcpListener, acceptor: &TlsAcceptor) -> Result<()> {
    let mut stream = BufReader::new(acceptor.accept(listener.accept().await?.0).await?);
    stream.read_line(&mut String::new()).await?;
    stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await?;
    stream.flush().await?;
    // Read the rest of the request, because closing with unread data would reset the connection.
    // Errors are ignored: the read fails if the agent closes without a TLS alert.
    let _ = stream.read_to_end(&mut Vec::new()).await;
    Ok(())
}

/// Scrapes every agent and asks for the status, until one of these fails.
pub(super) async fn poll(fixture: &Fixture) -> Result<Infallible> {
    loop {
        poll_once(fixture).await?;
        sleep(POLL_INTERVAL).await;
    }
}

async fn poll_once(fixture: &Fixture) -> Result<()> {
    for agent in &fixture.fleet.agents {
        let mut stream = TcpStream::connect((agent.address.ip(), METRICS_PORT))
            .await
            .context("scrape an agent")?;
        stream
            .write_all(b"GET /metrics HTTP/1.1\r\nhost: agent\r\nconnection: close\r\n\r\n")
            .await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        ensure!(response.contains("deployinator_"), "{} has no metrics: {response}", agent.host);
    }
    fixture.fleet.status().await.map(drop)
}
