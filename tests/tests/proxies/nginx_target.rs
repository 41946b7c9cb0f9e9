//! `packaging/nginx/nginx-target` by itself, against real nginx.

use std::{fs, net::SocketAddr, path::PathBuf};

use anyhow::{Result, ensure};
use tests::{TestFleet, poll_until};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    process::Command,
};

use crate::proxy::{Kind, Proxy};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/nginx/nginx-target");

/// nginx in front of one target, which has already joined the upstream.
struct Nginx {
    proxy: Proxy,
    target: TcpListener,
    /// Provides an IP address, and kills nginx's workers on drop. No agent is started.
    fixture: TestFleet,
}

impl Nginx {
    async fn start() -> Result<Self> {
        let fixture = TestFleet::headless(1, "")?;
        let address = fixture.fleet.agents[0].address;
        let target = TcpListener::bind((address.ip(), 0)).await?;
        let servers = fixture.dir().join("web.servers");
        fs::write(&servers, format!("server {} weight=2 down; # first\n", target.local_addr()?))?;
        let proxy =
            Proxy::start(Kind::Nginx, fixture.dir(), address, &format!("include {servers:?};"))
                .await?;
        let nginx = Self { proxy, target, fixture };
        poll_until("nginx has started", async || {
            nginx.call("check").await.ok().filter(|(code, _)| *code == 0)
        })
        .await?;
        nginx.assert_exit("join", 0, "").await?;
        Ok(nginx)
    }

    fn servers(&self) -> PathBuf {
        self.fixture.dir().join("web.servers")
    }

    /// Edits the configuration, without a reload.
    fn replace(&self, old: &str, new: &str) -> Result<()> {
        let path = Proxy::configuration_in(self.fixture.dir());
        Ok(fs::write(&path, fs::read_to_string(&path)?.replace(old, new))?)
    }

    async fn call_for(&self, action: &str, target: SocketAddr) -> Result<(i32, String)> {
        let mut command = Command::new(SCRIPT);
        command.args(["~/web.servers", "~/nginx.pid", "nginx", "-c"]);
        command.arg(Proxy::configuration_in(self.fixture.dir())).arg(action);
        let output = command
            .env("HOME", self.fixture.dir())
            .env("DEPLOYINATOR_TARGET", target.to_string())
            .output();
        let output = output.await?;
        Ok((
            output.status.code().unwrap_or(-1),
            String::from_utf8([output.stdout, output.stderr].concat())?,
        ))
    }

    async fn call(&self, action: &str) -> Result<(i32, String)> {
        self.call_for(action, self.target.local_addr()?).await
    }

    async fn assert_exit(&self, action: &str, code: i32, expected: &str) -> Result<()> {
        let result = self.call(action).await?;
        ensure!(
            result.0 == code && result.1.contains(expected),
            "{action}: {result:?}, not {code} and {expected:?}"
        );
        Ok(())
    }

    /// Waits until nginx passes a request on to the target.
    async fn accept(&self) -> Result<TcpStream> {
        let (mut connection, _) =
            tokio::time::timeout(tests::WAIT_TIMEOUT, self.target.accept()).await??;
        ensure!(connection.read(&mut [0; 4096]).await? > 0, "no request");
        Ok(connection)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn target_drains_until_old_workers_finish() -> Result<()> {
    let nginx = Nginx::start().await?;
    // nginx connects to the target only when it has the whole body.
    let mut client = TcpStream::connect(nginx.proxy.address).await?;
    client
        .write_all(
            b"POST / HTTP/1.1\r\nHost: web\r\nContent-Length: 4\r\nExpect: 100-continue\r\n\r\n",
        )
        .await?;
    ensure!(client.read(&mut [0; 4096]).await? > 0, "no 100 Continue");
    nginx.assert_exit("leave", 0, "").await?;
    nginx.assert_exit("health", 0, "draining").await?;

    client.write_all(b"body").await?;
    let mut request = nginx.accept().await?;
    nginx.assert_exit("health", 0, "draining").await?;
    request.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ndone").await?;
    let mut response = String::new();
    client.read_to_string(&mut response).await?;
    assert!(response.ends_with("done"), "{response}");
    drop(client);
    poll_until("the drain ends", async || nginx.assert_exit("health", 0, "absent").await.ok()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_calls_do_not_lose_updates() -> Result<()> {
    let nginx = Nginx::start().await?;
    let first = nginx.target.local_addr()?;
    let [one, two] = [1, 2].map(|port| SocketAddr::new(first.ip(), port));
    let result = tokio::try_join!(
        nginx.call_for("join", one),
        nginx.call("leave"),
        nginx.call_for("join", two)
    )?;
    assert_eq!([result.0.0, result.1.0, result.2.0], [0; 3], "{result:?}");
    let text = fs::read_to_string(nginx.servers())?;
    let mut lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines.remove(0), format!("server {first} weight=2 down; # first"));
    lines.sort_unstable();
    assert_eq!(lines, [one, two].map(|target| format!("server {target} max_fails=0;")));
    assert!(nginx.call_for("health", one).await?.1.starts_with("unhealthy"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_reload_restores_the_file() -> Result<()> {
    let nginx = Nginx::start().await?;
    let before = fs::read_to_string(nginx.servers())?;
    let include = format!("include {:?};", nginx.servers());
    // A port that is in use passes the `nginx -T` check, but makes the master process reject the
    // reload.
    let port_in_use = format!("{include} }} server {{ listen {};", nginx.target.local_addr()?);
    for (upstream, code, cause) in [
        ("nonsense;", 78, "unknown directive \"nonsense\""),
        ("server 127.0.0.1:1;", 78, "nginx does not include"),
        (&port_in_use, 1, "nginx did not reload within 5 s: see its error log"),
    ] {
        nginx.replace(&include, upstream)?;
        nginx.assert_exit("leave", code, cause).await?;
        assert_eq!(fs::read_to_string(nginx.servers())?, before);
        nginx.assert_exit("check", code, cause).await?;
        nginx.replace(upstream, &include)?;
    }
    nginx.assert_exit("health", 0, "in-service").await
}

#[tokio::test(flavor = "multi_thread")]
async fn check_detects_wrong_address_and_missing_pid_file() -> Result<()> {
    let nginx = Nginx::start().await?;
    let wrong_address = SocketAddr::new([127, 0, 0, 1].into(), nginx.target.local_addr()?.port());
    let (code, output) = nginx.call_for("check", wrong_address).await?;
    assert!(
        code == 78 && output.contains("change that line, or the service's address"),
        "{output}"
    );
    fs::remove_file(nginx.fixture.dir().join("nginx.pid"))?;
    nginx.assert_exit("check", 78, "start nginx, or correct the path").await?;
    nginx.assert_exit("leave", 1, "nginx is not running").await?;
    nginx.assert_exit("health", 0, "unused nginx is not running").await
}
