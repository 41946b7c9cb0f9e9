//! The commands of the CI job and of an engineer. Both use the builder's Nix store, but each has
//! its own AWS identity and home.

mod try_on_aws;

use std::{
    env, fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use fakeaws::{AccessKey, NewKey, Settings};
use tempfile::TempDir;
use tokio::{process::Command, task::JoinHandle, time::timeout};

use super::{ROOT, SYSTEM_CHANNEL, builder::BuilderConfig, repositories};
use crate::{
    builder::NIX_CONFIG,
    fleet::{ENGINEER, Lab},
};

/// Longer than the timeouts of the workflow and the smoke test, so that their more detailed errors
/// are reported first.
const TIMEOUT: Duration = Duration::from_secs(660);
pub(super) const SMOKE_TEST_DEADLINE_SECS: u64 = 600;
/// By default, git refuses a submodule that is on this machine.
const GIT_CONFIG: &str =
    "[user]\nname = Ann\nemail = ann@example.com\n[protocol \"file\"]\nallow = always\n";

/// Installs the programs that the builder and an engineer have on their `PATH`.
pub(super) fn install(lab: &Lab) -> Result<()> {
    let bin = lab.dir().join("bin");
    fs::create_dir(&bin)?;
    let publish = format!(
        "CACHE={} CHANNEL={SYSTEM_CHANNEL} SIGNING_KEY={} exec bash -euo pipefail {ROOT}/nixos/publish.sh",
        lab.cache.url,
        lab.builder.secret_key_file().display()
    );
    // Debian's AWS CLI ignores AWS_ENDPOINT_URL. Only a real builder would read the parameters.
    let aws =
        format!("[ \"$2\" = put-parameter ] || exec /usr/bin/aws --endpoint-url {}", lab.api_url());
    let wrapper = |line: String| format!("#!/bin/sh\n{line} \"$@\"\n");
    for (name, script) in [
        ("deployinator-publish", wrapper(publish)),
        ("aws", wrapper(aws)),
        // `init.sh` would refuse Debian's Nix, which lacks S3. The lab's cache uses HTTP.
        ("nix", wrapper("[ \"$2\" = prefetch-file ] || exec /usr/bin/nix".to_owned())),
        ("terraform", include_str!("terraform.sh").to_owned()),
    ] {
        fs::write(bin.join(name), script)?;
        fs::set_permissions(bin.join(name), fs::Permissions::from_mode(0o755))?;
    }
    Ok(())
}

/// The admin of the example's fleet.
pub(super) struct Engineer(Account);

impl Engineer {
    pub(super) async fn sign_in(lab: &Lab) -> Result<Self> {
        let account = Account::create(lab, &NewKey::user(ENGINEER)).await?;
        // The mock of the builder has this key, so `init.sh` must find it.
        fs::copy(lab.builder.secret_key_file(), account.home(lab).join("shop.key"))?;
        Ok(Self(account))
    }

    /// Runs shell commands that must succeed, and returns their standard output.
    pub(super) async fn run(&self, lab: &Lab, script: &str) -> Result<String> {
        self.start(lab, script).await?
    }

    /// Starts shell commands in the user's repository.
    pub(super) fn start(&self, lab: &Lab, script: &str) -> JoinHandle<Result<String>> {
        let mut command = self.0.command(lab, script);
        command.current_dir(repositories::working_copy(lab));
        command.env(
            "NIX_CONFIG",
            format!(
                "{NIX_CONFIG}extra-experimental-features = flakes\nflake-registry = /nonexistent\n"
            ),
        );
        // `cargo lab` names Terraform's provider in these.
        command.envs(env::vars().filter(|(name, _)| name.starts_with("TF_")));
        command.env("CHECKPOINT_DISABLE", "1");

        let script = script.to_owned();
        tokio::spawn(async move { run_ok(command, &script).await })
    }
}

pub(super) struct Timing {
    /// From the publication of the store path to the end of the job.
    pub(super) total: Duration,
    /// The CLI's line with the time of each phase.
    pub(super) parts: String,
}

/// Runs the example's workflows with the builder's role, except for the application's build.
pub(super) struct Workflow {
    account: Account,
    /// For the steps that use the bucket, because fakeaws gives every role the hosts' permissions.
    bucket_owner: Account,
    environment: Vec<(String, String)>,
    workflow: String,
}

impl Workflow {
    pub(super) async fn new(lab: &Lab, builder: &BuilderConfig) -> Result<Self> {
        Ok(Self {
            account: Account::create(lab, &NewKey::session("builder", "i-0b000000000000000"))
                .await?,
            bucket_owner: Account::create(lab, &NewKey::user("bucket-owner")).await?,
            environment: builder.job_environment()?,
            workflow: read_workflow(lab, "deploy")?,
        })
    }

    /// Does what `actions/checkout` does in this workflow.
    async fn check_out(&self, lab: &Lab, workflow: &str) -> Result<TempDir> {
        let job = tempfile::tempdir_in(lab.dir())?;
        let mut line = format!("git clone {} {}", repositories::origin(lab), job.path().display());
        if yaml_value(workflow, "submodules") == Some("true") {
            line += " --recurse-submodules";
        }
        run_ok(self.account.command(lab, &line), &line).await?;
        Ok(job)
    }

    /// Runs the workflow `system`.
    pub(super) async fn publish_system(&self, lab: &Lab) -> Result<()> {
        let workflow = read_workflow(lab, "system")?;
        let job = self.check_out(lab, &workflow).await?;
        for line in workflow.lines().filter_map(|line| yaml_value(line, "- run")) {
            let mut command = self.bucket_owner.command(lab, line);
            command.current_dir(&job).envs(self.environment.clone());
            run_ok(command, line).await?;
        }
        Ok(())
    }

    /// Runs the step that finds the CLI, and returns the folder that it adds to the `PATH`. Any
    /// build fails the step.
    pub(super) async fn find_cli(&self, lab: &Lab, job: &Path) -> Result<String> {
        let name = "Put the CLI on the PATH";
        let (_, script) = self.step(name)?.split_once("run: |").context("the step has no `run`")?;
        let line = r#"NIX_CONFIG="${NIX_CONFIG}max-jobs = 0" bash -ec "$STEP""#;
        let mut command = self.bucket_owner.command(lab, line);
        command.current_dir(job).envs(self.environment.clone()).env("STEP", script);
        command.env("RUNNER_TEMP", job).env("GITHUB_PATH", job.join("path"));
        run_ok(command, name).await?;
        Ok(fs::read_to_string(job.join("path"))?.trim().to_owned())
    }

    /// Deploys a store path.
    pub(super) async fn deploy(&self, lab: &Lab, path: &str) -> Result<Timing> {
        let job = self.check_out(lab, &self.workflow).await?;
        let temporary = tempfile::tempdir_in(lab.dir())?;
        let cli = self.find_cli(lab, temporary.path()).await?;
        let flake = self.step("Build")?.split_whitespace().last().unwrap_or_default();
        ensure!(job.path().join(flake).join("flake.lock").exists(), "{flake} is no locked flake");
        symlink(path, job.path().join("result"))?;
        let publish = yaml_value(self.step("Sign and copy to the cache")?, "run")
            .context("the step has no `run`")?;
        let mut command = self.account.command(lab, publish);
        command.current_dir(&job);
        run_ok(command, publish).await?;

        let published = Instant::now();
        let step = self.step("Push and wait")?;
        let action_path = job.path().join(yaml_value(step, "uses").context("missing action")?);
        let action = fs::read_to_string(action_path.join("action.yml"))?;
        let script = yaml_value(&action, "run").context("the action has no `run`")?;
        let script = format!("export GITHUB_SHA=$(git rev-parse HEAD) PATH={cli}:$PATH; {script}");
        let mut command = self.account.command(lab, &script);
        command
            .current_dir(&job)
            .env("GITHUB_ACTION_PATH", action_path)
            .env("RUNNER_TEMP", temporary.path());
        command.env("GITHUB_OUTPUT", job.path().join("output"));
        command.env("GITHUB_STEP_SUMMARY", job.path().join("summary"));
        for (variable, input) in action.lines().filter_map(|line| line.split_once(": ${{ inputs."))
        {
            command.env(
                variable.trim(),
                yaml_value(step, input.trim_end_matches(" }}")).unwrap_or_default(),
            );
        }
        let log = run_ok(command, "the step \"Push and wait\"").await?;
        println!("{log}");
        let parts = log.lines().map(str::trim).find(|line| line.starts_with("took "));
        Ok(Timing { total: published.elapsed(), parts: parts.unwrap_or_default().to_owned() })
    }

    fn step(&self, name: &str) -> Result<&str> {
        let step = self.workflow.split("- name: ").find(|step| step.lines().next() == Some(name));
        step.with_context(|| format!("the workflow has no step {name:?}"))
    }
}

fn read_workflow(lab: &Lab, name: &str) -> Result<String> {
    let file = repositories::working_copy(lab).join(format!(".github/workflows/{name}.yml"));
    fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))
}

