//! The user's machine: keys, a Nix store, a binary cache and the CLI.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Stdio,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use demo::programs::Programs;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Command,
    time::timeout,
};

use super::{Definition, FILES, SHARED, TMPFS, definition::write_file};
use crate::{
    builder::{Builder, NIX_CONFIG},
    cache::Cache,
    net::{self, LAB_ADDRESS},
};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(240);

pub(crate) struct User {
    pub(crate) builder: Builder,
    pub(crate) cache: Cache,
    pub(crate) home: PathBuf,
    /// The folder of our built programs, which hosts see at the same path.
    pub(crate) programs: PathBuf,
    agents: String,
}

impl User {
    pub(super) async fn new(hosts: u8) -> Result<Self> {
        fs::create_dir_all(TMPFS)?;
        net::run(&["mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", TMPFS])?;
        let tmpfs = Path::new(TMPFS);
        let user = Self {
            builder: Builder::new(tmpfs)?,
            cache: Cache::start(&tmpfs.join("cache"), (LAB_ADDRESS, 8092).into()).await?,
            home: tmpfs.join("home"),
            programs: Programs::find()?
                .agent
                .parent()
                .context("missing parent directory")?
                .to_owned(),
            agents: (1..=hosts)
                .map(|it| net::address(it).to_string())
                .collect::<Vec<_>>()
                .join(","),
        };
        fs::create_dir(&user.home)?;
        fs::write(user.home.join("nix.secret"), user.builder.secret_key()?)?;
        let prepare = format!(
            "mount --bind {TMPFS}/builder/nix /nix; mkdir {SHARED}
             ssh-keygen -q -t ed25519 -N '' -C '' -f id
             deployinator ca new lab; deployinator ca person ann"
        );
        user.output(&prepare).await?;
        Ok(user)
    }

    pub(crate) fn ssh_key(&self) -> Result<String> {
        Ok(fs::read_to_string(self.home.join("id.pub"))?.trim().to_owned())
    }

    /// Writes a file, relative to the home directory.
    pub(crate) fn write(&self, path: &str, text: &str) -> Result<()> {
        write_file(&self.home.join(path), text)
    }

    /// Builds a system that is neither signed nor in the cache.
    pub(crate) fn build(&self, label: &str, system: &Definition) -> Result<String> {
        let files = tempfile::tempdir_in(TMPFS)?;
        system.write(files.path())?;
        let files = files.path().display();
        let programs = self.programs.display();
        let kernel = system.kernel;
        self.builder.nix_build(&format!(
            "'{FILES}/system.nix' --argstr label {label} --argstr files {files} --argstr kernel {kernel} \
             --argstr programs '{programs}'"
        ))
    }

    /// Builds and signs a system, and copies it to the cache.
    pub(crate) fn publish(&self, label: &str, system: &Definition) -> Result<String> {
        let path = self.build(label, system)?;
        self.publish_path(&path).map(|()| path)
    }

    pub(crate) fn publish_path(&self, path: &str) -> Result<()> {
        self.builder.sign(path)?;
        self.builder.publish(path, &self.cache.folder)?;
        Ok(())
    }

    /// Runs the CLI, checks its exit code, and returns all of its output.
    pub(crate) async fn cli(&self, arguments: &str, code: i32) -> Result<String> {
        self.shell(&format!("deployinator {arguments}"), code).await
    }

    /// Like [`Self::cli`], for a shell script. Prints lines as they come, so that they are visible
    /// after a timeout too.
    pub(crate) async fn shell(&self, script: &str, code: i32) -> Result<String> {
        println!("$ {script}");
        let mut child =
            self.command(&format!("exec 2>&1\n{script}")).stdout(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(child.stdout.take().context("capture stdout")?).lines();
        let mut text = String::new();
        let started = Instant::now();
        let result = timeout(COMMAND_TIMEOUT, async {
            while let Some(line) = lines.next_line().await? {
                println!("{:5.1} {line}", started.elapsed().as_secs_f64());
                text += &(line + "\n");
            }
            child.wait().await
        });
        let status = result.await.with_context(|| script.to_owned())??;
        ensure!(status.code() == Some(code), "{script}: {status} instead of {code}");
        Ok(text)
    }

    /// The standard output of a script that must succeed. Prints nothing.
    pub(crate) async fn output(&self, script: &str) -> Result<String> {
        let output = timeout(COMMAND_TIMEOUT, self.command(script).output()).await??;
        ensure!(output.status.success(), "{script}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }

    fn command(&self, script: &str) -> Command {
        let path =
            format!("{}/bin:{}:/usr/sbin:/usr/bin", self.home.display(), self.programs.display());
        let mut command = Command::new("sh");
        command
            .args(["-ec", script])
            .current_dir(&self.home)
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command.env_clear().env("PATH", path).env("HOME", &self.home).env("USER", "ann");
        command
            .env("DEPLOYINATOR_AGENTS", &self.agents)
            .env("DEPLOYINATOR_TLS", self.home.join("ann"));
        command.env("NIX_CONFIG", NIX_CONFIG);
        command
    }
}
