//! Builds, signs and publishes releases as a CI job would, with its own Nix store.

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

/// The settings for every use of Nix in the lab.
pub(crate) const NIX_CONFIG: &str =
    "sandbox = false\nexperimental-features = nix-command\nbuild-users-group =\nsubstituters =\n";

/// A CI job's machine.
#[derive(Debug)]
pub(crate) struct Builder {
    dir: PathBuf,
    service: PathBuf,
    /// The key that hosts must trust.
    pub(crate) public_key: String,
}

impl Builder {
    /// Creates a builder with an empty store and a new key.
    pub(crate) fn new(dir: &Path) -> Result<Self> {
        let dir = dir.join("builder");
        fs::create_dir_all(dir.join("nix/store")).context("create the builder's store")?;
        let programs = Programs::find()?;
        let mut builder = Self { dir, service: programs.service, public_key: String::new() };
        let secret = builder.dir.join("secret.key");
        let public = builder.dir.join("public.key");
        builder.run(&format!(
            "nix-store --generate-binary-cache-key lab-1 {} {}",
            secret.display(),
            public.display()
        ))?;
        builder.public_key =
            fs::read_to_string(&public).context("read the public key")?.trim().to_owned();
        Ok(builder)
    }

    /// Builds a release without publishing it.
    pub(crate) fn build(&self, recipe: &Recipe) -> Result<String> {
        let migration_log = self.dir.join("migrations");
        let folder = releases::write(&self.dir, recipe, &self.service, &migration_log)
            .context("write a release")?;
        self.build_from(&recipe.name, &folder)
    }

    /// Builds a store path with this name from a folder.
    pub(crate) fn build_from(&self, name: &str, folder: &Path) -> Result<String> {
        self.nix_build(&format!("-E '{}'", expression(name, folder)))
    }

    /// Runs `nix-build` with these shell arguments.
    pub(crate) fn nix_build(&self, arguments: &str) -> Result<String> {
        let path = self.run(&format!("nix-build --no-out-link {arguments}"))?;
        Ok(path.trim().to_owned())
    }

    /// Signs a store path, so that hosts accept it.
    pub(crate) fn sign(&self, path: &str) -> Result<()> {
        self.run(&format!("nix store sign -k {}/secret.key -r {path}", self.dir.display()))
            .map(drop)
    }

    /// Copies a store path to the cache.
    pub(crate) fn publish(&self, path: &str, cache: &Path) -> Result<()> {
        self.run(&format!("nix copy --to 'file://{}?compression=zstd' {path}", cache.display()))
            .map(drop)
    }

    /// The signing key.
    pub(crate) fn secret_key(&self) -> Result<Vec<u8>> {
        fs::read(self.secret_key_file()).context("read the secret key")
    }

    pub(crate) fn secret_key_file(&self) -> PathBuf {
        self.dir.join("secret.key")
    }

    /// How often migrations were run.
    pub(crate) fn migration_count(&self) -> usize {
        releases::migration_runs(&self.dir.join("migrations"))
    }

    /// A shell command that runs with the builder's own store mounted at `/nix`. It inherits only
    /// `PATH`.
    pub(crate) fn command(&self, line: &str) -> Command {
        let script =
            format!("set -e; mkdir -p /nix; mount --bind {}/nix /nix; {line}", self.dir.display());
        let mut command = Command::new("unshare");
        command
            .args(["--mount", "--propagation", "private", "sh", "-c", &script])
            .stdin(Stdio::null());
        command.env_clear().envs(env::var_os("PATH").map(|path| ("PATH", path)));
        command.env("HOME", &self.dir).env("NIX_CONFIG", NIX_CONFIG);
        command
    }

    fn run(&self, line: &str) -> Result<String> {
        let output = self.command(line).output().context("run the builder")?;
        if !output.status.success() {
            bail!("{line}: {}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

/// A derivation that copies a folder.
pub(crate) fn expression(name: &str, folder: &Path) -> String {
    format!(
        "derivation {{ name = \"{name}\"; system = builtins.currentSystem; builder = \"/bin/sh\"; \
         args = [ \"-c\" \"PATH=/usr/bin:/bin; cp -r {} $out\" ]; }}",
        folder.display()
    )
}
