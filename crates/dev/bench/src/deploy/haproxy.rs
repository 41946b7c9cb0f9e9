//! The load balancer of both tools. It never retries, so a request to a stopped process fails.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    process::Stdio,
};

use anyhow::{Context, Result};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
    process::{Child, Command},
};

use crate::spread::process::{output, wait_until};

pub(super) const SITE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8000);
/// The column of `show stat` that has a server's state.
const STATUS_COLUMN: usize = 17;

/// Starts HAProxy with these `server` lines. The servers' names must begin with `s`.
pub(super) async fn start(servers: &str) -> Result<Child> {
    // Without `resolvers`, HAProxy would open a socket to the machine's name server.
    let config = format!(
        "global
            stats socket unix@haproxy.sock level admin
            maxconn 200
        resolvers default
            nameserver unused 127.0.0.1:53
        listen web
            bind {SITE}
            mode http
            balance roundrobin
            retries 0
            timeout connect 2s
            timeout check 2s
            timeout client 10s
            timeout server 10s
            option http-server-close
            option httpchk GET /healthz
            http-check send-state
            default-server check inter 200ms fall 1 rise 1
            {servers}\n"
    );
    fs::write("haproxy.cfg", config)?;
    output(Command::new("haproxy").args(["-c", "-f", "haproxy.cfg"])).await?;

    let child = Command::new("haproxy")
        .args(["-db", "-f", "haproxy.cfg"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .context("start haproxy")?;
    wait_until("HAProxy answers", async || Ok(servers_up().await.is_ok())).await?;
    Ok(child)
}

/// Sends a line to the runtime API.
pub(super) async fn send(line: &str) -> Result<String> {
    let mut stream = UnixStream::connect("haproxy.sock").await?;
    stream.write_all(format!("{line}\n").as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

pub(super) async fn servers_up() -> Result<usize> {
    let table = send("show stat").await?;
    let servers = table.lines().filter(|row| row.starts_with("web,s"));
    let states = servers.filter_map(|row| row.split(',').nth(STATUS_COLUMN));
    Ok(states.filter(|state| state.starts_with("UP")).count())
}
