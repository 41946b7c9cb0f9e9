//! Random sequences of user commands. Each must lose no file, show no secret, and exit with the
//! right code.
//!
//! After a change, check that the test still finds the bugs in `user_commands/planted.patch`.

mod assets;
mod blog;
mod dry_runs;
mod files;
mod jobs;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use demo::{fleet::Agent, releases::Recipe};
use tests::{
    Rng, TestFleet, Visitors, poll_until, query_release, run_cli, seeded, service_pids,
    wait_for_output,
};

use self::{
    blog::Blog,
    files::{Folder, Uploads},
    jobs::Job,
};

const STEPS: usize = 12;
/// During a rollout, hosts keep its target and the last two completed releases.
const PUSHES_UNTIL_DELETION: usize = 3;
const FOLDERS: [&str; 3] = ["storage", "uploads", "public/media"];
const SECRET_NAMES: [&str; 2] = ["KEY", "TOKEN"];
/// Repeated throughout every secret value, so that a partial leak is detected too.
const MARKER: &str = "Zq9x";

#[tokio::test(flavor = "multi_thread")]
async fn data_and_secrets_are_safe() -> Result<()> {
    // This seed finds all three planted bugs.
    seeded("user_commands", 2..=2, async |rng| {
        let mut user = User::start(rng).await?;
        for _ in 0..STEPS {
            user.step().await?;
            user.check().await?;
        }
        user.push_until_deletion().await?;
        user.finish_job().await?;
        user.check().await?;
        user.make_mistakes().await?;
        user.check().await
    })
    .await
}

#[derive(Clone, Default)]
struct Release {
    name: String,
    persistent: Vec<&'static str>,
    writable: Vec<&'static str>,
    /// The release starts only if the secret `FORMAT` begins with this number.
    format: usize,
    assets: Option<&'static str>,
    /// The hosts that have run it.
    hosts: BTreeSet<usize>,
    /// The releases that were quarantined before its push.
    quarantined: Vec<String>,
}

/// Makes a host that has not started yet delete old releases as early as it can.
fn keep_few_releases(agent: &Agent) -> Result<()> {
    let text = fs::read_to_string(&agent.config)?;
    Ok(fs::write(&agent.config, text.replace("[store]", "[store]\nkeep_releases = 2"))?)
}

/// Leaves out the job and the other application.
fn web_pids(agent: &Agent) -> Vec<u32> {
    let mut pids = service_pids(agent);
    pids.retain(|pid| {
        fs::read_link(format!("/proc/{pid}/exe"))
            .is_ok_and(|program| program.to_string_lossy().contains("demo-service"))
    });
    pids
}

/// The fleet, and what its user expects of it.
struct User {
    fixture: TestFleet,
    rng: Rng,
    hosts: BTreeSet<usize>,
    drained: Option<usize>,
    release: Release,
    previous: Option<Release>,
    secrets: BTreeMap<&'static str, String>,
    uploads: Uploads,
    quarantined: Vec<String>,
    /// The files that each process of `web` could serve at the last check, by pid and root.
    offered: BTreeMap<(u32, PathBuf), BTreeSet<PathBuf>>,
    blog: Blog,
    job: Option<Job>,
    /// The host of the job's last run, unless it has been out of service since.
    job_host: Option<usize>,
    counter: usize,
}

impl User {
    async fn start(mut rng: Rng) -> Result<Self> {
        let count = rng.pick(&[1, 2, 3]);
        let mut fixture = TestFleet::new(count).await?;
        fixture.fleet.agents.iter().try_for_each(keep_few_releases)?;
        fixture.fleet.start_all()?;
        fixture.fleet.wait_until_formed().await?;
        wait_for_output(
            &fixture,
            "cluster show",
            &format!("level {}", model::fleet::SUPPORTED_LEVEL),
        )
        .await?;
        fixture.set_policy("max_unavailable = 2").await?;
        let mut user = Self {
            fixture,
            rng,
            hosts: (0..count).collect(),
            drained: None,
            release: Release::default(),
            previous: None,
            secrets: BTreeMap::new(),
            uploads: Uploads::default(),
            quarantined: Vec::new(),
            offered: BTreeMap::new(),
            blog: Blog::default(),
            job: None,
            job_host: None,
            counter: 0,
        };
        for host in 0..count {
            user.grant_secrets(host).await?;
        }
        user.stage_format(0).await?;
        user.push(0, false).await?;
        user.previous = None;
        user.push_blog().await?;
        user.check().await?;
        Ok(user)
    }

