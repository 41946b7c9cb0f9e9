//! Where releases are built, signed and published, as a CI job would: a Nix store of its own, and a cache that it copies to.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, bail};
use demo::{
    programs::Programs,
    releases::{self, Recipe},
};

/// Settings for Nix that hold wherever a lab runs it.
pub(crate) const NIX_CONFIG: &str =
    "sandbox = false\nexperimental-features = nix-command\nbuild-users-group =\nsubstituters =\n";

/// A CI job's machine.
#[derive(Debug)]
pub(crate) struct Builder {
    dir: PathBuf,
    service: PathBuf,
    /// What hosts have to trust.
    pub(crate) public_key: String,
}

impl Builder {
    /// One with an empty store and a new key.
    pub(crate) fn new(dir: &Path) -> Result<Self> {
        let dir = dir.join("builder");
        fs::create_dir_all(dir.join("nix/store")).context("make the builder's store")?;
        let programs = Programs::find()?;
        let mut builder = Self { dir, service: programs.service, public_key: String::new() };
        let secret = builder.dir.join("secret.key");
        let public = builder.dir.join("public.key");
        builder.run(&format!(
            "nix-store --generate-binary-cache-key lab-1 {} {}",
            secret.display(),
            public.display()
        ))?;
        builder.public_key = fs::read_to_string(&public).context("read the public key")?.trim().to_owned();
        Ok(builder)
    }

    /// Builds a release; nobody else has it yet.
    pub(crate) fn build(&self, recipe: &Recipe) -> Result<String> {
        let runs = self.dir.join("migrations");
        let made = releases::write(&self.dir, recipe, &self.service, &runs).context("write a release")?;
        self.build_from(&recipe.name, &made)
    }

    /// Builds what is in a folder, under this name.
    pub(crate) fn build_from(&self, name: &str, made: &Path) -> Result<String> {
        self.nix_build(&format!("-E '{}'", expression(name, made)))
    }

    /// Builds what these words of a shell tell `nix-build` to.
    pub(crate) fn nix_build(&self, words: &str) -> Result<String> {
        let path = self.run(&format!("nix-build --no-out-link {words}"))?;
        Ok(path.trim().to_owned())
    }

    /// Signs it, so that hosts take it.
    pub(crate) fn sign(&self, path: &str) -> Result<()> {
        self.run(&format!("nix store sign -k {}/secret.key -r {path}", self.dir.display())).map(drop)
    }

    /// Copies it to the cache.
    pub(crate) fn publish(&self, path: &str, cache: &Path) -> Result<()> {
        self.run(&format!("nix copy --to 'file://{}?compression=zstd' {path}", cache.display())).map(drop)
    }

    /// What it signs with.
    pub(crate) fn secret_key(&self) -> Result<Vec<u8>> {
        fs::read(self.secret_key_file()).context("read the secret key")
    }

    pub(crate) fn secret_key_file(&self) -> PathBuf {
        self.dir.join("secret.key")
    }

    /// How often migrations were run.
    pub(crate) fn migrations(&self) -> usize {
        releases::runs(&self.dir.join("migrations"))
    }

    /// A shell command for which `/nix` is the builder's. It inherits only `PATH`.
    pub(crate) fn command(&self, line: &str) -> Command {
        let script = format!("set -e; mkdir -p /nix; mount --bind {}/nix /nix; {line}", self.dir.display());
        let mut command = Command::new("unshare");
        command.args(["--mount", "--propagation", "private", "sh", "-c", &script]).stdin(Stdio::null());
        command.env_clear().envs(env::var_os("PATH").map(|path| ("PATH", path)));
        command.env("HOME", &self.dir).env("NIX_CONFIG", NIX_CONFIG);
        command
    }

    fn run(&self, line: &str) -> Result<String> {
        let said = self.command(line).output().context("run the builder")?;
        if !said.status.success() {
            bail!("{line}: {}: {}", said.status, String::from_utf8_lossy(&said.stderr).trim());
        }
        Ok(String::from_utf8_lossy(&said.stdout).into_owned())
    }
}

/// What Nix builds from a folder, under this name.
pub(crate) fn expression(name: &str, made: &Path) -> String {
    format!(
        "derivation {{ name = \"{name}\"; system = builtins.currentSystem; builder = \"/bin/sh\"; \
         args = [ \"-c\" \"PATH=/usr/bin:/bin; cp -r {} $out\" ]; }}",
        made.display()
    )
}
