//! `deployinator-demo`: runs real agents on loopback behind a load balancer, generates load, and
//! deploys to them.
//!
//! Without options, it tells the story in `story.rs`. With any option, it runs a single rollout,
//! and narrates it from the public API's events.

mod screen;
mod story;

use std::{
    io::{IsTerminal as _, Write as _},
    net::SocketAddr,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{ExitCode, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use api::v1::StatusResponse;
use clap::{Parser, ValueEnum};
use localbalancer::{Options, Server};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};

use crate::{
    cloud::{self, Cloud},
    fleet::{BESIDE_PORT, Fleet, FleetOptions, Programs, SERVICE},
    load::{Load, LoadOptions, Totals},
    narration::Narrator,
    page::Page,
    releases::{self, Defect, Recipe},
    run,
    scratch::ScratchDir,
    service, trust,
};

/// Exit code for a failure of the demo itself, regardless of the rollout's outcome.
const EXIT_DEMO_FAILED: u8 = 70;
const POLICY_FILE: &str = "policy.toml";

/// Try Deployinator on this machine, with real agents, a load balancer and traffic.
///
/// Without options, the demo takes about a minute. It shows a push, a bad release that is undone,
/// and a rollout that outlives its leader. It exits with 0 if all went as intended.
///
/// With any option, it runs a single rollout, and exits with the code of that push.
///
/// Both exit with 70 if a request fails, or if the demo itself does.
#[derive(Debug, Parser)]
#[command(name = "cargo demo")]
struct Arguments {
    /// Number of hosts in the fleet.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=60))]
    hosts: u8,
    /// Number of hosts that may be out of service at once.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=60))]
    max_unavailable: u8,
    /// Start the new release beside the old one, so that no host leaves service. Always on with a
    /// single host.
    #[arg(long)]
    beside: bool,
    /// Make release 2 fail in the given way.
    #[arg(long)]
    bad: Option<Defect>,
    /// Kill an agent with SIGKILL in the middle of the rollout, and start it again.
    #[arg(long)]
    kill: Option<Victim>,
    /// Keep the fleet running after the rollout, until Ctrl-C.
    #[arg(long)]
    keep: bool,
    /// Show the rollout on the web page too. Implies --keep.
    #[arg(long)]
    ui: bool,
    /// Run against a local fake of AWS: hosts discover each other by EC2 tags and are deployed
    /// behind an ALB.
    #[arg(long)]
    aws: bool,
}

impl Arguments {
    fn uses_beside(&self) -> bool {
        self.beside || self.hosts == 1
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Victim {
    /// The cluster's leader.
    Leader,
    /// The agent of the host that has the slot.
    Holder,
}

/// Runs the demo, or the service if invoked as `demo-service`, which is not installed as a separate
/// executable.
#[must_use]
pub fn main() -> ExitCode {
    if std::env::args_os()
        .next()
        .is_some_and(|name| Path::new(&name).ends_with(service::program::NAME))
    {
        return service::program::main();
    }
    let arguments = Arguments::parse();
    // The directory outlives the cleanup, because the fleet's processes write to it until then.
    let dir = match tempfile::Builder::new().prefix("deployinator-demo-").tempdir() {
        Ok(dir) => ScratchDir::from(dir),
        Err(error) => {
            eprintln!("demo: create a directory for the demo: {error}");
            return ExitCode::from(EXIT_DEMO_FAILED);
        }
    };
    if std::env::args_os().len() == 1 {
        run::with_cleanup("demo", EXIT_DEMO_FAILED, story::tell(&arguments, dir.path()))
    } else {
        run::with_cleanup("demo", EXIT_DEMO_FAILED, run_single_rollout(&arguments, dir.path()))
    }
}

/// The demo's fleet, load balancer and files.
struct Demo {
    dir: PathBuf,
    programs: Programs,
    balancer: LoadBalancer,
    fleet: Arc<Mutex<Fleet>>,
}

/// The load balancer in front of the fleet.
enum LoadBalancer {
    Local(Server),
    Cloud(Cloud),
}

impl LoadBalancer {
    fn address(&self) -> SocketAddr {
        match self {
            Self::Local(balancer) => balancer.data_address(),
            Self::Cloud(cloud) => cloud.listener_address,
        }
    }

    async fn reset_counters(&self) -> Result<()> {
        match self {
            Self::Local(balancer) => balancer.reset_counters(SERVICE),
            Self::Cloud(cloud) => cloud.reset_counters().await?,
        }
        Ok(())
    }

    /// The minimum number of hosts in service since the last reset.
    async fn in_service_min(&self) -> Result<u64> {
        Ok(match self {
            Self::Local(balancer) => balancer.counters(SERVICE).in_service_min.into(),
            Self::Cloud(cloud) => cloud.healthy_min().await?.into(),
        })
    }
}

async fn run_single_rollout(arguments: &Arguments, dir: &Path) -> Result<u8> {
    let policy = format!(
        "max_unavailable = {}\nsoak = \"1s\"\n\n[deadlines]\nhealthy = \"5s\"\n",
        arguments.max_unavailable
    );
    let demo = set_up(arguments, dir, &policy, announce).await?;
    let first = demo.release(&Recipe::good("release-1"))?;
    let began = Instant::now();
    run_quietly(demo.push(&first).await).await.context("release 1")?;
    announce(&format!(
        "release 1 is in service on {} hosts ({})",
        arguments.hosts,
        seconds(began.elapsed())
    ));
    if arguments.uses_beside() {
        let mut restart = demo.cli().await;
        restart.args(["restart", "--service", SERVICE, "--wait", "--by", "demo"]);
        run_quietly(restart).await.context("restart")?;
        announce(&format!(
            "with beside = {BESIDE_PORT}, a restart confirmed that two instances of the service can run on one host"
        ));
    }

    let _page = if arguments.ui { Some(demo.serve_page().await?) } else { None };
    demo.balancer.reset_counters().await?;
    let load = Load::start(LoadOptions::new(demo.balancer.address()));
    let second = demo.release(&Recipe { bad: arguments.bad, ..Recipe::good("release-2") })?;
    announce(&format!("sending load to http://{}; pushing release 2", demo.balancer.address()));
    let killer = arguments.kill.map(|victim| {
        let has_killed = Arc::new(AtomicBool::new(false));
        (tokio::spawn(kill(demo.fleet.clone(), victim, has_killed.clone())), has_killed)
    });
    let began = Instant::now();
    let code = demo.push_live(&second).await?;
    let took = began.elapsed();
    if let Some((killer, has_killed)) = killer {
        if has_killed.load(Ordering::Acquire) {
            killer.await.context("kill an agent")??;
        } else {
            killer.abort();
            announce("no agent was killed: the rollout ended before any host was changed");
        }
    }
    // Keep the load running briefly, to catch failures after the last host's change.
    sleep(Duration::from_millis(500)).await;
    let totals = load.stop().await;
    demo.print_summary(&totals, took, code).await?;
    if arguments.keep || arguments.ui {
        demo.keep_running().await;
    }
    let failed = totals.failed;
    drop(demo);
    if failed == 0 { Ok(code) } else { bail!("{failed} requests failed") }
}

/// Starts the load balancer and the agents, and reports each step to `announce`.
async fn set_up(
    arguments: &Arguments,
    dir: &Path,
    policy: &str,
    announce: fn(&str),
) -> Result<Demo> {
    let service = dir.join(service::program::NAME);
    let executable = std::env::current_exe().context("find this program")?;
    symlink(&executable, &service).with_context(|| format!("create {}", service.display()))?;
    let programs = Programs::with_service(service)?;
    let mut options = FleetOptions { hosts: arguments.hosts.into(), ..FleetOptions::default() };
    if arguments.uses_beside() {
        options.service = format!("beside = {BESIDE_PORT}\n");
    }
    let load_balancer = if arguments.aws {
        let mut group = cloud::fast_group_options();
        // The drain must outlast the load's longest request.
        group.deregistration_delay = Duration::from_secs(3);
        let cloud = Cloud::start(&group).await?;
        options.account = Some(cloud.account());
        LoadBalancer::Cloud(cloud)
    } else {
        let mut settings = Options::default();
        // On a busy machine, one slow answer must not take a healthy host out of service.
        settings.groups.health_timeout = Duration::from_secs(10);
        let balancer = Server::start(settings).await.context("start the balancer")?;
        options.balancer = Some(balancer.admin_url());
        LoadBalancer::Local(balancer)
    };
    std::fs::write(dir.join(POLICY_FILE), policy).context("write the policy")?;
    let mut fleet = Fleet::new(dir, &options, programs.clone())?;
    let hosts = arguments.hosts;
    let addresses = abbreviate(&fleet.addresses());
    if let LoadBalancer::Cloud(cloud) = &load_balancer {
        for agent in &fleet.agents {
            cloud.launch(agent).await?;
        }
        let (tag, value) = cloud::TAG;
        announce(&format!(
            "launched {hosts} instances with tag {tag}={value}; starting an agent on each: {addresses}"
        ));
    } else {
        announce(&format!("starting {hosts} agents, each on its own address: {addresses}"));
    }
    let began = Instant::now();
    fleet.start_all()?;
    fleet.wait_until_formed().await?;
    let status = fleet.status().await?;
    let leader = status.leader.unwrap_or_default();
    announce(&format!(
        "the agents formed cluster {} ({}); the leader is {leader}",
        status.cluster,
        seconds(began.elapsed())
    ));
    Ok(Demo {
        dir: dir.to_owned(),
        programs,
        balancer: load_balancer,
        fleet: Arc::new(Mutex::new(fleet)),
    })
}

async fn run_quietly(mut command: tokio::process::Command) -> Result<()> {
    let output = command.stdin(Stdio::null()).output().await.context("run deployinator")?;
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "it failed with {}:\n{out}{err}", output.status);
    Ok(())
}

fn announce(text: &str) {
    let mark = if std::io::stdout().is_terminal() { "\x1b[1;36m▶\x1b[0m" } else { "▶" };
    println!("{mark} {text}");
    // Flush before child processes write to the same output.
    let _ = std::io::stdout().flush();
}

fn seconds(duration: Duration) -> String {
    format!("{:.2} s", duration.as_secs_f64())
}

fn abbreviate(addresses: &[String]) -> String {
    match addresses {
        [first, .., last] if addresses.len() > 4 => format!("{first} … {last}"),
        few => few.join(", "),
    }
}

impl Demo {
    fn migration_log(&self, release: &str) -> PathBuf {
        self.dir.join(format!("{release}.migrations"))
    }

    fn policy_file(&self) -> PathBuf {
        self.dir.join(POLICY_FILE)
    }

    fn releases_dir(&self) -> PathBuf {
        self.dir.join("pushed")
    }

    fn release(&self, recipe: &Recipe) -> Result<PathBuf> {
        let dir = self.releases_dir();
        releases::write(&dir, recipe, &self.programs.service, &self.migration_log(&recipe.name))
            .context("write a release")
    }

    async fn cli(&self) -> tokio::process::Command {
        let mut command = tokio::process::Command::from(self.fleet.lock().await.cli());
        command.kill_on_drop(true);
        command
    }

    /// Starts `deployinator ui` and prints its URL. Opens no browser, because the demo kills all
    /// its descendants on exit.
    async fn serve_page(&self) -> Result<Page> {
        let page = Page::start(self.cli().await, &["--no-open"]).await?;
        announce(&format!("open the web page: {}services/{SERVICE}", page.url));
        if std::io::stdin().is_terminal() {
            announce("press Enter to start the rollout");
            let enter =
                tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new()));
            enter.await?.context("wait for Enter")?;
        }
        Ok(page)
    }

    async fn push(&self, release: &Path) -> tokio::process::Command {
        let mut command = self.cli().await;
        command.arg("push").arg(release).args([
            "--service",
            SERVICE,
            "--wait",
            "--by",
            "demo",
            "--policy",
        ]);
        command.arg(self.policy_file());
        command
    }

    /// Pushes a release and narrates its rollout. Returns the CLI's exit code.
    async fn push_live(&self, release: &Path) -> Result<u8> {
        let mut cursor = self.fleet.lock().await.events(None).await?.pop().and_then(|it| it.cursor);
        let push = tokio::spawn(self.push(release).await.stdin(Stdio::null()).output());

        let mut narrator = Narrator::default();
        let mut has_ended = false;
        while !has_ended {
            sleep(Duration::from_millis(200)).await;
            has_ended = push.is_finished();
            // While the agents elect a leader, the events wait for the next round.
            for event in self.fleet.lock().await.events(cursor).await.unwrap_or_default() {
                cursor = event.cursor;
                if let Some(line) = narrator.tell(&event) {
                    println!("  {line}");
                }
            }
        }

        let output = push.await?.context("run deployinator push")?;
        let status = output.status;
        if !status.success() {
            // The CLI's last paragraph has the result and its cause.
            let text = String::from_utf8_lossy(&output.stdout);
            print!("\n{}", text.split_once("\n\n").map_or(&*text, |(_, result)| result));
            // The demo shortens the drain on purpose, so the warning about that is no news.
            let errors = String::from_utf8_lossy(&output.stderr);
            for line in errors.lines().filter(|line| !line.contains(" drains for only ")) {
                eprintln!("{line}");
            }
        }
        let code =
            status.code().with_context(|| format!("deployinator push was killed by {status}"))?;
        u8::try_from(code).context("missing exit code of deployinator push")
    }

    async fn print_summary(&self, totals: &Totals, took: Duration, code: u8) -> Result<()> {
        announce("summary");
        println!("  rollout time: {}", seconds(took));
        let Totals { requests, long_requests, uploads, .. } = totals;
        println!(
            "  requests: {requests} sent, {long_requests} of them long, {uploads} of them uploads"
        );
        println!("  failed: {}", totals.failed);
        for (reason, times) in &totals.reasons {
            println!("    {times} × {reason}");
        }
        let runs = releases::migration_runs(&self.migration_log("release-2"));
        println!("  migration of release 2: ran {runs} × (counted by the migration)");
        let least = self.balancer.in_service_min().await?;
        println!("  hosts in service: never fewer than {least} while the load ran");
        println!("  exit code: {code}");
        Ok(())
    }

    async fn keep_running(&self) {
        let agents = self.fleet.lock().await.addresses().join(",");
        let cli = self.programs.cli.display();
        println!();
        announce("the fleet keeps running until Ctrl-C. Commands to try:");
        println!("  export DEPLOYINATOR_AGENTS={agents}");
        println!("  export DEPLOYINATOR_TLS={}", self.dir.join(trust::PERSON).display());
        println!("  {cli} status");
        println!("  {cli} history --service {SERVICE}");
        println!("  {cli} events --service {SERVICE}");
        println!("  {cli} logs --follow --service {SERVICE}");
        println!(
            "  {cli} push {} --service {SERVICE} --wait",
            self.releases_dir().join("release-1").display()
        );
        println!("  {cli} rollback --service {SERVICE} --wait");
        println!("  curl http://{}/", self.balancer.address());
        std::future::pending::<()>().await;
    }
}