    async fn step(&mut self) -> Result<()> {
        let name = self.rng.pick(&SECRET_NAMES);
        let format = self.release.format;
        match self.rng.index(19) {
            0 | 1 => self.push(format, false).await,
            2 => self.push(format, true).await,
            3 => {
                self.stage_format(format + 1).await?;
                self.push(format + 1, false).await
            }
            4 | 5 if self.previous.is_some() => self.roll_back().await,
            6 => {
                let wrong = format!("wrong{}", self.random_secret(name));
                if self.rng.once_in(2) {
                    return self.set_secret(name, &wrong, " --wait", 1).await;
                }
                self.set_secret(name, &wrong, "", 0).await?;
                self.push(format, false).await
            }
            7 if self.secrets.remove(name).is_some() => {
                self.run_web(&format!("secrets unset {name} --wait"), 0).await.map(drop)
            }
            8 => self.run_web("restart --wait", 0).await.map(drop),
            9 | 10 => self.change_hosts().await,
            13..=16 => self.change_blog().await,
            17 | 18 => self.start_job().await,
            choice => {
                let value = self.random_secret(name);
                let is_superseded = choice == 11;
                self.set_secret(name, &value, if is_superseded { "" } else { " --wait" }, 0)
                    .await?;
                self.secrets.insert(name, value);
                if is_superseded { self.push(format, false).await } else { Ok(()) }
            }
        }
    }

    async fn run(&mut self, command: &str, expected: i32) -> Result<String> {
        let agent = self.rng.pick(&Vec::from_iter(self.hosts.clone()));
        self.run_at(agent, command, expected).await
    }

    async fn run_at(&self, agent: usize, command: &str, expected: i32) -> Result<String> {
        eprintln!("$ {command}");
        Box::pin(self.check_dry_run(agent, command, expected)).await?;
        let (code, output) = run_cli(&self.fixture, &[agent], command).await?;
        ensure!(code == expected, "`{command}` exited with {code}: {output}");
        ensure!(!output.contains(MARKER), "`{command}` shows a secret: {output}");
        Ok(output)
    }

    async fn run_web(&mut self, command: &str, expected: i32) -> Result<String> {
        self.run(&format!("{command} --service web"), expected).await
    }

    fn folder(&self, host: usize, name: &'static str) -> Folder {
        Folder { state: self.fixture.fleet.agents[host].state.clone(), name }
    }

    /// A new value, which may be long, have many lines, or contain the current one.
    fn random_secret(&mut self, name: &str) -> String {
        self.counter += 1;
        let parts = |count| {
            (0..count)
                .map(|part| format!("{MARKER}{:03}{part:04}", self.counter))
                .collect::<Vec<_>>()
        };
        match (self.rng.index(6), self.secrets.get(name)) {
            (0, _) => parts(2000).concat(),
            (1, _) => parts(300).join("\n"),
            (2 | 3, Some(old)) => format!("{},{old}", parts(1).concat()),
            _ => parts(2).concat(),
        }
    }

    async fn set_secret(
        &mut self,
        name: &str,
        value: &str,
        options: &str,
        code: i32,
    ) -> Result<()> {
        let file = self.fixture.dir().join("input.env");
        fs::write(&file, format!("{name}='{value}'"))?;
        self.run_web(&format!("secrets import {}{options}", file.display()), code).await.map(drop)
    }

    async fn stage_format(&mut self, format: usize) -> Result<()> {
        let value = format!("{format}:{MARKER}{MARKER}");
        self.set_secret("FORMAT", &value, " --stage", 0).await?;
        self.secrets.insert("FORMAT", value);
        Ok(())
    }