/// The first single-line value of this key in a YAML text.
fn yaml_value<'a>(yaml: &'a str, key: &str) -> Option<&'a str> {
    yaml.lines().find_map(|line| line.trim().strip_prefix(key)?.strip_prefix(": "))
}

struct Account {
    name: String,
    key: AccessKey,
}

impl Account {
    async fn create(lab: &Lab, new: &NewKey) -> Result<Self> {
        let account = Self { name: new.name.clone(), key: lab.cloud.make_key(new).await? };
        fs::create_dir_all(account.home(lab))?;
        fs::write(account.home(lab).join(".gitconfig"), GIT_CONFIG)?;
        Ok(account)
    }

    fn home(&self, lab: &Lab) -> PathBuf {
        lab.dir().join("home").join(&self.name)
    }

    fn command(&self, lab: &Lab, line: &str) -> Command {
        let home = self.home(lab);
        let path = format!(
            "{}/.nix-profile/bin:{}/bin:{}",
            home.display(),
            lab.dir().display(),
            env::var("PATH").unwrap_or_default()
        );
        let mut command = Command::from(lab.builder.command(line));
        command.current_dir(&home).env("HOME", &home).env("PATH", path).kill_on_drop(true);
        command
            .env("AWS_ENDPOINT_URL", lab.api_url())
            .env("AWS_REGION", Settings::default().region);
        command.env("AWS_EC2_METADATA_DISABLED", "true");
        command
            .env("AWS_ACCESS_KEY_ID", &self.key.id)
            .env("AWS_SECRET_ACCESS_KEY", &self.key.secret);
        command.envs(self.key.token.iter().map(|token| ("AWS_SESSION_TOKEN", token)));
        command
    }
}

pub(super) async fn run_ok(mut command: Command, name: &str) -> Result<String> {
    let output =
        timeout(TIMEOUT, command.output()).await.with_context(|| format!("wait for {name}"))??;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{name}: {}\n{stdout}{stderr}", output.status);
    Ok(stdout)
}
