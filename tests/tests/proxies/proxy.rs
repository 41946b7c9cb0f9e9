//! Runs a proxy with all its files in one folder, and reloads it.

use std::{
    fs::{self, File},
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal};
use tests::{poll_until, signal};
use tokio::net::TcpStream;

const CONFIGURATION: &str = "proxy.conf";
const LOG: &str = "proxy.log";
const LOG_LINES_SHOWN: usize = 40;
const RESIGNAL_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Haproxy,
    Caddy,
    Nginx,
}

/// A running proxy. Its folder must be inside a test fleet's folder, so that dropping the fleet
/// kills its workers.
pub(crate) struct Proxy {
    kind: Kind,
    dir: PathBuf,
    pub(crate) address: SocketAddr,
    child: Child,
}

impl Kind {
    fn command(self, dir: &Path) -> Command {
        let (program, arguments): (_, &[&str]) = match self {
            Self::Haproxy => ("haproxy", &["-W", "-db", "-f"]),
            Self::Caddy => ("caddy", &["run", "--adapter", "caddyfile", "--config"]),
            Self::Nginx => ("nginx", &["-g", "daemon off;", "-c"]),
        };
        let mut command = Command::new(program);
        command.args(arguments).arg(dir.join(CONFIGURATION));
        command.env("XDG_DATA_HOME", dir).env("XDG_CONFIG_HOME", dir);
        command
    }

    /// Builds a complete proxy configuration that includes `upstreams`. Any retry settings must be
    /// in `upstreams`.
    fn configuration(self, dir: &Path, address: SocketAddr, upstreams: &str) -> String {
        let dir = dir.display();
        let ip = address.ip();
        let port = address.port();
        match self {
            // `source` gives this proxy its own address, so that hosts can tell it from other
            // proxies on this machine.
            Self::Haproxy => format!(
                "global\n maxconn 200\n nbthread 1\n\
                 defaults\n mode http\n source {ip}\n\
                 timeout connect 5s\n timeout client 30s\n timeout server 30s\n\
                 frontend public\n bind {address}\n default_backend web\n\
                 {upstreams}\n"
            ),
            Self::Caddy => format!(
                "{{\n admin unix/{dir}/admin.sock\n auto_https off\n}}\n\
                 http://:{port} {{\n bind {ip}\n{upstreams}\n}}\n"
            ),
            // Use HTTP/1.1 to the upstream, because with HTTP/1.0 a truncated response would look
            // complete.
            Self::Nginx => format!(
                "pid {dir}/nginx.pid;\nerror_log stderr notice;\nevents {{}}\n\
                 http {{\n access_log off;\n\
                 client_body_temp_path {dir}/tmp;\n proxy_temp_path {dir}/tmp;\n fastcgi_temp_path {dir}/tmp;\n\
                 scgi_temp_path {dir}/tmp;\n uwsgi_temp_path {dir}/tmp;\n\
                 upstream web {{\n{upstreams}\n}}\n\
                 server {{\n listen {address};\n location / {{ proxy_pass http://web; proxy_http_version 1.1; }}\n}}\n}}\n"
            ),
        }
    }
}

impl Proxy {
    /// Writes a configuration into `dir`, and starts the proxy with it.
    pub(crate) async fn start(
        kind: Kind,
        dir: &Path,
        address: SocketAddr,
        upstreams: &str,
    ) -> Result<Self> {
        fs::create_dir_all(dir)?;
        fs::write(Self::configuration_in(dir), kind.configuration(dir, address, upstreams))?;
        Self::spawn(kind, kind.command(dir), dir, address).await
    }

    /// Runs `command`, which must stay in the foreground, and waits until it listens.
    pub(crate) async fn spawn(
        kind: Kind,
        mut command: Command,
        dir: &Path,
        address: SocketAddr,
    ) -> Result<Self> {
        let log = File::options().create(true).append(true).open(dir.join(LOG))?;
        command.current_dir(dir).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let advice = || format!("start {kind:?}: `cargo verify --only proxies` installs it");
        let child = command.spawn().with_context(advice)?;
        let mut proxy = Self { kind, dir: dir.to_owned(), address, child };
        let exit = poll_until("the proxy listens", async || match proxy.child.try_wait().ok()? {
            Some(status) => Some(Some(status)),
            None => TcpStream::connect(address).await.ok().map(|_| None),
        });
        let exit = exit.await?;
        ensure!(exit.is_none(), "{kind:?} exited with {exit:?}");
        Ok(proxy)
    }

    pub(crate) fn configuration_in(dir: &Path) -> PathBuf {
        dir.join(CONFIGURATION)
    }

    /// Replaces the upstreams, and reloads.
    pub(crate) async fn reconfigure(&self, upstreams: &str) -> Result<()> {
        let configuration = self.kind.configuration(&self.dir, self.address, upstreams);
        fs::write(Self::configuration_in(&self.dir), configuration)?;
        self.reload().await
    }

    /// Reloads as the proxy's systemd unit does, and waits until the new configuration is in use.
    pub(crate) async fn reload(&self) -> Result<()> {
        match self.kind {
            Kind::Haproxy => self.signal_until_logged(Signal::USR2, "Loading success").await,
            Kind::Nginx => self.signal_until_logged(Signal::HUP, "gracefully shutting down").await,
            Kind::Caddy => {
                let mut command = tokio::process::Command::new("caddy");
                command.args([
                    "reload",
                    "--force",
                    "--adapter",
                    "caddyfile",
                    "--config",
                    CONFIGURATION,
                ]);
                let output = command.current_dir(&self.dir).output().await?;
                ensure!(
                    output.status.success(),
                    "caddy reload: {}",
                    String::from_utf8_lossy(&output.stderr)
                );
                Ok(())
            }
        }
    }

    async fn signal_until_logged(&self, reload: Signal, expected: &str) -> Result<()> {
        let count = || self.log().matches(expected).count();
        let before = count();
        let mut sent: Option<Instant> = None;
        let has_reloaded = async || {
            // HAProxy ignores the signal for a moment after each reload.
            if count() == before && sent.is_none_or(|sent| sent.elapsed() > RESIGNAL_INTERVAL) {
                signal(Pid::from_child(&self.child), reload).ok()?;
                sent = Some(Instant::now());
            }
            (before < count()).then_some(())
        };
        poll_until("the proxy has reloaded", has_reloaded).await
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.join(LOG)).unwrap_or_default()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        let (earlier, tail) = lines.split_at(lines.len().saturating_sub(LOG_LINES_SHOWN));
        // Caddy logs every check of an idle port, which soon pushes its errors out of the tail.
        let errors = earlier.iter().filter(|line| line.contains(r#""level":"error""#));
        let shown: Vec<&str> = errors.take(LOG_LINES_SHOWN).chain(tail).copied().collect();
        eprintln!("--- {:?} ---\n{}", self.kind, shown.join("\n"));

        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
