//! A fleet with a database, and a project folder in which the commands of a documentation page run.

use std::{
    env,
    fs::{self, Permissions},
    net::{IpAddr, SocketAddr},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Stdio,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use demo::load::{Load, LoadOptions};
use tests::{TestFleet, WAIT_TIMEOUT, web};
use tokio::{process::Command, time::timeout};

use crate::{
    page::{GUIDE, Page},
    postgres::Postgres,
};

pub(crate) const BACKUP_SCRIPT: &str = "/usr/local/bin/backup-db";
pub(crate) const BACKUPS: &str = "/var/backups/db";

pub(crate) struct Site {
    /// Declared first, so that it shuts down before the fixture kills all processes.
    pub(crate) postgres: Postgres,
    pub(crate) fixture: TestFleet,
    /// Shell variables that a page tells its reader to set.
    pub(crate) variables: Vec<(&'static str, String)>,
}

impl Site {
    /// Starts the database and installs the guide's backup script. The agents are not started.
    pub(crate) async fn new(fixture: TestFleet) -> Result<Self> {
        let postgres = Postgres::start(fixture.dir().join("postgres")).await?;
        let site = Self { postgres, fixture, variables: Vec::new() };
        for folder in [BACKUPS, ""] {
            fs::create_dir_all(site.path(folder))?;
        }
        fs::set_permissions(site.path(BACKUPS), Permissions::from_mode(0o777))?;
        site.write(BACKUP_SCRIPT, GUIDE.file(BACKUP_SCRIPT)?)?;
        let database = site.postgres.environment().map(|(name, value)| format!("{name}={value}\n"));
        site.write("/etc/app.env", &format!("{}SECRET_KEY=only-for-tests\n", database.concat()))?;
        Ok(site)
    }

    pub(crate) fn ip(&self) -> IpAddr {
        self.fixture.fleet.agents[0].address.ip()
    }

    /// Maps an absolute path into the fixture, and a relative one into the project.
    pub(crate) fn path(&self, path: &str) -> PathBuf {
        let dir = self.fixture.dir();
        path.strip_prefix('/').map_or_else(|| dir.join("project").join(path), |path| dir.join(path))
    }

    /// Rewrites the absolute paths that the documentation uses to paths in this test's directory.
    fn rewrite_paths(&self, text: &str) -> String {
        let paths = ["/etc/app.env", BACKUP_SCRIPT, BACKUPS];
        paths.iter().fold(text.to_owned(), |text, path| {
            text.replace(path, &self.path(path).to_string_lossy())
        })
    }

    pub(crate) fn write(&self, path: &str, text: &str) -> Result<()> {
        let file = self.path(path);
        fs::create_dir_all(file.parent().context("missing folder")?)?;
        fs::write(&file, self.rewrite_paths(text))?;
        let mode = if text.starts_with("#!") { 0o755 } else { 0o644 };
        Ok(fs::set_permissions(file, Permissions::from_mode(mode))?)
    }

    /// Copies a folder of docs/examples into the project.
    pub(crate) async fn copy_example(&self, name: &str) -> Result<()> {
        let examples = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/examples");
        self.run(&format!("cp -R '{examples}/{name}/.' ."), 0).await.map(drop)
    }

    /// Replaces the fixture's service configuration with `services`. Each `user = "app"` line there
    /// is replaced with the text `user`.
    pub(crate) fn use_services(&self, services: &str, user: &str) -> Result<()> {
        let services = services.replace("user = \"app\"", &format!("{user}\nsources = ['upload']"));
        for agent in &self.fixture.fleet.agents {
            let mut config = fs::read_to_string(&agent.config)?;
            let (start, end) = config
                .find("[service.web]")
                .zip(config.find("[timers]"))
                .context("missing service")?;
            config.replace_range(
                start..end,
                &services.replace("127.0.0.1", &agent.address.ip().to_string()),
            );
            fs::write(&agent.config, config)?;
        }
        Ok(())
    }

    /// Rewrites the documentation's paths in the agents' configuration, starts the agents, and sets
    /// a short soak.
    pub(crate) async fn start(&mut self) -> Result<()> {
        for agent in &self.fixture.fleet.agents {
            fs::write(&agent.config, self.rewrite_paths(&fs::read_to_string(&agent.config)?))?;
        }
        self.fixture.fleet.start_all()?;
        self.fixture.fleet.wait_until_formed().await?;
        tests::wait_for_output(
            &self.fixture,
            "cluster show",
            &format!("level {}", model::fleet::SUPPORTED_LEVEL),
        )
        .await?;
        for status in self.fixture.fleet.status().await?.services {
            self.run(
                &format!("echo 'soak = \"300ms\"' | deployinator policy set - {}", status.service),
                0,
            )
            .await?;
        }
        Ok(())
    }

    /// Writes the files of a section, then runs its commands, which must exit with `code`.
    pub(crate) async fn run_section(&self, page: Page, heading: &str, code: i32) -> Result<String> {
        let mut script = String::new();
        for block in page.section(heading)? {
            match block.file {
                Some(path) => self.write(path, block.text)?,
                None => script += block.text,
            }
        }
        self.run(&script, code).await
    }

    /// Runs a script in the project, and returns its output. It must exit with `code`.
    pub(crate) async fn run(&self, script: &str, code: i32) -> Result<String> {
        let cli = self.fixture.fleet.cli();
        let venv = venv()?;
        let started = Instant::now();
        let programs = Path::new(cli.get_program()).parent().context("missing programs' folder")?;
        let mut shell = Command::new("sh");
        shell.args(["-ec", &format!("exec 2>&1\n{script}")]).current_dir(self.path(""));
        shell.env_clear().envs(cli.get_envs().filter_map(|(name, value)| Some((name, value?))));
        shell.env("PATH", format!("{}:{}/bin:/usr/bin:/bin", programs.display(), venv.display()));
        shell
            .env("HOME", self.fixture.dir())
            .envs(self.postgres.environment())
            .envs(self.variables.clone());
        shell.env("PIP_NO_INDEX", "1").env("PIP_FIND_LINKS", venv.join("wheels"));
        let output = self.path("/output");
        shell.stdin(Stdio::null()).stdout(fs::File::create(&output)?).kill_on_drop(true);
        let status = timeout(WAIT_TIMEOUT * 4, shell.status()).await;
        let text = fs::read_to_string(output)?;
        eprintln!("$ {} # {:.1?}\n{text}", script.trim(), started.elapsed());
        let status = status.with_context(|| format!("waited until `{script}` exited"))??;
        ensure!(status.code() == Some(code), "`{script}`: {status}, expected {code}\n{text}");
        Ok(text)
    }

    /// The last completed release of `web`.
    pub(crate) async fn release(&self) -> Result<String> {
        let status = self.fixture.fleet.status().await?;
        Ok(web(&status)
            .and_then(|web| web.completed.clone())
            .context("missing completed release")?
            .id)
    }

    /// The existing backup file that a message names.
    pub(crate) fn backup_in(&self, message: &str) -> Result<String> {
        let mut files =
            fs::read_dir(self.path(BACKUPS))?.flatten().map(|it| it.path().display().to_string());
        files
            .find(|file| message.contains(file))
            .with_context(|| format!("no backup is named in: {message}"))
    }
}

/// The Python virtual environment with the packages of requirements.txt. Its folder `wheels` has
/// their wheel files.
pub(crate) fn venv() -> Result<PathBuf> {
    let program = env::current_exe()?;
    let found =
        program.ancestors().map(|dir| dir.join("databases/venv")).find(|venv| venv.is_dir());
    found.context("find the Python packages: `cargo verify --only databases` installs them")
}

/// Sends `GET /` and `POST /upload` continuously, without retries.
pub(crate) fn load(target: SocketAddr) -> Load {
    Load::start_for_test(LoadOptions {
        short_workers: 3,
        long_workers: 0,
        upload_workers: 0,
        think_time: Duration::from_millis(100),
        timeout: WAIT_TIMEOUT,
        max_connection_age: Some(Duration::ZERO),
        ..LoadOptions::new(target)
    })
}

/// Stops the load after some more requests, and returns how many were sent. All must have
/// succeeded.
pub(crate) async fn assert_no_failures(load: Load) -> Result<u64> {
    let goal = load.snapshot().requests + 12;
    tests::poll_until("more requests have ended", async || {
        (load.snapshot().requests >= goal).then_some(())
    })
    .await?;
    let totals = load.stop().await;
    eprintln!("{totals:?}");
    ensure!(totals.failed == 0, "requests failed: {totals:#?}");
    Ok(totals.requests)
}
