//! A PostgreSQL server for one test. It listens only on a Unix socket in its own folder.

use std::{
    fs,
    os::unix::{fs::chown, process::CommandExt as _},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, geteuid};
use tests::{poll_until, signal};

/// Debian keeps the server's programs off the path, in one folder per version.
const VERSIONS_DIR: &str = "/usr/lib/postgresql";
/// The user and group `nobody`. PostgreSQL refuses to run as root.
const NOBODY_ID: u32 = 65534;

pub(crate) struct Postgres {
    dir: PathBuf,
    server: Child,
}

impl Postgres {
    /// Starts a server with the empty database `app`.
    pub(crate) async fn start(dir: PathBuf) -> Result<Self> {
        fs::create_dir(&dir)?;
        if geteuid().is_root() {
            chown(&dir, Some(NOBODY_ID), Some(NOBODY_ID))?;
        }
        let mut initdb = command("initdb", &dir)?;
        initdb.args(["--auth=trust", "--username=app", "--encoding=UTF8", "--no-sync"]);
        output_of(initdb).await?;
        let mut server = command("postgres", &dir)?;
        server
            .args(["--listen_addresses=", "--fsync=off", "--shared_buffers=16MB", "-k"])
            .arg(&dir);
        // Use `mmap`, because with the default type a killed server leaves its shared memory files
        // in /dev/shm.
        server.args(["--dynamic_shared_memory_type=mmap", "--log_min_messages=panic"]);
        let postgres = Self { server: server.spawn().context("start PostgreSQL")?, dir };
        poll_until("PostgreSQL answers", async || postgres.query("postgres", "SELECT").await.ok())
            .await?;
        postgres.query("postgres", "CREATE DATABASE app").await?;
        Ok(postgres)
    }

    /// The variables that connect a client to the database `app`.
    pub(crate) fn environment(&self) -> [(&'static str, String); 3] {
        [
            ("PGHOST", self.dir.display().to_string()),
            ("PGUSER", "app".into()),
            ("PGDATABASE", "app".into()),
        ]
    }

    /// Adds an account that needs this password, and returns its variables as a `.env` file.
    pub(crate) async fn require_password(&self, password: &str) -> Result<String> {
        fs::write(
            self.dir.join("data/pg_hba.conf"),
            "local all shop scram-sha-256\nlocal all all trust\n",
        )?;
        self.query("app", &format!("CREATE ROLE shop LOGIN SUPERUSER PASSWORD '{password}'"))
            .await?;
        self.query("app", "SELECT pg_reload_conf()").await?;
        Ok(format!(
            "PGHOST={}\nPGDATABASE=app\nPGUSER=shop\nPGPASSWORD='{password}'\n",
            self.dir.display()
        ))
    }

    /// Returns one line per row, with `|` between the columns.
    pub(crate) async fn query(&self, database: &str, sql: &str) -> Result<Vec<String>> {
        let mut psql = command("psql", &self.dir)?;
        psql.envs(self.environment()).args(["--no-psqlrc", "--no-align", "--tuples-only"]);
        psql.args(["--dbname", database, "--command", sql]);
        Ok(output_of(psql).await?.lines().map(str::to_owned).collect())
    }

    pub(crate) async fn columns(&self, table: &str) -> Result<Vec<String>> {
        let sql = format!(
            "SELECT column_name FROM information_schema.columns WHERE table_name = '{table}' ORDER BY 1"
        );
        self.query("app", &sql).await
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // Unlike SIGKILL, this releases the server's shared memory.
        let _ = signal(Pid::from_child(&self.server), Signal::QUIT);
        let _ = self.server.wait();
    }
}

/// Builds a command that runs `program` from the newest installed PostgreSQL version.
fn command(program: &str, dir: &Path) -> Result<Command> {
    let folders =
        fs::read_dir(VERSIONS_DIR).into_iter().flatten().flatten().map(|it| it.path().join("bin"));
    let folder = folders.filter(|folder| folder.join("initdb").exists()).max();
    let folder = folder.context("find PostgreSQL: `cargo verify --only databases` installs it")?;
    let mut command = Command::new(folder.join(program));
    command.env_clear().env("PGDATA", dir.join("data")).current_dir(dir).stdin(Stdio::null());
    if geteuid().is_root() {
        command.uid(NOBODY_ID).gid(NOBODY_ID);
    }
    Ok(command)
}

async fn output_of(command: Command) -> Result<String> {
    let mut command = tokio::process::Command::from(command);
    let output = command.output().await?;
    ensure!(
        output.status.success(),
        "{:?}: {}",
        command.as_std(),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}
