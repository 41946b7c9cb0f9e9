//! Two operators type commands at once, under faults that leave a majority. Every exit code is
//! judged from the application's own records, its traffic, and by reading the change back.

mod application;
mod plan;
mod verdicts;

use std::{cell::RefCell, collections::BTreeMap, fs, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use api::v1;
use rustix::process::Signal;
use tests::{
    Network, Rng, TestFleet, Visitors, WAIT_TIMEOUT, poll_until, run_cli_with, run_ok, seeded,
    wait_for_output,
};
use tokio::time::sleep;

use self::{
    application::{Application, HOSTS, Records},
    plan::{Colleague, Deployment, Fault, FaultKind, Round},
    verdicts::{Change, Evidence},
};

const ROUNDS: usize = 5;
const BOTH_SERVICES: &str = "--service web --service worker";
const WAIT: &str = "--wait --timeout 80s";
/// Long enough for an idle agent to notice that it has stalled.
const LONG_STALL: Duration = Duration::from_secs(6);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn exit_codes_are_true() -> Result<()> {
    seeded("exit_codes_are_true", 6..=7, async |mut rng| {
        let rounds: Vec<Round> = (0..ROUNDS).map(|_| Round::draw(&mut rng)).collect();
        play(rng, &rounds).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn results_are_true_after_drains_aborts_and_stalls() -> Result<()> {
    let round =
        |deployment, colleague| Round { deployment, colleague, follows_stall: false, fault: None };
    let after = Duration::from_millis(500);
    let election =
        Fault { kind: FaultKind::Crash, host: None, after: Duration::ZERO, length: LONG_STALL };
    let rounds = [
        round(
            Deployment::Push,
            Colleague::Patches { hosts: vec![1, 2], after, under_freeze: true },
        ),
        round(Deployment::Push, Colleague::RollsBack { service: "worker", after_starts: 1 }),
        round(Deployment::Push, Colleague::RollsBack { service: "web", after_starts: 0 }),
        Round { follows_stall: true, ..round(Deployment::BrokenPush, Colleague::SetsPolicy) },
        Round { fault: Some(election), ..round(Deployment::Secret, Colleague::SetsPolicy) },
    ];
    play(Rng::new(1), &rounds).await
}

async fn play(rng: Rng, rounds: &[Round]) -> Result<()> {
    let mut team = Team::start(rng).await?;
    let load = team.fixture.get_mut().load()?;
    for (number, round) in rounds.iter().enumerate() {
        eprintln!("round {number}: {round:?}");
        team.play(number, round).await.with_context(|| format!("in {round:?}"))?;
    }

    let totals = load.stop().await;
    ensure!(totals.requests > 0 && totals.failed == 0, "requests failed: {totals:#?}");
    Ok(())
}

/// A command that has exited.
struct Finished {
    command: String,
    code: i32,
    output: String,
    /// The application's records at the exit.
    records: Records,
}

/// The results of a [`Colleague`]'s commands.
#[derive(Default)]
struct Interference {
    /// The patched hosts, each with the number of starts before it was back.
    admitted: BTreeMap<usize, usize>,
    change: Option<(Change, Finished)>,
}

struct Team {
    fixture: RefCell<TestFleet>,
    rng: RefCell<Rng>,
    network: Network,
    application: Application,
    /// The releases that both services have completed, oldest first.
    completed: Vec<String>,
    /// Only a fault during a command can excuse a lost response.
    has_fault: bool,
}

impl Team {
    async fn start(rng: Rng) -> Result<Self> {
        let worker = "[service.worker]\ncommand = ['bin/work']\n";
        let (fixture, network) = TestFleet::formed_behind_proxies(HOSTS, worker).await?;
        for service in application::SERVICES {
            run_ok(&fixture, &[0], &format!("policy set soak=200ms {service}")).await?;
        }
        for host in 1..=HOSTS {
            let list = "secrets list --service web --output json";
            wait_for_output(&fixture, list, &format!("\"host\":\"h{host}\"")).await?;
            run_ok(&fixture, &[0], &format!("secrets grant h{host} --service web")).await?;
        }

        let team = Self {
            application: Application::new(fixture.dir()),
            fixture: fixture.into(),
            rng: rng.into(),
            network,
            completed: vec!["first".into(), "second".into()],
            has_fault: false,
        };
        for release in &team.completed {
            let pushed = team.request(&Change::Push(release.clone())).await?;
            ensure!(pushed.code == 0, "{}", pushed.output);
        }
        Ok(team)
    }

    async fn play(&mut self, number: usize, round: &Round) -> Result<()> {
        let change = match round.deployment {
            Deployment::Push => Change::Push(format!("good{number}")),
            Deployment::BrokenPush => Change::BrokenPush(format!("broken{number}")),
            Deployment::Rollback => {
                Change::RollBackTo(self.completed[self.completed.len() - 2].clone())
            }
            Deployment::Secret => Change::Secret(format!("value{number}")),
            Deployment::Restart => Change::Restart,
        };
        self.has_fault = round.fault.is_some() || round.follows_stall;
        if round.follows_stall {
            // The first host is the canary.
            self.stall(0, LONG_STALL).await?;
        }
        if round.colleague.freezes() {
            self.insist("freeze --reason test").await?;
        }

        let leader = self.fixture.get_mut().leader().await?;
        let victim = round.fault.map(|fault| fault.host.unwrap_or(leader));
        let before = self.application.records()?;
        let (finished, interference, ()) = tokio::try_join!(
            self.request(&change),
            self.interfere(number, &round.colleague, &change, &before),
            self.inject(round.fault.zip(victim)),
        )?;
        let after = self.wait_until_settled().await?;

        let Interference { admitted, change: other } = interference;
        let own = (change, finished);
        let evidence = Evidence { before, after, admitted, victim };
        evidence.judge(&own, other.as_ref())?;
        if let Some(other) = &other {
            evidence.judge(other, Some(&own))?;
        }

        if let Some(release) = evidence.after.common_release()
            && self.completed.last().is_none_or(|last| last != release)
        {
            self.completed.push(release.to_owned());
        }
        Ok(())
    }

    /// Runs a command with all agents, beginning at a random one.
    async fn run(&self, command: &str) -> Result<Finished> {
        let mut agents = Vec::from_iter(0..HOSTS);
        agents.rotate_left(self.rng.borrow_mut().index(HOSTS));
        let running = run_cli_with(&self.fixture.borrow(), &[], &agents, command);
        let (code, output) = running.await?;
        let records = self.application.records()?;
        eprintln!("$ {command}: {code}");

        ensure!(!output.contains("recover --lost"), "`{command}` suggests a recovery: {output}");
        let is_lost = self.has_fault && output.contains("the result is unknown");
        ensure!(code != 69 || is_lost, "`{command}` gave up despite a majority: {output}");
        Ok(Finished { command: command.to_owned(), code, output, records })
    }

    /// Runs a command that must succeed, and repeats it after a lost response.
    async fn insist(&self, command: &str) -> Result<Finished> {
        for _ in 0..5 {
            let finished = self.run(command).await?;
            match finished.code {
                0 => return Ok(finished),
                69 => (),
                code => bail!("`{command}` exited with {code}: {}", finished.output),
            }
        }
        bail!("`{command}` keeps losing its response")
    }

    async fn request(&self, change: &Change) -> Result<Finished> {
        let command = match change {
            Change::Push(release) | Change::BrokenPush(release) => {
                let is_broken = matches!(change, Change::BrokenPush(_));
                let path = self.application.write(&self.fixture.borrow(), release, is_broken)?;
                format!("push {path} {BOTH_SERVICES} --reason {release}")
            }
            Change::RollBackTo(release) => {
                format!("rollback --to {} {BOTH_SERVICES}", self.application.path(release))
            }
            Change::RollBackFrom { release, service } => {
                format!("rollback {service} --from {}", self.application.path(release))
            }
            Change::Secret(value) => {
                let file = self.fixture.borrow().dir().join("secrets.env");
                fs::write(&file, format!("KEY={value}"))?;
                format!("secrets import {} --service web", file.display())
            }
            Change::Restart => "restart web".to_owned(),
        };
        let command = format!("{command} {WAIT}");
        loop {
            let finished = self.run(&command).await?;
            // A colleague may be waiting for this push, and it is safe to repeat.
            let is_uncertain_push = finished.code == 69 && matches!(change, Change::Push(_));
            if !is_uncertain_push || self.was_pushed(change).await? {
                return Ok(finished);
            }
        }
    }

    async fn was_pushed(&self, change: &Change) -> Result<bool> {
        let reason = change.release().context("missing release")?;
        Ok(self.insist("history web --output json").await?.output.contains(reason))
    }

    async fn interfere(
        &self,
        number: usize,
        colleague: &Colleague,
        change: &Change,
        before: &Records,
    ) -> Result<Interference> {
        let mut result = Interference::default();
        match colleague {
            Colleague::Patches { hosts, after, .. } => {
                sleep(*after).await;
                for host in hosts {
                    result.admitted.insert(*host, self.patch(*host).await?);
                }
            }
            Colleague::Pushes { after } => {
                sleep(*after).await;
                let rival = Change::Push(format!("rival{number}"));
                let finished = self.request(&rival).await?;
                result.change = Some((rival, finished));
            }
            Colleague::RollsBack { service, after_starts } => {
                poll_until("the push has come far enough", async || {
                    let starts = self.application.records().ok()?.since(before).len();
                    let is_due = starts >= *after_starts
                        && (starts > 0 || self.was_pushed(change).await.ok()?);
                    is_due.then_some(())
                })
                .await?;
                let release = change.release().context("missing release")?.to_owned();
                let rollback = Change::RollBackFrom { release, service };
                let finished = self.request(&rollback).await?;
                result.change = Some((rollback, finished));
            }
            Colleague::SetsPolicy => self.set_two_keys(number).await?,
        }

        if colleague.freezes() {
            self.insist("thaw").await?;
        }
        Ok(result)
    }

    /// Drains and admits a host. Returns the number of starts so far.
    async fn patch(&self, host: usize) -> Result<usize> {
        let drained = self.insist(&format!("hosts drain h{} {WAIT}", host + 1)).await?;
        let running = drained.records.running().filter(|start| start.host == host).count();
        ensure!(running == 0, "a drained host runs a service: {}", drained.output);

        let admitted = self.insist(&format!("hosts admit h{} {WAIT}", host + 1)).await?;
        for service in application::SERVICES {
            let starts = admitted.records.since(&drained.records);
            let has_started = starts.iter().any(|start| start.is_of(host, service));
            ensure!(has_started, "an admitted host lacks {service}: {}", admitted.output);
        }
        Ok(admitted.records.starts.len())
    }

    async fn set_two_keys(&self, number: usize) -> Result<()> {
        let wave = format!("policy set wave={} web", 10 + number);
        let grace = format!("policy set stop_grace={}s web", 10 + number);
        tokio::try_join!(self.insist(&wave), self.insist(&grace))?;

        let policy = self.insist("policy show web").await?.output;
        for line in [format!("wave = {}", 10 + number), format!("stop_grace = \"{}s", 10 + number)]
        {
            ensure!(policy.contains(&line), "the confirmed `{line}` is lost: {policy}");
        }
        Ok(())
    }

    async fn inject(&self, fault: Option<(Fault, usize)>) -> Result<()> {
        let Some((Fault { kind, after, length, .. }, host)) = fault else { return Ok(()) };
        sleep(after).await;
        eprintln!("{kind:?} of h{}", host + 1);
        match kind {
            FaultKind::Stall => return self.stall(host, length).await,
            FaultKind::Crash => self.fixture.borrow_mut().fleet.kill(host).map(drop)?,
            FaultKind::BlockIncoming => self.network.block_incoming(host),
            FaultKind::BlockOutgoing => self.network.block_outgoing(host),
        }

        sleep(length).await;
        self.network.heal();
        if kind == FaultKind::Crash {
            self.fixture.borrow_mut().fleet.start(host)?;
        }
        Ok(())
    }

    async fn stall(&self, host: usize, length: Duration) -> Result<()> {
        self.fixture.borrow_mut().fleet.signal(host, Signal::STOP)?;
        sleep(length).await;
        self.fixture.borrow_mut().fleet.signal(host, Signal::CONT)
    }

    /// Waits until the fleet has nothing left to do, and checks that the application agrees.
    async fn wait_until_settled(&mut self) -> Result<Records> {
        let is_settled = |service: &v1::ServiceStatus| {
            service.active.is_none()
                && service.holds.is_empty()
                && service.capacity().serving == HOSTS
                && service.hosts.iter().all(|host| host.change.is_none())
                && service.hosts.iter().all(|host| host.current == service.completed)
        };
        let fixture = self.fixture.get_mut();
        let all_settled = |status: &v1::StatusResponse| status.services.iter().all(is_settled);
        for host in 0..HOSTS {
            fixture.wait_at(host, "the agent has a leader", |status| !status.stale).await?;
        }
        fixture.fleet.wait_for("the fleet has settled", WAIT_TIMEOUT, all_settled).await?;

        let records = self.insist("status --check").await?.records;
        records.check_uniform()?;
        let served = self.fixture.get_mut().served_releases().await?;
        ensure!(served.iter().all(|id| *id == served[0]), "visitors get {served:?}");
        self.fixture.get_mut().judge(Visitors::Served).await?;
        Ok(records)
    }
}
