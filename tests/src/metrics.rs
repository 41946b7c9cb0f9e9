//! Enables and reads the agents' metrics.

use std::{fs, net::SocketAddr};

use anyhow::{Context, Result, ensure};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use crate::{TestFleet, WAIT_TIMEOUT};

/// All agents can use the same port, because each has its own loopback address.
const METRICS_PORT: u16 = 7102;

/// Adds `[metrics]` to each agent's configuration, and returns the addresses.
pub fn enable_metrics(fixture: &TestFleet) -> Result<Vec<SocketAddr>> {
    let mut addresses = Vec::new();
    for agent in &fixture.fleet.agents {
        let address = SocketAddr::new(agent.address.ip(), METRICS_PORT);
        let text = fs::read_to_string(&agent.config)?;
        fs::write(&agent.config, format!("{text}\n[metrics]\nlisten = '{address}'\n"))?;
        addresses.push(address);
    }
    Ok(addresses)
}

/// Sends a request such as `GET /`, and returns the status and body. It uses HTTP/1.0, so the body
/// is never chunked.
pub async fn http(address: SocketAddr, request: &str) -> Result<(u16, String)> {
    let mut stream = TcpStream::connect(address).await?;
    let mut text = String::new();
    stream.write_all(format!("{request} HTTP/1.0\r\n\r\n").as_bytes()).await?;
    timeout(WAIT_TIMEOUT, stream.read_to_string(&mut text)).await??;
    let (head, body) = text.split_once("\r\n\r\n").context("the response is incomplete")?;
    Ok((head.split(' ').nth(1).context("the response has no status")?.parse()?, body.to_owned()))
}

/// An agent's metrics.
pub async fn scrape(address: SocketAddr) -> Result<String> {
    let (status, body) = http(address, "GET /metrics").await?;
    ensure!(status == 200, "{address} answered {status}: {body}");
    Ok(body)
}
