//! `cargo xtask setup`: installs the system packages that some tests and builds need, and prints
//! their names.
//!
//! Tasks such as `package`, `terraform`, `cargo lab` and `cargo verify --all` also install packages
//! through this module.

mod parts;

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;

use self::parts::{PARTS, Part};

/// A script that succeeds if Python is able to install moto.
pub(crate) const PYTHON_CHECK: &str =
    "import ensurepip, sys, venv; sys.exit(sys.version_info < (3, 10))";

/// Only the lab's hosts run cloud-init. The marker file keeps it from starting when this machine
/// boots.
const CLOUD_INIT: &str = "cloud-init";
const NO_CLOUD_INIT: &str = "/etc/cloud/cloud-init.disabled";
/// Only the lab's hosts run sshd. The marker file keeps it from starting here, even during
/// installation.
const SSH_SERVER: &str = "openssh-server";
const SSHD: &str = "/usr/sbin/sshd";
const NO_SSHD: &str = "/etc/ssh/sshd_not_to_be_run";
/// Packages that enable and start a system service of the same name. Tests run their own copies.
const SERVERS: [&str; 4] = ["docker-registry", "haproxy", "nginx", "postgresql"];

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The part to install [default: all].
    part: Option<String>,
    /// List the packages without installing them.
    #[arg(long)]
    list: bool,
}

impl Part {
    /// The programs that are missing or do not work.
    fn missing(&self) -> Vec<&'static str> {
        let mut missing = missing(self.programs);
        if let Some((program, args)) = self.check_command.split_first()
            && missing.is_empty()
            && !Command::new(program)
                .args(args)
                .output()
                .is_ok_and(|output| output.status.success())
        {
            missing.push(program);
        }
        missing
    }
}

pub(crate) fn setup(options: &Options) -> Result<ExitCode> {
    let wanted: Vec<&Part> = match &options.part {
        None => PARTS.iter().collect(),
        Some(name) => {
            let known = || PARTS.map(|part| part.name).join(", ");
            vec![
                PARTS
                    .iter()
                    .find(|part| part.name == name)
                    .with_context(|| format!("no part named {name:?}; there are {}", known()))?,
            ]
        }
    };
    for part in wanted {
        println!("{}: {}", part.name, part.about);
        let missing = part.missing();
        if missing.is_empty() {
            println!("  already installed");
            continue;
        }
        println!(
            "  needs the Debian packages {} for {}",
            part.packages.join(", "),
            missing.join(", ")
        );
        if !options.list {
            install(part.packages)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Installs a part unless it is already complete.
pub(crate) fn ensure(name: &str) -> Result<()> {
    if PARTS.iter().find(|part| part.name == name).is_some_and(|part| part.missing().is_empty()) {
        return Ok(());
    }
    setup(&Options { part: Some(name.to_owned()), list: false }).map(drop)
}

/// Which of these programs are not on the path.
pub(crate) fn missing<'p>(programs: &[&'p str]) -> Vec<&'p str> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs: Vec<PathBuf> = std::env::split_paths(&path).collect();
    let is_missing = |program: &&&str| !dirs.iter().any(|dir| dir.join(program).is_file());
    programs.iter().filter(is_missing).copied().collect()
}

/// Installs packages, and leaves none of their services running. A server that was already
/// installed is not touched.
fn install(packages: &[&str]) -> Result<()> {
    for (package, program, marker) in
        [(CLOUD_INIT, CLOUD_INIT, NO_CLOUD_INIT), (SSH_SERVER, SSHD, NO_SSHD)]
    {
        if !packages.contains(&package) || missing(&[program]).is_empty() {
            continue;
        }
        let file = Path::new(marker);
        println!("  writing {marker}, so that {package} does not start on this machine");
        let written =
            fs::create_dir_all(file.parent().unwrap_or(file)).and_then(|()| fs::write(file, ""));
        written.with_context(|| format!("write {marker}"))?;
    }
    let is_new =
        |name: &&str| packages.contains(name) && !Path::new("/etc/init.d").join(name).exists();
    let servers: Vec<&str> = SERVERS.into_iter().filter(is_new).collect();
    apt_install(packages)?;
    servers.into_iter().try_for_each(disable_service)
}

fn disable_service(name: &str) -> Result<()> {
    println!("  stopping and disabling the system service {name}");
    for (program, action) in [("invoke-rc.d", "stop"), ("update-rc.d", "disable")] {
        let status = Command::new(program).args([name, action]).status();
        let status = status.with_context(|| format!("run {program}"))?;
        ensure!(
            status.success(),
            "`{program} {name} {action}` failed with {status}: disable {name} by hand"
        );
    }
    Ok(())
}

/// Tries the existing package index first, to change the machine as little as possible.
fn apt_install(packages: &[&str]) -> Result<()> {
    // Recommended packages would set up services of the machine, which no test needs.
    let mut install = vec!["install", "--yes", "--quiet", "--no-install-recommends"];
    install.extend(packages);
    if apt_get(&install)? {
        return Ok(());
    }
    println!("  updating the package index");
    if !apt_get(&["update", "--quiet"])? || !apt_get(&install)? {
        bail!(
            "apt-get failed to install {}: see its output above; it needs root",
            packages.join(" ")
        );
    }
    Ok(())
}

/// Downloads a Debian package into `folder`, without its dependencies.
pub(crate) fn download(package: &str, folder: &Path) -> Result<()> {
    fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
    let attempt = || {
        let status = Command::new("apt-get")
            .args(["download", "--quiet", package])
            .current_dir(folder)
            .status();
        status.context("run apt-get").map(|status| status.success())
    };
    ensure!(
        attempt()? || apt_get(&["update", "--quiet"])? && attempt()?,
        "apt-get cannot download {package}"
    );
    Ok(())
}

/// Extracts a Debian package into `folder`, without its dependencies and without running its
/// scripts.
pub(crate) fn unpack(package: &str, folder: &Path) -> Result<()> {
    println!("unpacking the Debian package {package} in {}", folder.display());
    let downloads = folder.join("downloads");
    download(package, &downloads)?;
    for file in fs::read_dir(&downloads).with_context(|| format!("list {}", downloads.display()))? {
        let status =
            Command::new("dpkg-deb").arg("--extract").arg(file?.path()).arg(folder).status();
        ensure!(
            status.context("run dpkg-deb")?.success(),
            "cannot extract {package}: remove {}",
            folder.display()
        );
    }
    fs::remove_dir_all(&downloads).with_context(|| format!("remove {}", downloads.display()))
}

/// Runs `apt-get` with visible output, and returns whether it succeeded.
fn apt_get(args: &[&str]) -> Result<bool> {
    let status =
        Command::new("apt-get").args(args).env("DEBIAN_FRONTEND", "noninteractive").status();
    Ok(status.context("run apt-get")?.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_lists_programs_not_on_path() {
        assert_eq!(missing(&["sh", "no-such-program-here"]), ["no-such-program-here"]);
    }

    #[test]
    fn unknown_part_error_lists_valid_parts() {
        let options = Options { part: Some("nox".into()), list: true };
        let error = setup(&options).unwrap_err();
        assert!(error.to_string().contains("there are scripts, conformance, test, nix"), "{error}");
    }
}