/// Kills an agent once a host is in the middle of its change, and starts it again a second later.
async fn kill(fleet: Arc<Mutex<Fleet>>, victim: Victim, has_killed: Arc<AtomicBool>) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(60);
    let number = loop {
        ensure!(Instant::now() < deadline, "no host began its change within 60 s");
        let fleet = fleet.lock().await;
        if let Ok(status) = fleet.status().await
            && let Some(host) = host_to_kill(&status, victim)
        {
            break fleet.index_of(&host).with_context(|| format!("host {host}"))?;
        }
        drop(fleet);
        sleep(Duration::from_millis(20)).await;
    };
    let mut guard = fleet.lock().await;
    has_killed.store(true, Ordering::Release);
    guard.kill(number)?;
    let role = match victim {
        Victim::Leader => "the leader",
        Victim::Holder => "which is being updated",
    };
    let host = &guard.agents[number].host;
    announce(&format!("killed the agent of {host}, {role}; it restarts in a second"));
    drop(guard);
    sleep(Duration::from_secs(1)).await;
    fleet.lock().await.start(number)
}

fn host_to_kill(status: &StatusResponse, victim: Victim) -> Option<String> {
    use api::v1::HostPhase::{Draining, Joining, Probing, Reverting, Soaking, Starting, Stopping};
    let hosts = status.services.iter().flat_map(|service| &service.hosts);
    let busy = [Draining, Stopping, Starting, Probing, Joining, Soaking, Reverting].map(i32::from);
    let mut changing = hosts
        .filter(|host| host.change.as_ref().is_some_and(|change| busy.contains(&change.phase)));
    let holder = changing.next()?.host.clone();
    match victim {
        Victim::Holder => Some(holder),
        Victim::Leader => status.leader.clone(),
    }
}
