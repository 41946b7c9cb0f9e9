//! Runs each command's dry run before the command. The dry run must change nothing, and must refuse
//! what the command then refuses.

use std::{collections::BTreeMap, fs};

use anyhow::{Result, ensure};
use api::v1;
use tests::{client, run_cli};

use super::User;

const WITH_DRY_RUN: [&str; 3] = ["push ", "rollback ", "remove "];
/// The exit codes of a command that has changed no host: it needs action, or was rejected.
const REFUSALS: [i32; 2] = [3, 5];

/// The parts of a service that only a command changes. A rollout may still be running.
#[derive(Debug, PartialEq)]
struct ServiceState {
    policy: Option<v1::Policy>,
    is_stopped: bool,
    last_rollout: Option<u64>,
}

impl User {
    /// Runs the dry run of `command`, if it has one. `expected` is the command's own exit code.
    pub(super) async fn check_dry_run(
        &self,
        agent: usize,
        command: &str,
        expected: i32,
    ) -> Result<()> {
        let has_dry_run = WITH_DRY_RUN.iter().any(|verb| command.starts_with(verb));
        if !has_dry_run || command.contains("--dry-run") {
            return Ok(());
        }
        let dry_run = command.replace(" --wait", "").replace(" --until held", "") + " --dry-run";
        let before = self.service_states().await?;
        let (code, output) = run_cli(&self.fixture, &[agent], &dry_run).await?;

        // No dry run can know that a release will crash.
        let predicted = if REFUSALS.contains(&expected) { expected } else { 0 };
        ensure!(code == predicted, "`{dry_run}` exited with {code}, not {predicted}: {output}");
        let after = self.service_states().await?;
        ensure!(before == after, "`{dry_run}` changed {before:#?} to {after:#?}");
        self.uploads.check()
    }

    /// Types commands that cannot work. Each must leave the fleet as it was.
    pub(super) async fn make_mistakes(&mut self) -> Result<()> {
        self.push_blog().await?;
        // Only the first host runs the blog, so the other agents pass its upload on.
        for agent in self.hosts.clone() {
            let source = self.write_mistake("command = ['no-such-server']")?;
            let command = format!("push {source} --exclude notes --until held");
            let output = self.run_at(agent, &command, 3).await?;
            ensure!(output.contains("no-such-server"), "{output}");
            self.run_at(agent, "abort blog --reason test", 0).await?;
        }

        let source = self.write_mistake("comand = ['sleep', '1']")?;
        self.run(&format!("push {source} --wait"), 5).await?;
        self.run_web("rollback --to dir-0123456789abcdef --wait", 5).await?;
        self.run("remove no-such-service --yes", 5).await.map(drop)
    }

    fn write_mistake(&mut self, line: &str) -> Result<String> {
        self.counter += 1;
        let source = self.fixture.dir().join(format!("mistake{}", self.counter));
        fs::create_dir(&source)?;
        fs::write(source.join("NAME"), self.counter.to_string())?;
        fs::write(source.join("notes"), "Leaving this file out makes the push an upload.")?;
        let manifest = format!(
            "version = 1\nname = 'blog'\n[service.blog]\n{line}\n\
             [service.mailer]\ncommand = ['sleep', '10000']\n"
        );
        fs::write(source.join("deployinator.toml"), manifest)?;
        Ok(source.display().to_string())
    }

    async fn service_states(&self) -> Result<BTreeMap<String, ServiceState>> {
        let mut agent = client(self.fixture.fleet.agents[0].address).await?;
        let mut states = BTreeMap::new();
        for service in self.fixture.fleet.status_of(0).await?.services {
            let request =
                v1::HistoryRequest { service: service.service.clone(), limit: 1, brief: true };
            let rollouts = agent.history(request).await?.into_inner().rollouts;
            let state = ServiceState {
                policy: service.policy,
                is_stopped: service.stopped.is_some(),
                last_rollout: rollouts.first().map(|rollout| rollout.id),
            };
            states.insert(service.service, state);
        }
        Ok(states)
    }
}
