//! The plain `cargo demo`: a story of pushes under load, with the real commands and their screens.
//!
//! Guarantees: the narration reports only what the fleet has done. If a chapter ends otherwise than
//! intended, or a request fails, the story is an error.
//!
//! `cargo xtask record-demo` records it for the README, so run that after a visible change.

use std::{convert::Infallible, fs, net::SocketAddr, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use api::v1::{Cursor, Event, StatusResponse, event::Detail};
use tokio::time::{Instant, sleep, timeout};

use super::{
    Arguments, Demo, Victim, host_to_kill, run_quietly,
    screen::{Screen, failed_requests},
    set_up,
};
use crate::{
    fleet::{self, SERVICE},
    load::{Load, LoadOptions, Totals},
    releases::Recipe,
    trust,
};

/// No chapter waits for a deadline, so they are long enough for a slow machine.
const POLICY: &str = "max_unavailable = 1\nsoak = \"1s\"\n\n[deadlines]\nhealthy = \"60s\"\n";
/// The limit for each command and each wait. Only a broken run reaches it.
const PATIENCE: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The mistake in v3's `bin/serve`, which means `PORT`.
const TYPO: &str = r#"[ -n "$PROT" ] || { echo "the variable PROT is not set" >&2; exit 1; }"#;

const NEXT_STEPS: &str = "\
Try next:
  cargo demo -- --ui            watch a rollout in your browser
  cargo demo -- --keep          keep the fleet, and type the commands yourself
  cargo demo -- --bad migrate   push a release whose migration fails
  docs/tutorial.md              deploy to your own hosts, with HTTPS";

/// Tells the story. `arguments` are the defaults, which give three hosts.
pub(super) async fn tell(arguments: &Arguments, dir: &Path) -> Result<u8> {
    let screen = Screen::new();
    screen.heading("Three agents on this machine, behind a load balancer");
    screen.say("Each agent stands for one host. They elect a leader, and get a first release.");
    let demo = set_up(arguments, dir, POLICY, |_| ()).await?;
    let story = Story { demo: &demo, screen: &screen };
    story.first_release().await?;

    demo.balancer.reset_counters().await?;
    // A lighter load than the default leaves more of a slow machine to the agents.
    let think_time = Duration::from_millis(25);
    let load = Load::start(LoadOptions { think_time, ..LoadOptions::new(demo.balancer.address()) });
    let agents: Vec<_> = demo.fleet.lock().await.agents.iter().map(|agent| agent.address).collect();
    tokio::select! {
        result = story.chapters() => result?,
        never = show_locks(&screen, &agents) => match never {},
        never = show_requests(&screen, &load) => match never {},
    }

    let totals = load.stop().await;
    screen.remove_footer();
    story.conclude(&totals).await?;
    Ok(0)
}

struct Story<'a> {
    demo: &'a Demo,
    screen: &'a Screen,
}