    async fn push(&mut self, format: usize, is_broken: bool) -> Result<()> {
        self.counter += 1;
        let mut new =
            Release { name: format!("release{}", self.counter), format, ..Release::default() };
        for folder in FOLDERS {
            match self.rng.index(4) {
                0 => (),
                1 => new.writable.push(folder),
                _ => new.persistent.push(folder),
            }
        }
        new.assets = self.rng.pick(&assets::KEYS);
        new.quarantined = self.quarantined.clone();

        let Release { name, persistent, writable, .. } = &new;
        let prelude = format!(
            r#"echo "starts with $FORMAT"; echo "$KEY and $TOKEN"
            case $KEY$TOKEN in *wrong*) exit 3;; esac
            case $FORMAT in {format}:*) ;; *) exit 4;; esac
            ! {is_broken} || exit 5"#
        );
        let source = self.fixture.release(&Recipe { prelude, ..Recipe::good(name) })?;
        let instances = self.rng.pick(&[1, 1, 2]);
        let mut manifest = format!(
            "version = 1\nname = 'shop'\n[service.web]\ninstances = {instances}\npersistent = {persistent:?}\nwritable = {writable:?}\n"
        );
        if let Some(folder) = new.assets {
            manifest += &format!("assets = '{folder}'\n");
        }
        fs::write(Path::new(&source).join("deployinator.toml"), manifest + jobs::MANIFEST)?;
        assets::write(Path::new(&source), name)?;
        jobs::write(Path::new(&source), &new, self.fixture.dir())?;

        let output = self.run(&format!("push {source} --wait"), is_broken.into()).await?;
        for folder in FOLDERS {
            let is_warned = output.contains(&format!("persistent folder {folder},"));
            ensure!(!is_warned || !persistent.contains(&folder), "a false warning: {output}");
            let is_dropped =
                self.release.persistent.contains(&folder) && !persistent.contains(&folder);
            ensure!(is_warned || !is_dropped, "no warning for {folder}: {output}");
        }
        if is_broken {
            self.quarantined.push(new.name);
        } else {
            self.previous = Some(std::mem::replace(&mut self.release, new));
        }
        Ok(())
    }

    /// Pushes until the hosts delete the current release, which random steps alone seldom reach.
    async fn push_until_deletion(&mut self) -> Result<()> {
        let mut roots = Vec::new();
        for host in self.serving_hosts() {
            let has_job = self
                .job
                .as_ref()
                .is_some_and(|job| job.host == host && job.release.name == self.release.name);
            if !has_job {
                roots.push(self.check_process(host).await?);
            }
        }

        for _ in 0..PUSHES_UNTIL_DELETION {
            self.push(self.release.format, false).await?;
            self.check_hosts().await?;
        }
        for root in roots {
            poll_until(&format!("{} is deleted", root.display()), async || {
                (!root.exists()).then_some(())
            })
            .await?;
        }
        Ok(())
    }

    async fn roll_back(&mut self) -> Result<()> {
        let target = self.previous.take().context("missing earlier release")?;
        let needs_secret = target.format != self.release.format;
        let preview = self.run_web("rollback --dry-run", 0).await?;
        ensure!(preview.contains("secrets set FORMAT --stage") == needs_secret, "{preview}");
        if needs_secret {
            self.stage_format(target.format).await?;
        }
        self.run_web(
            if needs_secret { "rollback --with-staged-secrets --wait" } else { "rollback --wait" },
            0,
        )
        .await?;
        self.release = target;
        Ok(())
    }

    async fn grant_secrets(&mut self, host: usize) -> Result<()> {
        wait_for_output(
            &self.fixture,
            "secrets list --service web --output json",
            &format!("\"host\":\"h{}\"", host + 1),
        )
        .await?;
        self.run_web(&format!("secrets grant h{}", host + 1), 0).await.map(drop)
    }

    /// Adds, removes, drains, admits or reboots a host. The first host is never removed, because
    /// the harness queries it.
    async fn change_hosts(&mut self) -> Result<()> {
        let host = self.rng.pick(&Vec::from_iter(self.hosts.clone()));
        match (self.drained.take(), self.rng.index(3)) {
            (Some(drained), 0 | 1) if self.hosts.len() > 2 => {
                self.fixture.fleet.stop(drained).await?;
                self.hosts.remove(&drained);
                self.fixture.wait_for_new_leader(drained).await?;
                self.run(&format!("hosts remove h{} --reason test --yes", drained + 1), 0).await?;
            }
            (Some(drained), _) => {
                drop(self.run(&format!("hosts admit h{} --wait", drained + 1), 0).await?);
            }
            (None, 0) if self.hosts.len() < 4 => {
                let new = self.fixture.fleet.add()?;
                keep_few_releases(&self.fixture.fleet.agents[new])?;
                self.fixture.fleet.start(new)?;
                self.grant_secrets(new).await?;
                self.hosts.insert(new);
            }
            (None, 1) if host != 0 => {
                self.free_from_job(host).await?;
                self.run(&format!("hosts drain h{} --reason test --wait", host + 1), 0).await?;
                self.drained = Some(host);
            }
            (None, _) => {
                self.free_from_job(host).await?;
                eprintln!("reboot h{}", host + 1);
                self.fixture.reboot(host)?;
            }
        }
        // Wait here, because none of the commands above waits for a new or rebooted host to be
        // ready.
        for host in self.serving_hosts() {
            let is_ready = async || {
                self.check_process(host).await.ok()?;
                let (code, _) = run_cli(&self.fixture, &[host], "status").await.ok()?;
                (code == 0).then_some(())
            };
            poll_until("the host serves", is_ready).await?;
        }
        Ok(())
    }

    fn serving_hosts(&self) -> Vec<usize> {
        self.hosts.iter().copied().filter(|host| self.drained != Some(*host)).collect()
    }

    async fn check_hosts(&mut self) -> Result<()> {
        for host in self.serving_hosts() {
            let root = self.check_process(host).await?;
            self.release.hosts.insert(host);
            self.check_assets(host, &root)?;
            for name in &self.release.persistent {
                self.uploads.write_persistent(self.folder(host, name), &root)?;
            }
            for name in &self.release.writable {
                self.uploads.write_writable(self.folder(host, name), &root)?;
            }
        }
        self.check_isolation()?;
        self.uploads.check()
    }

    async fn check(&mut self) -> Result<()> {
        self.check_hosts().await?;
        self.fixture.judge(Visitors::Served).await?;

        let backup = self.fixture.dir().join("backup");
        self.run(&format!("cluster backup --to {}", backup.display()), 0).await?;
        ensure!(
            !String::from_utf8_lossy(&fs::read(&backup)?).contains(MARKER),
            "the backup has a secret"
        );
        fs::remove_file(backup)?;
        for command in ["events --output json", "status --output json", "logs web --tail 1000"] {
            self.run(command, 0).await?;
        }
        Ok(())
    }

    /// Checks that the host's service runs the expected release with the expected secrets. Returns
    /// its working directory.
    async fn check_process(&self, host: usize) -> Result<PathBuf> {
        let agent = &self.fixture.fleet.agents[host];
        let response = query_release(agent.address.ip()).await?;
        let mut root = None;
        for pid in web_pids(agent) {
            let directory = root.insert(fs::read_link(format!("/proc/{pid}/cwd"))?);
            ensure!(
                fs::read_to_string(directory.join("NAME"))?.trim() == self.release.name,
                "the wrong release is running"
            );
            ensure!(
                response.contains(&*directory.file_name().context("missing id")?.to_string_lossy()),
                "{response}"
            );
            let variables = fs::read_to_string(format!("/proc/{pid}/environ"))?;
            let variables: BTreeMap<&str, &str> =
                variables.split('\0').filter_map(|it| it.split_once('=')).collect();
            for name in SECRET_NAMES.into_iter().chain(["FORMAT"]) {
                let expected = self.secrets.get(name).map(String::as_str);
                ensure!(
                    variables.get(name).copied() == expected,
                    "{} has the wrong value for {name}",
                    agent.host
                );
            }
        }
        root.context("missing process")
    }
}
