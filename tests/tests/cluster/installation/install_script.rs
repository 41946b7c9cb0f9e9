//! `packaging/install.sh`, against a local web server.

use std::{
    env::{self, consts::ARCH},
    fs,
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
    process::Command,
};

use anyhow::{Result, ensure};
use tempfile::TempDir;
use tests::{Certificate, FileServer};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/install.sh");

struct DownloadSite {
    dir: TempDir,
    files: FileServer,
}

impl DownloadSite {
    async fn start(has_tls: bool) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let certificate = Certificate::new()?;
        fs::write(dir.path().join("ca.pem"), certificate.pem())?;
        let files = if has_tls {
            FileServer::start_tls(&certificate).await?
        } else {
            FileServer::start().await?
        };
        Ok(Self { dir, files })
    }

    fn prefix(&self) -> PathBuf {
        self.dir.path().join("my programs")
    }

    /// Publishes a tarball in the layout of `cargo xtask package`, and returns its checksum. Its
    /// CLI runs `body`.
    fn publish(&self, architecture: &str, body: &str) -> Result<String> {
        let dir = self.dir.path();
        let name = format!("deployinator-9.0.0-{architecture}.tar.gz");
        let program = dir.join("deployinator-9.0.0/bin/deployinator");
        fs::create_dir_all(dir.join("deployinator-9.0.0/bin"))?;
        fs::write(&program, format!("#!/bin/sh\n{body}\n"))?;
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
        let pack = format!("tar -czf {name} deployinator-9.0.0 && sha256sum {name} > SHA256SUMS");
        ensure!(Command::new("sh").args(["-c", &pack]).current_dir(dir).status()?.success());
        self.files.put(&dir.join(name))?;
        self.files.put(&dir.join("SHA256SUMS"))?;
        Ok(fs::read_to_string(dir.join("SHA256SUMS"))?[..64].to_owned())
    }

    /// Simulates macOS on Apple silicon, with stub tools that reject GNU options or format their
    /// output like BSD tools.
    fn pretend_macos(&self) -> Result<()> {
        let tools = self.dir.path().join("tools");
        let path = env::var("PATH")?;
        fs::create_dir(&tools)?;
        for (name, body) in [
            ("uname", r#"if [ "$1" = -s ]; then echo Darwin; else echo arm64; fi"#),
            ("sha256sum", "exit 127"),
            ("shasum", r#"[ "$*" = '-a 256' ] && sha256sum"#),
            ("mv", r#"[ "$1" = -f ] && mv "$@""#),
            ("wc", r#"printf '%8s\n' "$(wc "$@")""#),
        ] {
            fs::write(tools.join(name), format!("#!/bin/sh\nPATH='{path}'\n{body}\n"))?;
            fs::set_permissions(tools.join(name), fs::Permissions::from_mode(0o755))?;
        }
        Ok(())
    }

    async fn install(&self, options: &[&str], code: i32, text: &str) -> Result<()> {
        let mut script = tokio::process::Command::new("sh");
        script.args([SCRIPT, "--url", &format!("{}/releases/", self.files.url()), "--prefix"]);
        let path = format!("{}/tools:{}", self.dir.path().display(), env::var("PATH")?);
        script.arg(self.prefix()).args(options).env_clear().env("PATH", path);
        script.env("HOME", self.dir.path()).env("CURL_CA_BUNDLE", self.dir.path().join("ca.pem"));
        let output = script.output().await?;
        let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(
            output.status.code() == Some(code) && printed.contains(text),
            "{}: {printed}",
            output.status
        );
        Ok(())
    }

    /// Returns the content of the installed CLI. Fails if the script has left temporary files in
    /// the prefix.
    fn installed_cli(&self) -> Result<String> {
        ensure!(fs::read_dir(self.prefix())?.count() == 1, "temporary files are left");
        Ok(fs::read_to_string(self.prefix().join("bin/deployinator"))?)
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn only_verified_working_tarballs_are_installed() -> Result<()> {
    let site = DownloadSite::start(true).await?;
    site.install(&[], 69, "cannot download SHA256SUMS").await?;
    site.publish("other", "echo foreign")?;
    site.install(&[], 69, "lists no tarball").await?;
    site.publish(ARCH, "echo first")?;
    site.install(&[], 0, "installed first in").await?;

    site.publish(ARCH, "exit 127")?;
    site.install(&[], 69, "do not run on this machine").await?;
    // The server now has the checksums of another tarball.
    let sums = site.dir.path().join("SHA256SUMS");
    let outdated = fs::read(&sums)?;
    site.publish(ARCH, "echo second")?;
    fs::write(&sums, outdated)?;
    site.files.put(&sums)?;
    site.install(&[], 65, "nothing was installed").await?;
    let sum = site.publish(ARCH, "echo second")?;
    site.install(&["--sha256", &"0".repeat(64)], 65, &sum).await?;
    assert!(site.installed_cli()?.contains("first"));

    site.install(&[], 0, "installed second in").await?;
    assert!(site.installed_cli()?.contains("second"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn plain_http_needs_a_checksum() -> Result<()> {
    let site = DownloadSite::start(false).await?;
    let sum = site.publish(ARCH, "echo first")?;
    site.install(&[], 64, "is not authenticated").await?;
    site.install(&["--sha256"], 64, "needs a value").await?;
    assert_eq!(site.files.request_count(), 0);
    site.install(&[&format!("--sha256={}", sum.to_uppercase())], 0, "installed first").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn linux_and_macos_install_only_their_own_tarballs() -> Result<()> {
    let site = DownloadSite::start(true).await?;
    site.publish(&format!("{ARCH}-darwin"), "echo mac")?;
    site.install(&[], 69, "lists no tarball").await?;

    site.pretend_macos()?;
    site.publish("aarch64", "echo linux")?;
    site.install(&[], 69, "lists no tarball for aarch64-darwin").await?;
    for version in ["first", "second"] {
        site.publish("aarch64-darwin", &format!("echo {version}"))?;
        site.install(&[], 0, &format!("installed {version} in")).await?;
        assert!(site.installed_cli()?.contains(version));
    }
    site.install(&["--sha256", &"0".repeat(64)], 65, "nothing was installed").await
}