impl Story<'_> {
    async fn first_release(&self) -> Result<()> {
        let mut set_policy = self.demo.cli().await;
        set_policy.args(["policy", "set"]).arg(self.demo.policy_file()).args([SERVICE, "--yes"]);
        run_quietly(set_policy).await.context("set the policy")?;
        self.demo.release(&Recipe { migrates: false, ..Recipe::good("v1") })?;

        self.expect(0, "push ./v1 --wait").await
    }

    /// The part of the story that runs under load.
    async fn chapters(&self) -> Result<()> {
        self.screen.print("");
        self.screen.say("From now on, the demo sends requests, and counts each one that fails.");
        self.screen.pause(3).await;
        self.good_release().await?;
        self.bad_release().await?;
        self.lost_leader().await
    }

    async fn good_release(&self) -> Result<()> {
        self.screen.heading("1. A push, with its two locks");
        self.screen.say(
            "One host runs bin/migrate, under the migration lock. Then each host in turn\n\
             takes the upgrade lock, leaves the load balancer, restarts, and joins again.",
        );
        self.demo.release(&visible_release("v2"))?;
        let before = self.cursor().await?;
        self.screen.pause(4).await;

        self.expect(0, "push ./v2 --wait").await?;

        let migrator = self.only_migrator("v2")?;
        let holders = self.upgrade_lock_holders(before).await?.join(", then ");
        self.screen.print("");
        self.screen.say(&format!(
            "{migrator} ran bin/migrate once, under the migration lock.\n\
             The upgrade lock went to {holders}."
        ));
        self.screen.pause(4).await;
        Ok(())
    }

    async fn bad_release(&self) -> Result<()> {
        self.screen.heading("2. A bad release is undone");
        self.screen.say("v3 misspells the variable PORT, and crashes at its start.");
        let recipe = Recipe { migrates: false, prelude: TYPO.to_owned(), ..Recipe::good("v3") };
        self.demo.release(&recipe)?;
        let before = self.cursor().await?;
        self.screen.pause(3).await;

        self.expect(1, "push ./v3 --wait").await?;

        let holders = self.upgrade_lock_holders(before).await?;
        ensure!(holders.len() == 1, "one host should have tried v3, but {holders:?} did");
        self.screen.print("");
        self.screen.say(&format!(
            "Only {} tried v3, while it was out of the load balancer. It runs v2 again.",
            holders[0]
        ));
        self.screen.pause(5).await;
        Ok(())
    }

    async fn lost_leader(&self) -> Result<()> {
        self.screen.heading("3. A rollout outlives its leader");
        self.screen.say("The agents run each rollout themselves, so this push can exit at once.");
        self.demo.release(&visible_release("v4"))?;
        self.screen.pause(3).await;

        self.expect(0, "push ./v4").await?;

        let has_holder = |status: &StatusResponse| {
            status.leader.is_some() && host_to_kill(status, Victim::Holder).is_some()
        };
        let status = self.wait_for("a host holds the upgrade lock", has_holder).await?;
        let holder = host_to_kill(&status, Victim::Holder).context("find the lock's holder")?;
        let old_leader = status.leader.context("find the leader")?;
        let number = self.demo.fleet.lock().await.index_of(&old_leader);
        let number = number.with_context(|| format!("find the agent of {old_leader}"))?;
        self.screen.print("");
        self.screen.say(&format!(
            "While {holder} holds the upgrade lock, the demo kills the leader, {old_leader}, with \
             SIGKILL."
        ));
        self.demo.fleet.lock().await.kill(number)?;
        self.screen.update_footer(|footer| footer.killed = Some(old_leader.clone()));

        // This command waits for the election. On a slow machine it may give up first, and then runs
        // again afterwards.
        let has_shown_election = self.run("cluster show").await? == Some(0);

        let has_new_leader = |status: &StatusResponse| {
            status.leader.as_ref().is_some_and(|leader| *leader != old_leader)
        };
        let status = self.wait_for("the agents have a new leader", has_new_leader).await?;
        if !has_shown_election {
            self.expect(0, "cluster show").await?;
        }
        let is_running = status.services.iter().any(|service| service.active.is_some());
        let progress = if is_running { "continues" } else { "has completed" };
        let new_leader = status.leader.context("find the new leader")?;
        self.screen.print("");
        self.screen.say(&format!(
            "The other two agents have elected {new_leader}, which {progress} the rollout.\n\
             The demo starts the agent of {old_leader} again, as systemd would."
        ));
        self.demo.fleet.lock().await.start(number)?;
        self.screen.update_footer(|footer| footer.killed = None);
        self.screen.pause(3).await;

        self.expect(0, "watch").await?;

        self.only_migrator("v4")?;
        self.screen.pause(2).await;
        Ok(())
    }

    async fn conclude(&self, totals: &Totals) -> Result<()> {
        self.screen.heading(&failed_requests(totals.failed, totals.requests));
        for (reason, times) in &totals.reasons {
            self.screen.say(&format!("{times} × {reason}"));
        }
        ensure!(totals.failed == 0, "{} requests failed", totals.failed);

        let least = self.demo.balancer.in_service_min().await?;
        self.screen.say(&format!("The load balancer never had fewer than {least} of the 3 hosts."));
        ensure!(least >= 2, "more than one host was out of service");
        self.screen.print(&format!("\n{NEXT_STEPS}"));
        Ok(())
    }

    /// Runs `deployinator ARGUMENTS` in the folder of the releases, and returns its exit code.
    async fn run(&self, arguments: &str) -> Result<Option<i32>> {
        let mut command = self.demo.cli().await;
        command.args(arguments.split(' ')).current_dir(self.demo.releases_dir());
        // The event log would otherwise name the account that runs the demo.
        command.env("USER", trust::PERSON);
        let line = format!("deployinator {arguments}");
        let status = timeout(PATIENCE, self.screen.run(&line, command)).await;
        let status = status.with_context(|| format!("wait for `{line}`"))?;
        Ok(status.with_context(|| format!("run `{line}`"))?.code())
    }

    async fn expect(&self, code: i32, arguments: &str) -> Result<()> {
        let actual = self.run(arguments).await?;
        let actual = actual.with_context(|| format!("`deployinator {arguments}` was killed"))?;
        ensure!(actual == code, "`deployinator {arguments}` exited with {actual}, not {code}");
        Ok(())
    }

    async fn wait_for(
        &self,
        description: &str,
        condition: impl FnMut(&StatusResponse) -> bool,
    ) -> Result<StatusResponse> {
        let status =
            self.demo.fleet.lock().await.wait_for(description, PATIENCE, condition).await?;
        // The narration is about to quote this status, so the footer must not lag behind it.
        show_status(self.screen, &status);
        Ok(status)
    }

    /// The events after `after`. Waits for a leader, because a busy machine can cause an election.
    async fn events(&self, after: Option<Cursor>) -> Result<Vec<Event>> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            match self.demo.fleet.lock().await.events(after).await {
                Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                result => return result.context("read the event log"),
            }
        }
    }

    /// The current end of the event log.
    async fn cursor(&self) -> Result<Option<Cursor>> {
        Ok(self.events(None).await?.pop().and_then(|event| event.cursor))
    }

    /// The hosts that have taken the upgrade lock after `after`, in order.
    async fn upgrade_lock_holders(&self, after: Option<Cursor>) -> Result<Vec<String>> {
        let events = self.events(after).await?.into_iter();
        let grants = events.filter(|event| matches!(event.detail, Some(Detail::Granted(_))));
        let mut hosts: Vec<String> = grants.filter_map(|event| event.host).collect();
        hosts.dedup();
        Ok(hosts)
    }

    /// The host that has migrated for `release`, according to the migration's own record.
    fn only_migrator(&self, release: &str) -> Result<String> {
        let runs = fs::read_to_string(self.demo.migration_log(release)).unwrap_or_default();
        let hosts: Vec<&str> = runs.lines().filter_map(|run| run.rsplit(' ').next()).collect();
        ensure!(hosts.len() == 1, "the migration of {release} ran {} times", hosts.len());
        Ok(hosts[0].to_owned())
    }
}

