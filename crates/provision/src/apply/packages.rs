//! Finds and installs packages of a host's distribution.

use std::{
    thread,
    time::{Duration, Instant},
};

use crate::{HostError, Report, Request, Session, inspect::facts::Host, ssh::Fault};

/// How long to wait for apt's lock. A new cloud host may hold it to upgrade all of its packages at
/// its first boot.
const LOCK_TIMEOUT: Duration = Duration::from_secs(600);
const LOCK_INTERVAL: Duration = Duration::from_secs(3);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);

/// A package that no source of a host has.
pub(crate) struct MissingPackage {
    pub(crate) name: String,
    pub(crate) cause: String,
    pub(crate) remedy: String,
}

/// Returns the unavailable packages. With `may_refresh`, updates apt's lists before reporting one
/// as missing.
pub(crate) fn missing(
    session: &Session,
    host: &Host,
    names: &[&str],
    may_refresh: bool,
) -> Result<Vec<MissingPackage>, HostError> {
    let mut report = session.run(&host.ssh, "find packages", &[Request::FindPackages(names)])?;
    if may_refresh && report.get("missing").is_some() {
        session.progress(&format!("{}: updating its package lists", host.name()));
        report = run(
            session,
            host,
            "find packages",
            &[Request::RefreshPackages, Request::FindPackages(names)],
        )?;
    }
    let describe = |name: &str| match report.get("source-error").filter(|error| !error.is_empty()) {
        Some(error) => MissingPackage {
            name: name.to_owned(),
            cause: format!("it cannot find the package {name}: {error}"),
            remedy: "make `apt-get update` work there".to_owned(),
        },
        None => MissingPackage {
            name: name.to_owned(),
            cause: format!("its package sources have no {name}"),
            remedy: remedy(&host.facts.distribution, name),
        },
    };
    Ok(report.all("missing").map(describe).collect())
}

pub(crate) fn install(session: &Session, host: &Host, names: &[&str]) -> Result<(), HostError> {
    let names_text = names.join(" and ");
    session.progress(&format!("{}: installing {names_text} from its distribution", host.name()));
    let requests = [Request::RefreshPackages, Request::InstallPackages(names)];
    run(session, host, &format!("install {names_text}"), &requests).map(drop)
}

/// Repeats the requests while another program holds one of apt's locks. dnf waits by itself.
fn run(
    session: &Session,
    host: &Host,
    action: &str,
    requests: &[Request<'_>],
) -> Result<Report, HostError> {
    let started = Instant::now();
    let mut reported: Option<Instant> = None;
    loop {
        match session.run(&host.ssh, action, requests) {
            Err(error)
                if error.fault == Fault::PackagesLocked && started.elapsed() < LOCK_TIMEOUT => {}
            result => return result,
        }
        if reported.is_none_or(|at| at.elapsed() >= PROGRESS_INTERVAL) {
            session
                .progress(&format!("{}: waiting for another program that uses apt", host.name()));
            reported = Some(Instant::now());
        }
        thread::sleep(LOCK_INTERVAL);
    }
}

/// How to get a package that the distribution lacks. The repositories are those of Caddy's and
/// Docker's install pages.
fn remedy(distribution: &[String], package: &str) -> String {
    let is = |id: &str| distribution.iter().any(|it| it == id);
    let commands: &[&str] = match package {
        "caddy" if is("debian") => &[
            "apt-get install curl gpg",
            "curl -fsSL https://dl.cloudsmith.io/public/caddy/stable/gpg.key | gpg --dearmor -o /usr/share/keyrings/caddy-stable-archive-keyring.gpg",
            "curl -fsSL https://dl.cloudsmith.io/public/caddy/stable/debian.deb.txt -o /etc/apt/sources.list.d/caddy-stable.list",
        ],
        "caddy" if is("amzn") => {
            &["dnf install dnf-plugins-core", "dnf copr enable @caddy/caddy epel-9-$(uname -m)"]
        }
        "caddy" if is("rhel") || is("fedora") => {
            &["dnf install dnf-plugins-core", "dnf copr enable @caddy/caddy"]
        }
        "runc" if is("rhel") => &[
            "dnf install dnf-plugins-core",
            "dnf config-manager --add-repo https://download.docker.com/linux/rhel/docker-ce.repo",
            "dnf install containerd.io",
        ],
        _ => return format!("install {package} there yourself"),
    };
    format!(
        "run these there as root, and then repeat this command:\n    {}",
        commands.join("\n    ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn install_hint_depends_on_distribution() {
        for (ids, package, part) in [
            ("ubuntu debian", "caddy", "sources.list.d"),
            ("amzn fedora", "caddy", "epel-9"),
            ("rocky rhel centos fedora", "caddy", "copr enable"),
            ("rocky rhel centos fedora", "runc", "containerd.io"),
            ("arch", "caddy", "yourself"),
        ] {
            let ids: Vec<String> = ids.split(' ').map(str::to_owned).collect();
            assert!(remedy(&ids, package).contains(part), "{ids:?}");
        }
    }
}
