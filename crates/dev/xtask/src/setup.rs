//! `cargo xtask setup`: installs what some tests and packages need besides Rust, by name, and says what it installs. Nothing else is installed by any other
//! command, and these are the only ones that do it: `cargo xtask setup`, `package` and `terraform`, `cargo lab` and `cargo verify` with `--landing` or `--all`.

mod parts;

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;

use self::parts::{PARTS, Part};

/// What Python has to say yes to, so that moto can be installed.
pub(crate) const PYTHON_WORKS: &str = "import ensurepip, sys, venv; sys.exit(sys.version_info < (3, 10))";

/// Sets up the lab's hosts. On this machine it is to do nothing: where this file is, it does not begin at a boot.
const CLOUD_INIT: &str = "cloud-init";
const NO_CLOUD_INIT: &str = "/etc/cloud/cloud-init.disabled";
/// Only the lab's hosts run sshd. With this file, the system's service and socket never start, not even during installation.
const SSH_SERVER: &str = "openssh-server";
const SSHD: &str = "/usr/sbin/sshd";
const NO_SSHD: &str = "/etc/ssh/sshd_not_to_be_run";
/// Packages that enable and start a system service of the same name. Tests run their own copies.
const SERVERS: [&str; 4] = ["docker-registry", "haproxy", "nginx", "postgresql"];

/// Which part is set up.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The part; without one, all of them.
    part: Option<String>,
    /// Only say what would be installed.
    #[arg(long)]
    list: bool,
}

impl Part {
    /// What of it is not here.
    fn missing(&self) -> Vec<&'static str> {
        let mut missing = missing(self.programs);
        if let Some((program, words)) = self.works.split_first()
            && missing.is_empty()
            && !Command::new(program).args(words).output().is_ok_and(|said| said.status.success())
        {
            missing.push(program);
        }
        missing
    }
}

/// Installs what is missing.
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
            println!("  is here already");
            continue;
        }
        println!("  installs the Debian packages {} for {}", part.packages.join(", "), missing.join(", "));
        if !options.list {
            install(part.packages)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Installs what is missing of a part, and says so.
pub(crate) fn ensure(name: &str) -> Result<()> {
    if PARTS.iter().find(|part| part.name == name).is_some_and(|part| part.missing().is_empty()) {
        return Ok(());
    }
    setup(&Options { part: Some(name.to_owned()), list: false }).map(drop)
}

/// Which of these programs are not on the path.
pub(crate) fn missing<'p>(programs: &[&'p str]) -> Vec<&'p str> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let places: Vec<PathBuf> = std::env::split_paths(&path).collect();
    let is_here = |program: &&&str| !places.iter().any(|place| place.join(program).is_file());
    programs.iter().filter(is_here).copied().collect()
}

/// Installs packages, and leaves none of their services running. A server that was already installed is not touched.
fn install(packages: &[&str]) -> Result<()> {
    for (package, program, marker) in [(CLOUD_INIT, CLOUD_INIT, NO_CLOUD_INIT), (SSH_SERVER, SSHD, NO_SSHD)] {
        if !packages.contains(&package) || missing(&[program]).is_empty() {
            continue;
        }
        let file = Path::new(marker);
        println!("  writes {marker}, so that {package} does not start on this machine");
        let written = fs::create_dir_all(file.parent().unwrap_or(file)).and_then(|()| fs::write(file, ""));
        written.with_context(|| format!("write {marker}"))?;
    }
    let is_new = |name: &&str| packages.contains(name) && !Path::new("/etc/init.d").join(name).exists();
    let servers: Vec<&str> = SERVERS.into_iter().filter(is_new).collect();
    apt_install(packages)?;
    servers.into_iter().try_for_each(disable_service)
}

fn disable_service(name: &str) -> Result<()> {
    println!("  stops and disables the system service {name}");
    for (program, action) in [("invoke-rc.d", "stop"), ("update-rc.d", "disable")] {
        let status = Command::new(program).args([name, action]).status();
        let status = status.with_context(|| format!("run {program}"))?;
        ensure!(status.success(), "`{program} {name} {action}` ended with {status}: disable {name} by hand");
    }
    Ok(())
}

/// Tries with the list of packages that is here before it fetches another one, which changes more of the machine.
fn apt_install(packages: &[&str]) -> Result<()> {
    // Recommended packages would set up services of the machine, which no test needs.
    let mut install = vec!["install", "--yes", "--quiet", "--no-install-recommends"];
    install.extend(packages);
    if apt_get(&install)? {
        return Ok(());
    }
    println!("  fetches a newer list of packages");
    if !apt_get(&["update", "--quiet"])? || !apt_get(&install)? {
        bail!("apt-get does not install {}: what it said is above; it needs root", packages.join(" "));
    }
    Ok(())
}

/// Downloads a Debian package into `folder`, without its dependencies.
pub(crate) fn download(package: &str, folder: &Path) -> Result<()> {
    fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
    let attempt = || {
        let status =
            Command::new("apt-get").args(["download", "--quiet", package]).current_dir(folder).status();
        status.context("run apt-get").map(|status| status.success())
    };
    ensure!(
        attempt()? || apt_get(&["update", "--quiet"])? && attempt()?,
        "apt-get cannot download {package}"
    );
    Ok(())
}

/// Extracts a Debian package into `folder`, without its dependencies and without running its scripts.
pub(crate) fn unpack(package: &str, folder: &Path) -> Result<()> {
    println!("unpacking the Debian package {package} in {}", folder.display());
    let downloads = folder.join("downloads");
    download(package, &downloads)?;
    for file in fs::read_dir(&downloads).with_context(|| format!("list {}", downloads.display()))? {
        let status = Command::new("dpkg-deb").arg("--extract").arg(file?.path()).arg(folder).status();
        ensure!(
            status.context("run dpkg-deb")?.success(),
            "cannot extract {package}: remove {}",
            folder.display()
        );
    }
    fs::remove_dir_all(&downloads).with_context(|| format!("remove {}", downloads.display()))
}

/// Runs `apt-get`, whose output is shown; `false` where it failed.
fn apt_get(words: &[&str]) -> Result<bool> {
    let status = Command::new("apt-get").args(words).env("DEBIAN_FRONTEND", "noninteractive").status();
    Ok(status.context("run apt-get")?.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_not_on_the_path_is_missing() {
        assert_eq!(missing(&["sh", "no-such-program-here"]), ["no-such-program-here"]);
    }

    #[test]
    fn a_part_that_is_not_known_is_refused_with_those_that_are() {
        let options = Options { part: Some("nox".into()), list: true };
        let error = setup(&options).expect_err("it was set up");
        assert!(error.to_string().contains("there are scripts, conformance, test, nix"), "{error}");
    }
}