/// A good release whose migration, start and stop last long enough to be seen. The slow stop also
/// keeps the last rollout going until `watch` begins.
fn visible_release(name: &str) -> Recipe {
    let prelude = "export DEMO_STOP_MS=1500".to_owned();
    Recipe { migrate_ms: 2000, start_ms: 500, prelude, ..Recipe::good(name) }
}

/// Keeps the footer's locks and leader current. It does not use the fleet's mutex, because a
/// status request can last as long as an election.
async fn show_locks(screen: &Screen, agents: &[SocketAddr]) -> Infallible {
    loop {
        if let Some(status) = fresh_status(agents).await {
            show_status(screen, &status);
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn show_status(screen: &Screen, status: &StatusResponse) {
    let Some(service) = status.services.iter().find(|found| found.service == SERVICE) else {
        return;
    };
    let upgrading = service.hosts.iter().find(|host| host.change.is_some());
    screen.update_footer(|footer| {
        if status.revision >= footer.revision {
            footer.revision = status.revision;
            footer.migration_lock = service.migration_lock.as_ref().map(|lock| lock.host.clone());
            footer.upgrade_lock = upgrading.map(|host| host.host.clone());
            footer.leader.clone_from(&status.leader);
        }
    });
}

async fn fresh_status(agents: &[SocketAddr]) -> Option<StatusResponse> {
    for agent in agents {
        if let Ok(status) = fleet::status_at(*agent).await
            && !status.stale
        {
            return Some(status);
        }
    }
    None
}

/// Keeps the footer's count of requests current.
async fn show_requests(screen: &Screen, load: &Load) -> Infallible {
    loop {
        sleep(Duration::from_secs(1)).await;
        let totals = load.snapshot();
        screen.update_footer(|footer| {
            footer.requests = totals.requests;
            footer.failed = totals.failed;
        });
    }
}
