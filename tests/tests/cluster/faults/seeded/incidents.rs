//! Plain incidents, one after another. During and after each, the CLI must agree with a visitor.

use std::{fs, net::TcpListener, path::Path};

use anyhow::{Context, Result, ensure};
use api::v1::{Availability, StatusResponse};
use demo::{fleet::SERVICE, releases::Recipe};
use localbalancer::{Faults, Server};
use rustix::process::{Pid, Signal};
use tests::{
    Rng, TestFleet, Visitors, WAIT_TIMEOUT, poll_until, run_cli, seeded, service_pid, service_pids,
    signal, web,
};

use crate::services::reboots::shutdown::shut_down;

const STEPS: usize = 3;
/// The service cannot start while the test's folder has this file.
const DATABASE_DOWN: &str = "database-down";

#[derive(Debug, Clone, Copy)]
enum Incident {
    CleanReboot,
    LateAddress,
    DeadHost,
    DeletedBalancer,
    DatabaseOutage,
    Stop,
    Drain,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn cli_agrees_with_visitors() -> Result<()> {
    seeded("cli_agrees_with_visitors", 35..=37, async |rng| {
        let mut shop = Shop::start(rng).await?;
        for _ in 0..STEPS {
            shop.step().await?;
        }
        Ok(())
    })
    .await
}

struct Shop {
    fixture: TestFleet,
    rng: Rng,
    /// The hosts that run the service. The others stand by.
    serving: Vec<usize>,
}

impl Shop {
    async fn start(mut rng: Rng) -> Result<Self> {
        let (hosts, is_exclusive) = rng.pick(&[(1, false), (2, false), (3, false), (3, true)]);
        eprintln!("{hosts} hosts; exclusive data: {is_exclusive}");
        let fixture = TestFleet::formed(hosts).await?;
        fixture.set_policy("").await?;
        fixture.judge(Visitors::RefusedOnPurpose).await?;

        let prelude =
            format!("[ ! -e '{}' ] || exit 3", fixture.dir().join(DATABASE_DOWN).display());
        let source = fixture.release(&Recipe { prelude, ..Recipe::good("release-1") })?;
        if is_exclusive {
            let manifest =
                "version = 1\n[service.web]\npersistent = ['storage']\ndata = 'exclusive'";
            fs::write(Path::new(&source).join("deployinator.toml"), manifest)?;
        }
        let mut shop = Self { fixture, rng, serving: Vec::new() };
        shop.run(&format!("push {source} --wait")).await?;
        let pids = shop.pids();
        shop.serving = (0..hosts).filter(|host| !pids[*host].is_empty()).collect();
        shop.wait_until_whole().await?;
        Ok(shop)
    }

    async fn step(&mut self) -> Result<()> {
        use Incident::{
            CleanReboot, DatabaseOutage, DeadHost, DeletedBalancer, Drain, LateAddress, Stop,
        };

        let incident = self.rng.pick(&[
            CleanReboot,
            LateAddress,
            LateAddress,
            DeadHost,
            DeadHost,
            DeletedBalancer,
            DatabaseOutage,
            Stop,
            Drain,
        ]);
        let host = self.rng.pick(&self.serving);
        // An operator may try this during an outage.
        let attempt = self.rng.pick(&[None, Some("start"), Some("restart")]);
        let plan = format!("{incident:?} with h{}, attempt {attempt:?}", host + 1);
        eprintln!("{plan}");

        let played = async {
            match incident {
                CleanReboot => self.reboot(host, false).await?,
                LateAddress => self.reboot(host, true).await?,
                DeadHost => self.lose_and_exclude(host, attempt).await?,
                DeletedBalancer => self.delete_balancer(attempt).await?,
                DatabaseOutage => self.take_database_down().await?,
                Stop => self.stop_and_start().await?,
                Drain => self.drain_and_admit(host).await?,
            }
            self.wait_until_whole().await
        };
        played.await.context(plan)
    }

    async fn reboot(&mut self, host: usize, is_address_late: bool) -> Result<()> {
        shut_down(&mut self.fixture, host).await?;
        self.fixture.judge(self.without(host, Visitors::Refused)).await?;

        if is_address_late {
            // Without its address, the agent can neither listen nor reach the balancer. It starts
            // the service, and exits.
            let _taken = TcpListener::bind(self.fixture.fleet.agents[host].address)?;
            self.balancer()?.set_faults(Faults { error_calls: u32::MAX, ..Faults::default() });
            for _ in 0..self.rng.number(1..=2) {
                self.fixture.fleet.start(host)?;
                let fleet = &mut self.fixture.fleet;
                poll_until("the agent exits", async || fleet.take_exit_status(host)).await?;
            }
            self.balancer()?.set_faults(Faults::default());
        }
        self.fixture.fleet.start(host)
    }

