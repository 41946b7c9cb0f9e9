//! A shared fixture for tests with real Nix. It builds and publishes releases, then deletes them
//! from the store so that staging has to fetch them.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
    sync::atomic::{AtomicUsize, Ordering},
};

use tempfile::TempDir;

/// Builds a release without nixpkgs. A dependency is referenced by its store path.
const RELEASE: &str = r#"
{ name, serve, migrate, pad, script ? "", dep ? null }:
derivation {
  inherit name serve migrate pad script;
  system = builtins.currentSystem;
  builder = "/bin/sh";
  dep = if dep == null then "" else builtins.storePath dep;
  args = [ "-c" ''
    set -e; PATH=/usr/bin:/bin
    mkdir -p $out/bin
    printf '#!/bin/sh\n# %s needs %s\n%s\n' "$name" "$dep" "$serve" > $out/bin/serve
    if [ -n "$migrate" ]; then printf '#!/bin/sh\n%s\n' "$migrate" > $out/bin/migrate; fi
    eval "$script"
    chmod +x $out/bin/*
    if [ "$pad" -gt 0 ]; then dd if=/dev/urandom of=$out/pad bs=1M count=$pad 2>/dev/null; fi
  '' ];
}
"#;

/// The contents of a test release.
#[derive(Debug, Clone, Default)]
pub(crate) struct Recipe {
    /// With a name, building the recipe again gives the same store path.
    pub(crate) name: Option<&'static str>,
    /// The shell code of `bin/serve`.
    pub(crate) serve: String,
    /// The shell code of `bin/migrate`. If empty, the file is omitted.
    pub(crate) migrate: String,
    /// Shell commands that add files to `$out`.
    pub(crate) script: String,
    /// Megabytes of random padding.
    pub(crate) pad: usize,
    /// The store path of a dependency.
    pub(crate) needs: Option<String>,
}

/// A temporary Nix store, signing key and binary cache.
pub(crate) struct TestNix {
    dir: TempDir,
    next_number: AtomicUsize,
    pub(crate) key: String,
}

/// Unmounts any test disk and makes the store writable, so that the directory can be removed.
impl Drop for TestNix {
    fn drop(&mut self) {
        let run_quietly = |program: &str, option: &str, path: &Path| {
            let mut command = Command::new(program);
            command.args(option.split(' ')).arg(path).stdout(Stdio::null()).stderr(Stdio::null());
            let _ = command.status();
        };
        run_quietly("umount", "--lazy", &self.path("nix"));
        run_quietly("chmod", "-R u+w", self.dir.path());
    }
}

impl TestNix {
    pub(crate) fn new() -> Self {
        let dir = tempfile::Builder::new()
            .prefix("deployinator-nix-")
            .tempdir()
            .expect("create a temporary directory");
        for relative in ["nix/store", "home", "etc", "cache"] {
            fs::create_dir_all(dir.path().join(relative)).expect("create the directory");
        }
        fs::write(dir.path().join("release.nix"), RELEASE).expect("write the file");
        let mut nix = Self { dir, next_number: AtomicUsize::new(0), key: String::new() };
        nix.key = nix.new_key("cache-1");
        nix
    }

    pub(crate) fn path(&self, relative: &str) -> PathBuf {
        self.dir.path().join(relative)
    }

    pub(crate) fn store_dir(&self) -> PathBuf {
        self.path("nix/store")
    }

    pub(crate) fn cache(&self) -> String {
        format!("file://{}", self.path("cache").display())
    }

    /// Generates a key pair and returns the public key. The secret key is written to `NAME.sec`.
    pub(crate) fn new_key(&self, name: &str) -> String {
        let secret = self.path(&format!("{name}.sec"));
        let public = self.path(&format!("{name}.pub"));
        let _ = fs::remove_file(&secret);
        self.run(
            "nix-store",
            &["--generate-binary-cache-key", name, path_str(&secret), path_str(&public)],
        );
        fs::read_to_string(public).expect("read the public key").trim().to_owned()
    }

    /// A Nix command that uses this store.
    pub(crate) fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command
            .env("HOME", self.path("home"))
            .env("NIX_CONF_DIR", self.path("etc"))
            .env("NIX_REMOTE", "");
        command
            .env("NIX_STORE_DIR", self.store_dir())
            .env("NIX_STATE_DIR", self.path("nix/var/nix"));
        command.env("NIX_LOG_DIR", self.path("nix/var/log/nix"));
        if program == "nix" {
            command.args(["--extra-experimental-features", "nix-command"]);
        }
        command
    }

    pub(crate) fn try_run(&self, program: &str, args: &[&str]) -> Output {
        let output = self.command(program).args(args).output();
        output.unwrap_or_else(|error| {
            panic!("{program}: {error}; `cargo xtask setup nix` installs it")
        })
    }

    /// Runs a Nix command on this store, and returns its stdout.
    pub(crate) fn run(&self, program: &str, args: &[&str]) -> String {
        let output = self.try_run(program, args);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{program} {args:?}: {stderr}");
        String::from_utf8(output.stdout).expect("text should be UTF-8").trim().to_owned()
    }

    /// Builds a release with unique content, and leaves it in the store.
    pub(crate) fn build(&self, recipe: &Recipe) -> String {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let expression = self.path("release.nix");
        let name = recipe.name.map_or(format!("web-{number}"), str::to_owned);
        let pad = recipe.pad.to_string();
        let mut args = vec!["--no-out-link", path_str(&expression), "--option", "sandbox", "false"];
        args.extend(["--option", "build-users-group", "", "--option", "substituters", ""]);
        args.extend([
            "--argstr",
            "name",
            &name,
            "--argstr",
            "pad",
            &pad,
            "--argstr",
            "script",
            &recipe.script,
        ]);
        args.extend(["--argstr", "serve", &recipe.serve, "--argstr", "migrate", &recipe.migrate]);
        if let Some(needs) = &recipe.needs {
            args.extend(["--argstr", "dep", needs]);
        }
        self.run("nix-build", &args)
    }

    /// Signs a path's closure.
    pub(crate) fn sign(&self, path: &str, key: &str) {
        let secret = self.path(&format!("{key}.sec"));
        self.run("nix", &["store", "sign", "-k", path_str(&secret), "-r", path]);
    }

    /// Copies a path's closure to the cache.
    pub(crate) fn publish(&self, path: &str) {
        let cache = format!("{}?compression=none&write-nar-listing=true", self.cache());
        self.run("nix", &["copy", "--to", &cache, path]);
    }

    /// Runs a Nix command that a message suggests, with the trusted key. Returns its stderr.
    pub(crate) fn run_advised(&self, command: &str, cache: &str, path: &str) -> String {
        let secret = self.path("cache-1.sec");
        let mut words = command.split(' ').map(|word| match word {
            "FILE" => path_str(&secret),
            "CACHE" => cache,
            "PATH" => path,
            word => word,
        });
        let program = words.next().expect("command should have a program");
        let output = self.try_run(program, &words.collect::<Vec<_>>());
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{command}: {stderr}");
        stderr
    }

    /// Runs the garbage collector.
    pub(crate) fn collect_garbage(&self) {
        self.run("nix-store", &["--gc"]);
    }

    /// Builds, signs and publishes a release, then deletes it from the store.
    pub(crate) fn build_into_cache(&self, recipe: &Recipe) -> String {
        let path = self.build(recipe);
        self.sign(&path, "cache-1");
        self.publish(&path);
        self.collect_garbage();
        assert!(!Path::new(&path).exists(), "{path} is still here");
        path
    }

    pub(crate) fn is_valid(&self, path: &str) -> bool {
        self.try_run("nix-store", &["--check-validity", path]).status.success()
    }

    /// Modifies a store path outside Nix.
    pub(crate) fn tamper(&self, path: &str) {
        use std::os::unix::fs::PermissionsExt as _;
        let bin = Path::new(path).join("bin");
        let serve = bin.join("serve");
        for entry in [&bin, &serve] {
            fs::set_permissions(entry, fs::Permissions::from_mode(0o755))
                .expect("modify the store path");
        }
        fs::write(&serve, "something else").expect("modify the store path");
    }
}

/// The Nix commands that a message has in backticks.
pub(crate) fn advised_commands(message: &str) -> Vec<&str> {
    message.split('`').skip(1).step_by(2).filter(|text| text.starts_with("nix ")).collect()
}

/// The hash part of a store path, which caches use in their file names.
pub(crate) fn hash(path: &str) -> &str {
    path.rsplit('/')
        .next()
        .and_then(|name| name.split_once('-'))
        .expect("store path should be valid")
        .0
}

pub(crate) fn path_str(path: &Path) -> &str {
    path.to_str().expect("path should be UTF-8")
}
