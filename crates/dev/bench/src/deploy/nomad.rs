//! Three Nomad agents, each a server and a client, tuned for speed.

use std::{
    collections::{BTreeMap, VecDeque},
    env,
    fs::{self, File},
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    process::{Child, Command},
    task::JoinSet,
};

use super::{
    HOSTS, haproxy,
    rounds::{Case, Tool},
};
use crate::spread::process::{output, wait_until};

/// The first agent's HTTP address.
const API: &str = "127.0.21.1:4646";
const BALANCER_SLOTS: usize = 12;

pub(super) struct Nomad {
    name: String,
    /// The number of versions of the job so far.
    versions: u64,
    _follower: JoinSet<()>,
    _agents: Vec<Child>,
    _haproxy: Child,
}

impl Nomad {
    /// Starts a cluster that runs the release `base`.
    pub(super) async fn start(base: &str) -> Result<Self> {
        let version = output(Command::new("nomad").arg("version")).await?;
        let servers = format!("server-template s 1-{BALANCER_SLOTS} 127.0.0.1:1 disabled");
        let haproxy = haproxy::start(&servers).await?;
        let agents = start_cluster().await?;
        let mut follower = JoinSet::new();
        follower.spawn(async {
            if let Err(error) = follow_service().await {
                eprintln!("  copy Nomad's services to HAProxy: {error:#}");
            }
        });

        let mut nomad = Self {
            name: version.lines().next().context("missing version")?.into(),
            versions: 0,
            _follower: follower,
            _agents: agents,
            _haproxy: haproxy,
        };
        nomad.submit(base, 1, "0s").await?;
        nomad.wait_until_idle().await?;
        Ok(nomad)
    }

    async fn submit(&mut self, release: &str, canaries: usize, soak: &str) -> Result<()> {
        let job = include_str!("job.hcl")
            .replace("@RELEASE@", release)
            .replace("@CANARIES@", &canaries.to_string())
            .replace("@SOAK@", soak);
        fs::write("job.hcl", job)?;
        let address = format!("-address=http://{API}");
        output(Command::new("nomad").args(["job", "run", &address, "-detach", "job.hcl"])).await?;
        self.versions += 1;
        Ok(())
    }
}

impl Tool for Nomad {
    fn name(&self) -> &str {
        &self.name
    }

    async fn deploy(&mut self, case: Case, release: &str) -> Result<()> {
        // `nomad job revert` would repeat the canary and both soaks.
        let (canaries, soak) = if case == Case::Rollback { (HOSTS, "0s") } else { (1, "5s") };
        self.submit(release, canaries, soak).await?;
        if matches!(case, Case::Update | Case::Rollback) {
            return self.wait_until_idle().await;
        }

        // `auto_revert` adds a version. The old copies never stopped, so its deployment is not timed.
        self.versions += 1;
        wait_for("job/web?stale", |job| job["Version"] == self.versions - 1).await
    }

    async fn wait_until_idle(&self) -> Result<()> {
        wait_for("job/web/deployment?stale", |deployment| {
            deployment["JobVersion"] == self.versions - 1 && deployment["Status"] == "successful"
        })
        .await
    }
}

/// A client that starts before the servers have their keys waits for up to 30 s. So the agents
/// start as servers, and become clients with a restart.
async fn start_cluster() -> Result<Vec<Child>> {
    let servers: Result<Vec<_>> = (1..=HOSTS).map(|host| start_agent(host, false)).collect();
    let servers = servers?;
    let mut agents = Vec::new();
    for (host, mut server) in (1..).zip(servers) {
        wait_for("operator/keyring/keys", |keys| keys[0].is_object()).await?;
        server.kill().await?;
        agents.push(start_agent(host, true)?);
        wait_for("nodes", |nodes| (0..host).all(|index| nodes[index]["Status"] == "ready")).await?;
    }
    Ok(agents)
}

fn start_agent(host: usize, is_client: bool) -> Result<Child> {
    let others = (1..=HOSTS).filter(|other| *other != host);
    let peers: Vec<_> = others.map(|other| format!("127.0.21.{other}")).collect();
    let config = include_str!("agent.hcl")
        .replace("@PEERS@", &serde_json::to_string(&peers)?)
        .replace("@DIR@", &env::current_dir()?.to_string_lossy())
        .replace("@HOST@", &host.to_string())
        .replace("@IS_CLIENT@", &is_client.to_string());
    let file = format!("n{host}.hcl");
    fs::write(&file, config)?;
    Command::new("nomad")
        .args(["agent", "-config", &file])
        .stdout(File::create(format!("n{host}.log"))?)
        .kill_on_drop(true)
        .spawn()
        .context("start nomad")
}

/// Copies the service's addresses into HAProxy, which is faster than a template and a reload.
async fn follow_service() -> Result<()> {
    let mut free: VecDeque<_> = (1..=BALANCER_SLOTS).collect();
    let mut slots = BTreeMap::new();
    let mut index = 0;
    loop {
        let (services, next_index) = get(&format!("service/web?stale&index={index}")).await?;
        index = next_index;

        let mut gone = std::mem::take(&mut slots);
        for service in services.as_array().into_iter().flatten() {
            let ip = service["Address"].as_str().context("missing address")?;
            let port = &service["Port"];
            let address = format!("addr {ip} port {port}");
            if let Some(slot) = gone.remove(&address) {
                slots.insert(address, slot);
                continue;
            }

            // The new server gets requests only after its first passed check.
            let slot = free.pop_front().context("no free server in HAProxy")?;
            let check = format!("check-port {port}");
            let steps = [address.as_str(), &check, "state drain", "health down", "state ready"];
            haproxy::send(&steps.map(|step| format!("set server web/s{slot} {step}")).join(";"))
                .await?;
            slots.insert(address, slot);
        }

        for slot in gone.into_values() {
            haproxy::send(&format!("set server web/s{slot} state maint")).await?;
            free.push_back(slot);
        }
    }
}

async fn wait_for(path: &str, condition: impl Fn(&Value) -> bool) -> Result<()> {
    wait_until(&format!("Nomad's {path} is as expected"), async || {
        Ok(get(path).await.is_ok_and(|(body, _)| condition(&body)))
    })
    .await
}

/// Returns the body, and the index for the next blocking query. HTTP/1.0 avoids chunked responses.
async fn get(path: &str) -> Result<(Value, u64)> {
    let mut stream = TcpStream::connect(API).await?;
    stream.write_all(format!("GET /v1/{path} HTTP/1.0\r\n\r\n").as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;

    let (head, body) = response.split_once("\r\n\r\n").context("incomplete response")?;
    ensure!(head.starts_with("HTTP/1.0 200"), "GET {path}: {response}");
    let index = head.lines().find_map(|line| line.strip_prefix("X-Nomad-Index: "));
    Ok((serde_json::from_str(body)?, index.unwrap_or("0").parse()?))
}
