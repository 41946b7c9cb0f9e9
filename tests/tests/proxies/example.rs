//! Runs the files of docs/examples/one-host-without-root.md, as an unprivileged user.

use std::{
    fs::{self, File},
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use demo::fleet::Programs;
use tests::{FileServer, TestFleet, WAIT_TIMEOUT, WebServer, poll_until, query_release_at};
use tokio::{process::Child, sync::oneshot, time::timeout};

use crate::{
    proxy::{Kind, Proxy},
    site::{NGINX_TARGET, PROXY_PORT, abrupt_exit_recipe, install, install_programs},
    traffic::Traffic,
};

const PAGE: &str = include_str!("../../../docs/examples/one-host-without-root.md");
const PAGE_CHANNEL: &str = "https://releases.example.com/web/stable";
const PORTS: [u16; 3] = [8080, 8081, 8082];
const SERVERS: &str = "nginx/web.servers";
/// The uid and gid for the example's commands when the test itself runs as root.
const UNPRIVILEGED: &str = "65534";

/// The host that the example describes, and the web servers to which CI publishes.
struct Host {
    _agent: Child,
    nginx: Proxy,
    user: User,
    programs: FileServer,
    channel: WebServer,
    /// Provides the test's folder and IP address, and kills all processes on drop. The fixture's
    /// agent is not started.
    fixture: TestFleet,
}

struct User {
    home: PathBuf,
    ip: IpAddr,
}

impl User {
    /// Writes the page's block that begins with the comment `# ~/PATH`, with the test's addresses.
    fn copy_from_page(&self, path: &str, channel: &str) -> Result<()> {
        let start = PAGE
            .find(&format!("# ~/{path}\n"))
            .with_context(|| format!("the page has no {path}"))?;
        let text = PAGE[start..].split("```").next().unwrap_or_default();
        let text = text.replace("127.0.0.1", &self.ip.to_string()).replace(PAGE_CHANNEL, channel);
        // The example's nginx listens on all addresses. Restrict it to this test's address.
        let text = text.replace(
            &format!("listen {PROXY_PORT};"),
            &format!("listen {}:{PROXY_PORT};", self.ip),
        );
        let file = self.home.join(path);
        fs::create_dir_all(file.parent().context("missing folder")?)?;
        Ok(fs::write(file, text)?)
    }

    /// A shell command of the user, whose home is the working directory.
    fn shell(&self, line: &str) -> Command {
        let mut command = Command::new("setpriv");
        if rustix::process::geteuid().is_root() {
            command.args(["--reuid", UNPRIVILEGED, "--regid", UNPRIVILEGED, "--clear-groups"]);
        }
        command
            .args(["sh", "-c", &format!("exec {line}")])
            .current_dir(&self.home)
            .stdin(Stdio::null());
        let path =
            format!("{}/.local/bin:/usr/local/bin:/usr/bin:/bin:/usr/sbin", self.home.display());
        command.env_clear().env("HOME", &self.home).env("PATH", path);
        command.env("DEPLOYINATOR_AGENTS", self.home.join(".local/state/deployinator/agent.sock"));
        command
    }

    async fn run(&self, line: &str) -> Result<(i32, String)> {
        let mut command = tokio::process::Command::from(self.shell(&format!("{line} 2>&1")));
        let output = timeout(WAIT_TIMEOUT * 3, command.kill_on_drop(true).output()).await;
        let output = output.with_context(|| format!("waited until `{line}` exited"))??;
        Ok((
            output.status.code().context("missing exit code")?,
            String::from_utf8_lossy(&output.stdout).into_owned(),
        ))
    }
}

impl Host {
    async fn start() -> Result<Self> {
        let fixture = TestFleet::headless(1, "")?;
        let user =
            User { home: fixture.dir().join("home"), ip: fixture.fleet.agents[0].address.ip() };
        let home = &user.home;
        let channel = WebServer::start().await?;
        install_programs(&home.join(".local/bin"))?;
        install(&[&Programs::find()?.service], &home.join(".local/bin"))?;
        install(&[Path::new(NGINX_TARGET)], &home.join(".local/share/deployinator/nginx"))?;
        for path in [".config/deployinator/fleet.toml", "nginx/nginx.conf", SERVERS] {
            user.copy_from_page(path, &channel.url())?;
        }
        if rustix::process::geteuid().is_root() {
            let owner = format!("{UNPRIVILEGED}:{UNPRIVILEGED}");
            ensure!(
                Command::new("chown").args(["-R", &owner]).arg(fixture.dir()).status()?.success()
            );
        }

        let nginx = user.shell("nginx -p ~/nginx -c nginx.conf -g 'daemon off;'");
        let nginx =
            Proxy::spawn(Kind::Nginx, nginx, home, SocketAddr::new(user.ip, PROXY_PORT)).await?;
        // The fixture shows this log, and looks for panics in it.
        let log = File::create(&fixture.fleet.agents[0].log)?;
        let mut agent = tokio::process::Command::from(
            user.shell("deployinatord run --config ~/.config/deployinator"),
        );
        let agent = agent.stdout(log.try_clone()?).stderr(log).kill_on_drop(true).spawn()?;
        let host = Self {
            _agent: agent,
            nginx,
            user,
            programs: FileServer::start().await?,
            channel,
            fixture,
        };

        fs::write(host.user.home.join("policy.toml"), "soak = \"500ms\"\n")?;
        let is_set = async || {
            host.user
                .run("deployinator policy set policy.toml web")
                .await
                .ok()
                .filter(|it| it.0 == 0)
        };
        poll_until("the agent has accepted a policy", is_set).await?;
        Ok(host)
    }

    /// Publishes a release as CI does, and returns the exit code of `watch` on the host.
    /// The release cannot start while `~/NAME.broken` exists.
    async fn publish(&self, name: &str, failing_instance: Option<u16>) -> Result<i32> {
        let home = self.user.home.display();
        let ip = self.user.ip;
        let mut recipe = abrupt_exit_recipe(name, None);
        recipe.prelude += &format!(" DEMO_BIND={ip}\n[ ! -e {home}/{name}.broken ] || exit 1");
        if let Some(instance) = failing_instance {
            recipe.prelude += &format!("\n[ $DEPLOYINATOR_INSTANCE != {instance} ] || exit 1");
        }
        let release = self.fixture.release(&recipe)?;
        // Run the installed copy of the demo service, because the user may be unable to read
        // Cargo's target directory.
        let serve = Path::new(&release).join("bin/serve");
        let program = self.fixture.dir().join(format!("web-{name}"));
        let built = Programs::find()?.service.display().to_string();
        fs::write(
            &program,
            fs::read_to_string(serve)?.replace(&built, &format!("{home}/.local/bin/demo-service")),
        )?;

        let sum = tokio::process::Command::new("sha256sum").arg(&program).output().await?.stdout;
        let sha256 = String::from_utf8_lossy(sum.get(..64).context("missing SHA-256")?);
        let before = self.rollout_count().await.context("read the history")?;
        let url = format!("{}#sha256={sha256}", self.programs.put(&program)?);
        self.channel
            .set_body(&serde_json::json!({ "path": url, "git_rev": commit_of(name) }).to_string());
        poll_until("the rollout has begun", async || {
            self.rollout_count().await.filter(|count| before < *count)
        })
        .await?;
        let (code, output) = self.user.run("deployinator watch web").await?;
        eprintln!("--- {name} ---\n{output}");
        let (second_code, output) = self.user.run("deployinator watch web").await?;
        ensure!(
            second_code == code,
            "after the rollout, `watch` ended with {second_code} instead of {code}: {output}"
        );
        Ok(code)
    }

    async fn rollout_count(&self) -> Option<usize> {
        let (_, output) = self.user.run("deployinator history web --output json").await.ok()?;
        let history: serde_json::Value = serde_json::from_str(&output).ok()?;
        Some(history["rollouts"].as_array()?.len())
    }
}

/// A made-up git revision for each release.
fn commit_of(name: &str) -> String {
    name.bytes().map(|byte| format!("{byte:02x}")).collect()
}

/// The releases of the instances that nginx sends requests to, and that answer.
async fn serving_releases(servers: &Path, ip: IpAddr) -> Result<Vec<String>> {
    loop {
        let listed = fs::read_to_string(servers)?;
        let mut releases = Vec::new();
        for port in PORTS {
            if listed
                .lines()
                .any(|line| line.contains(&format!(":{port} ")) && !line.contains(" down"))
            {
                releases.extend(query_release_at(ip, port).await.ok());
            }
        }
        // The instances are asked in turn, so the result is only valid if the list did not change
        // meanwhile.
        if fs::read_to_string(servers)? == listed {
            return Ok(releases);
        }
    }
}

async fn fewest_serving(
    servers: PathBuf,
    ip: IpAddr,
    mut stop: oneshot::Receiver<()>,
) -> Result<usize> {
    let mut fewest = PORTS.len();
    while timeout(Duration::from_millis(20), &mut stop).await.is_err() {
        fewest = fewest.min(serving_releases(&servers, ip).await?.len());
    }
    Ok(fewest)
}

#[tokio::test(flavor = "multi_thread")]
async fn rootless_host_keeps_two_instances_serving() -> Result<()> {
    let host = Host::start().await?;
    let servers = host.user.home.join(SERVERS);
    let ip = host.user.ip;
    assert_eq!(host.publish("first", None).await?, 0);
    let first = serving_releases(&servers, ip).await?;
    let traffic = Traffic::start(host.nginx.address);
    let (stop, stopped) = oneshot::channel();
    let fewest = tokio::spawn(fewest_serving(servers.clone(), ip, stopped));

    assert_eq!(host.publish("good", None).await?, 0);
    let good = serving_releases(&servers, ip).await?;
    assert!(good == vec![good[0].clone(); 3] && good[0] != first[0], "{first:?}, then {good:?}");
    for (name, expected) in [("first", &first), ("good", &good)] {
        let command =
            format!("deployinator rollback web --to {} --wait --agent {ip}:7100", commit_of(name));
        let (code, output) = host.user.run(&command).await?;
        assert_eq!((code, &serving_releases(&servers, ip).await?), (0, expected), "{output}");
    }

    // Two instances already run this release when the third fails.
    assert_eq!(host.publish("bad", Some(2)).await?, 1);
    assert_eq!(serving_releases(&servers, ip).await?, good);

    fs::write(host.user.home.join("good.broken"), "")?;
    assert_eq!(host.publish("worse", Some(1)).await?, 2);
    traffic.wait_for_requests().await?;
    assert_eq!(serving_releases(&servers, ip).await?.len(), 2);

    drop(stop);
    assert_eq!(fewest.await??, 2);
    traffic.assert_no_failures(4).await
}
