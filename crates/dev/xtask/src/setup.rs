//! `cargo xtask setup`: installs what some tests and packages need besides Rust, by name, and says what it installs. Nothing else is installed by any other
//! command, and these are the only ones that do it: `cargo xtask setup`, `package` and `terraform`, `cargo lab` and `cargo verify` with `--landing` or `--all`.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;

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

/// What some tests need.
struct Part {
    name: &'static str,
    about: &'static str,
    /// Debian's packages.
    packages: &'static [&'static str],
    /// Where these are, nothing is installed.
    programs: &'static [&'static str],
    /// And where this command succeeds; none where it is empty.
    works: &'static [&'static str],
}

const PARTS: [Part; 13] = [
    Part {
        name: "scripts",
        about: "ShellCheck, Flake8 and mypy, for the scripts",
        packages: &["shellcheck", "flake8", "mypy", "python3-cryptography"],
        programs: &["shellcheck", "flake8", "mypy"],
        works: &[],
    },
    Part {
        name: "conformance",
        about: "Python with venv and pip, for the comparison of fakeaws with moto (`cargo xtask conformance`)",
        packages: &["python3-venv"],
        programs: &["python3"],
        works: &["python3", "-c", PYTHON_WORKS],
    },
    Part {
        name: "test",
        about: "OpenSSH, curl, jq, nftables, zstd, and Python with gRPC, for the tests of signatures, access, userdata, examples and benchmarks",
        packages: &[
            "openssh-client",
            SSH_SERVER,
            "curl",
            "iproute2",
            "jq",
            "nftables",
            "openssl",
            "protobuf-compiler",
            "python3",
            "python3-cryptography",
            "python3-grpcio",
            "python3-protobuf",
            "zstd",
        ],
        programs: &["ssh-keygen", SSHD, "curl", "ip", "jq", "nft", "openssl", "protoc", "python3", "zstd"],
        works: &["/usr/bin/python3", "-c", "import cryptography, google.protobuf, grpc"],
    },
    Part {
        name: "nix",
        about: "Nix and OpenSSH's client, for the tests of releases that are store paths (`cargo xtask nix`)",
        packages: &["nix-bin", "openssh-client", "shellcheck"],
        programs: &["nix", "nix-store", "nix-build", "nix-daemon", "ssh-keygen", "shellcheck"],
        works: &[],
    },
    Part {
        name: "proxies",
        about: "HAProxy and nginx, for the tests of load balancers (`cargo verify --only proxies`)",
        packages: &["haproxy", "nginx", "util-linux"],
        programs: &["/usr/sbin/haproxy", "/usr/sbin/nginx", "flock", "setpriv"],
        works: &[],
    },
    Part {
        name: "databases",
        about: "PostgreSQL, curl, HAProxy, Rails, and Python with venv, for the tests of migrations (`cargo verify --only databases`)",
        packages: &[
            "postgresql",
            "curl",
            "python3-venv",
            "haproxy",
            "ruby-bundler",
            "ruby-railties",
            "ruby-activerecord",
            "ruby-pg",
            "ruby-delayed-job-active-record",
            "puma",
        ],
        programs: &[
            "/usr/bin/pg_ctlcluster",
            "/usr/bin/psql",
            "/usr/bin/curl",
            "/usr/sbin/haproxy",
            "/usr/bin/bundle",
            "/usr/bin/rails",
            "/usr/bin/puma",
        ],
        works: &["/usr/bin/python3", "-c", PYTHON_WORKS],
    },
    Part {
        name: "images",
        about: "runc, skopeo, umoci, a registry and BusyBox, for the tests of container images (`cargo verify --only images`)",
        packages: &[
            "runc",
            "skopeo",
            "umoci",
            "docker-registry",
            "debootstrap",
            "busybox-static",
            "nftables",
            "iproute2",
            "curl",
            "binutils",
            "openssh-client",
        ],
        programs: &[
            "runc",
            "skopeo",
            "umoci",
            "docker-registry",
            "debootstrap",
            "busybox",
            "nft",
            "ip",
            "curl",
            "strip",
            "ssh-keygen",
        ],
        works: &[],
    },
    Part {
        name: "monitoring",
        about: "Chromium and its driver, for the tests of the web page (`cargo verify --only monitoring`)",
        packages: &["chromium", "chromium-driver"],
        programs: &["chromium", "chromedriver"],
        works: &[],
    },
    Part {
        name: "lab",
        about: "Nix, HAProxy, cloud-init, OpenSSH, sudo, pebble, buildah, debootstrap, PostgreSQL, grub-editenv, the command line of AWS, and what makes hosts and networks of namespaces (`cargo lab`)",
        packages: &[
            "nix-bin",
            "haproxy",
            "iproute2",
            "nftables",
            "systemd-container",
            "util-linux",
            CLOUD_INIT,
            "curl",
            "binutils",
            "awscli",
            "jq",
            "shellcheck",
            SSH_SERVER,
            "sudo",
            "dbus",
            "grub-common",
            "pebble",
            "openssl",
            // Caddy's package needs these two, and the lab's hosts cannot download them.
            "libnss3-tools",
            "media-types",
            "buildah",
            "debootstrap",
            "postgresql",
        ],
        programs: &[
            "buildah",
            "debootstrap",
            "/usr/bin/pg_ctlcluster",
            "pebble",
            "openssl",
            "certutil",
            "nix",
            "nix-store",
            "nix-build",
            "haproxy",
            "ip",
            "nft",
            "systemd-nspawn",
            "unshare",
            "nsenter",
            CLOUD_INIT,
            "curl",
            "strip",
            "shellcheck",
            // There: the lab's hosts have no other folder of it.
            "/usr/bin/aws",
            "/usr/bin/jq",
            "/usr/bin/sudo",
            "/usr/bin/dbus-daemon",
            "/usr/bin/grub-editenv",
            SSHD,
        ],
        works: &[],
    },
    Part {
        name: "package",
        about: "Python with venv and pip, and binutils, to make packages (`cargo xtask package`)",
        packages: &["python3-venv", "binutils"],
        programs: &["python3", "objdump", "strip"],
        works: &["python3", "-c", PYTHON_WORKS],
    },
    Part {
        name: "trial",
        about: "what makes and starts a Debian in a container, to try packages in (`cargo xtask package --try`)",
        packages: &["mmdebstrap", "systemd-container"],
        programs: &["mmdebstrap", "systemd-nspawn"],
        works: &[],
    },
    Part {
        name: "boot",
        about: "qemu, OVMF, GRUB's files, systemd and Nix, for trial boots (`cargo verify --only boot`)",
        packages: &[
            "qemu-system-x86",
            "grub-pc-bin",
            "e2fsprogs",
            "systemd",
            "nix-bin",
            "binutils",
            "ovmf",
            "mtools",
            "fdisk",
        ],
        programs: &[
            "qemu-system-x86_64",
            "/usr/lib/grub/i386-pc/boot.img",
            "/usr/sbin/mkfs.ext4",
            "systemd-run",
            "nix-env",
            "strip",
            "/usr/share/OVMF/OVMF_CODE_4M.fd",
            "mformat",
            "/usr/sbin/sfdisk",
        ],
        works: &[],
    },
    Part {
        name: "guest",
        about: "qemu and mmdebstrap, for a virtual Debian host (`cargo verify --only guest`)",
        packages: &["qemu-system-x86", "mmdebstrap", "e2fsprogs", "binutils", "curl"],
        programs: &["qemu-system-x86_64", "mmdebstrap", "/usr/sbin/mkfs.ext4", "strip", "curl"],
        works: &[],
    },
];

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