    async fn lose_and_exclude(&mut self, host: usize, attempt: Option<&str>) -> Result<()> {
        // Of two hosts, only the leader votes.
        let hosts = self.fixture.fleet.agents.len();
        let keeps_majority = hosts > 2 || self.fixture.leader().await? != host;
        let expected = self.without(host, Visitors::Refused);
        self.fixture.power_off(host)?;
        self.fixture.judge(expected).await?;
        if !keeps_majority {
            return self.fixture.fleet.start(host);
        }

        self.run(&format!("hosts exclude h{} --reason dead --yes", host + 1)).await?;
        self.fixture.judge(expected).await?;
        self.try_command(attempt, expected).await?;

        self.fixture.fleet.start(host)?;
        self.wait_until_whole().await?;
        self.run(&format!("hosts include h{}", host + 1)).await?;
        // A restart waits while its only host is excluded.
        let is_idle = |status: &StatusResponse| web(status).is_some_and(|web| web.active.is_none());
        self.fixture.fleet.wait_for("no rollout is left", WAIT_TIMEOUT, is_idle).await.map(drop)
    }

    async fn delete_balancer(&self, attempt: Option<&str>) -> Result<()> {
        let pids = self.pids();
        self.balancer()?.set_faults(Faults { missing_calls: u32::MAX, ..Faults::default() });
        self.balancer()?.remove_targets(SERVICE);
        self.fixture.judge(Visitors::Refused).await?;
        ensure!(self.pids() == pids, "the balancer's refusal has restarted the service");
        self.try_command(attempt, Visitors::Refused).await?;

        // The new group is empty, and only a start registers a host. An earlier attempt must end
        // first, but it may have failed.
        self.balancer()?.set_faults(Faults::default());
        self.cli("watch web").await?;
        self.run("restart web --wait").await
    }

    /// The service crashes in a loop, and then recovers by itself.
    async fn take_database_down(&self) -> Result<()> {
        let marker = self.fixture.dir().join(DATABASE_DOWN);
        fs::write(&marker, "")?;
        for host in &self.serving {
            let pid = service_pid(&self.fixture.fleet.agents[*host])?;
            signal(Pid::from_raw(pid.try_into()?).context("invalid pid")?, Signal::KILL)?;
        }
        self.fixture.judge(Visitors::Refused).await?;
        self.try_command(Some("start"), Visitors::Refused).await?;
        Ok(fs::remove_file(marker)?)
    }

    async fn stop_and_start(&self) -> Result<()> {
        self.run("stop web --reason test --yes --wait").await?;
        self.fixture.judge(Visitors::RefusedOnPurpose).await?;
        self.run("start web --wait").await
    }

    async fn drain_and_admit(&self, host: usize) -> Result<()> {
        self.run(&format!("hosts drain h{} --reason test --yes --wait", host + 1)).await?;
        self.fixture.judge(self.without(host, Visitors::RefusedOnPurpose)).await?;
        self.run(&format!("hosts admit h{} --wait", host + 1)).await
    }

    /// The result of a visit without this host: `outage` if no other host runs the service.
    fn without(&self, host: usize, outage: Visitors) -> Visitors {
        if self.serving == [host] { outage } else { Visitors::Served }
    }

    /// Runs a command that may fail, and judges its exit code.
    async fn try_command(&self, verb: Option<&str>, expected: Visitors) -> Result<()> {
        let Some(verb) = verb else { return Ok(()) };
        self.cli(&format!("{verb} web --wait --timeout 5s")).await?;
        self.fixture.judge(expected).await
    }

    /// Waits until each host that should serve does so, without any further command.
    async fn wait_until_whole(&self) -> Result<()> {
        self.fixture.judge(Visitors::Served).await?;
        let agents = &self.fixture.fleet.agents;
        let is_whole = async || {
            let status = self.fixture.fleet.status().await.ok()?;
            let web = web(&status)?;
            let targets = self.balancer().ok()?.counters(SERVICE).in_service;
            let is_back = |number: &usize| {
                web.host(&agents[*number].host).is_some_and(|host| {
                    host.availability() == Availability::In
                        && host.change.is_none()
                        && host.silent_ms.is_none()
                        && host.pid == service_pid(&agents[*number]).ok()
                })
            };
            (targets as usize == self.serving.len() && self.serving.iter().all(is_back))
                .then_some(())
        };
        if let Err(error) = poll_until("every host serves again", is_whole).await {
            return Err(error.context(self.cli("status --details").await?.1));
        }
        self.fixture.judge(Visitors::Served).await
    }

    fn balancer(&self) -> Result<&Server> {
        self.fixture.balancer.as_ref().context("missing balancer")
    }

    fn pids(&self) -> Vec<Vec<u32>> {
        self.fixture.fleet.agents.iter().map(service_pids).collect()
    }

    async fn run(&self, command: &str) -> Result<()> {
        let (code, output) = self.cli(command).await?;
        ensure!(code == 0, "`{command}` exited with {code}: {output}");
        Ok(())
    }

    async fn cli(&self, command: &str) -> Result<(i32, String)> {
        let agents = Vec::from_iter(0..self.fixture.fleet.agents.len());
        let (code, output) = run_cli(&self.fixture, &agents, command).await?;
        eprintln!("$ {command}: {code}\n{output}");
        Ok((code, output))
    }
}
