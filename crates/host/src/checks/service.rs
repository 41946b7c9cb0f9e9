//! Checks of one service's settings against this host, for `deployinatord check` and dry runs.

use std::{net::SocketAddr, ops::RangeInclusive, path::Path};

use config::{Programs, Service, Settings, Store};
use model::{Release, ServiceName};
use ports::ProbeSpec;
use supervisor::{
    account,
    cgroup::{self, CgroupError, Delegation},
};

use super::{Directories, Findings};
use crate::{instances, ledger, resolved::Resolver, signatures, store::HostStore};

/// Warnings about the directories that all services use.
#[must_use]
pub fn directory_warnings(settings: &Settings) -> Vec<String> {
    super::check_directories(&directories(settings)).all().collect()
}

/// Warnings about each service.
#[must_use]
pub fn warnings(settings: &Settings, cgroups: Result<&Delegation, &CgroupError>) -> Vec<String> {
    let service_warnings = |(name, service)| {
        let findings = check_service(settings, name, service)
            .all()
            .chain(signatures::warnings(settings, name));
        let findings = findings.chain(beside_warnings(service, super::outgoing_ports()));
        let findings = findings.map(|text| format!("service {name}: {text}"));
        findings.chain(limit_warnings(name, &service.programs, cgroups)).collect::<Vec<_>>()
    };
    let system_warnings = signatures::warnings(settings, &ServiceName::system());
    settings
        .services
        .iter()
        .flat_map(service_warnings)
        .chain(system_warnings.iter().map(|text| format!("system: {text}")))
        .collect()
}

/// The first problem that is certain to keep this host from starting the release. The release's
/// programs are checked only if the host has its files.
#[must_use]
pub fn obstacle(
    settings: &Settings,
    store: &HostStore,
    name: &ServiceName,
    release: &Release,
) -> Option<String> {
    let service = settings.services.get(name)?;
    let root = super::local_copy(store, &Resolver::new(settings, name, service), release);
    let release = check_release(settings, name, service, (release, &root), release.migrates);
    let findings = super::check_directories(&directories(settings))
        .and(check_service(settings, name, service))
        .and(release);
    findings.obstacles.into_iter().next()
}

/// The release and state directories of this host.
pub(crate) fn directories(settings: &Settings) -> Directories {
    let state = settings.agent.state_dir.clone();
    let releases = match &settings.store {
        Store::Directory { .. } => state.join("releases"),
        Store::Nix(nix) => nix.store_dir.clone(),
    };
    Directories { releases, state }
}

/// The listen addresses of a service's instances.
pub(crate) fn addresses(service: &Service) -> Vec<SocketAddr> {
    let instances = 0..service.port().map_or(0, |_| usize::from(service.instances));
    instances.map(|instance| instances::address_of(service.address, instance)).collect()
}

fn check_release(
    settings: &Settings,
    name: &ServiceName,
    service: &Service,
    (release, root): (&Release, &Path),
    migrates: bool,
) -> Findings {
    let findings =
        super::check_release(&Resolver::new(settings, name, service), release, root, migrates);
    findings.and(
        super::definition::obstacle(
            settings,
            name,
            release,
            &super::definition::PushOptions::default(),
        )
        .map(Findings::obstacle)
        .unwrap_or_default(),
    )
}

fn check_service(settings: &Settings, name: &ServiceName, service: &Service) -> Findings {
    let directories = directories(settings);
    let findings = super::check_host(&service.programs, &directories);
    let dir = ledger::service_dir(&directories.state, name);
    // Without the ledger, the service's own listener cannot be told from a foreign one.
    let Ok(ledger) = ledger::load(&dir) else { return findings };
    match &ledger.serving {
        Some(release) => {
            let root = directories.releases.join(release.id.as_str());
            findings.and(check_release(settings, name, service, (release, &root), false))
        }
        None if ledger.change.is_none() => {
            let taken =
                super::listeners_at(&addresses(service)).into_iter().map(super::with_owner).next();
            let probes_port = matches!(&service.probe, Some(probe) if !matches!(probe, ProbeSpec::Command { .. }));
            let needs_port =
                probes_port || service.programs.holds_socket || service.balancer.is_some();
            findings.and(match taken {
                Some(listener)
                    if needs_port
                        && !listener.is_passed_to_service(
                            service.programs.holds_socket.then_some(&dir),
                        ) =>
                {
                    Findings::obstacle(super::port_taken_message(&listener))
                }
                Some(listener) => Findings::warning(super::port_taken_message(&listener)),
                None => Findings::default(),
            })
        }
        None => findings,
    }
}

/// Warns of problems with a second port that would only show later. `outgoing` is the kernel's
/// ephemeral port range.
fn beside_warnings(service: &Service, outgoing: Option<RangeInclusive<u16>>) -> Vec<String> {
    let Some(beside) = service.beside else { return Vec::new() };
    let port = service.address.port();
    let names_port =
        |arg: &String| arg.split(|c: char| !c.is_ascii_digit()).any(|it| it == port.to_string());
    let has_fixed_port = matches!(&service.probe, Some(ProbeSpec::Command { argv, .. }) if argv.iter().any(names_port));
    let probe_warning = has_fixed_port.then(|| {
        format!("the probe's command names port {port}, so the old release would answer the new one's probe: use $PORT in a script, or under sh -c")
    });
    let ports = || (beside..=u16::MAX).take(service.instances.into());
    let ephemeral_warning = outgoing.filter(|range| ports().any(|port| range.contains(&port))).map(|range| {
        let (first, last) = range.into_inner();
        format!(
            "an outgoing connection can take the port of beside = {beside}, which would block the next rollout: choose a port outside {first} to {last} (net.ipv4.ip_local_port_range)"
        )
    });
    probe_warning.into_iter().chain(ephemeral_warning).collect()
}

fn limit_warnings(
    name: &ServiceName,
    programs: &Programs,
    cgroups: Result<&Delegation, &CgroupError>,
) -> Vec<String> {
    let (enforced, unenforced) = cgroup::enforceable(&programs.limits, cgroups);
    let uncounted =
        enforced.processes.is_some() && !cgroups.is_ok_and(Delegation::counts_processes);
    let uncounted = uncounted.then(|| process_limit_warning(programs)).flatten();
    unenforced.into_iter().chain(uncounted).map(|text| format!("service {name}: {text}")).collect()
}

/// Explains the effect of `limits.processes` when no cgroup counts the service's processes. `None`
/// if the service has its own user.
fn process_limit_warning(programs: &Programs) -> Option<String> {
    let login = account::resolve(programs.user.as_deref(), programs.group.as_deref()).ok()?;
    let uid = login
        .as_ref()
        .map_or_else(|| rustix::process::geteuid().as_raw(), |login| login.account.uid);
    let why = match uid {
        0 => "is not enforced: without a cgroup, the kernel does not limit the processes of root",
        _ if login.is_none() => {
            "counts all processes of the agent's user, including the agent itself"
        }
        _ => return None,
    };
    Some(format!("limits.processes {why}; give the service its own user"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn settings(state_dir: &Path, service: &str) -> Settings {
        let text =
            format!("[agent]\nstate_dir = {state_dir:?}\n[service.web]\nport = 9\n{service}");
        let sources = [
            ("1.toml".to_owned(), config::EXAMPLE.replace("user = \"web\"\n", "")),
            ("2.toml".to_owned(), text),
        ];
        config::parse("test", &sources).unwrap()
    }

    #[test]
    fn ephemeral_second_port_and_fixed_probe_port_warn() {
        let warnings_for = |beside: u16, script: &str| {
            let settings =
                settings(Path::new("/state"), &format!("beside = {beside}\ninstances = 2"));
            let argv = ["/bin/sh", "-c", script].map(String::from).into();
            let probe = Some(ProbeSpec::Command { argv, timeout: Duration::from_secs(1) });
            let web = settings.services[&"web".parse::<ServiceName>().unwrap()].clone();
            beside_warnings(&Service { probe, ..web }, Some(500..=600)).concat()
        };
        assert_eq!(warnings_for(498, "curl localhost:$PORT/v19"), "");
        assert!(warnings_for(499, "true").contains("outside 500 to 600"));
        assert!(warnings_for(498, "curl localhost:9/health").contains("names port 9"));
        assert!(crate::checks::outgoing_ports().is_some_and(|ports| !ports.is_empty()));
    }

    #[test]
    fn unenforced_limits_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        let settings =
            settings(dir.path(), "limits = { memory_bytes = 1073741824, processes = 9 }\n");
        let (name, service) =
            settings.services.iter().find(|(name, _)| name.as_str() == "web").unwrap();
        let findings = limit_warnings(name, &service.programs, Err(&CgroupError::Missing));
        let [memory, processes] = &findings[..] else { panic!("{findings:?}") };
        let message =
            "service web: limits.memory_bytes is not enforced: this system does not have cgroup v2";
        assert_eq!(memory, message);
        let advice = "give the service its own user";
        assert!(
            processes.starts_with("service web: limits.processes ") && processes.ends_with(advice),
            "{processes}"
        );
    }

    #[test]
    #[ignore = "needs root"]
    fn the_process_limit_does_not_apply_to_root() {
        if !rustix::process::geteuid().is_root() {
            return eprintln!("skipped: it needs root");
        }
        let dir = tempfile::tempdir().unwrap();
        let warnings_for = |user: &str| {
            let settings =
                settings(dir.path(), &format!("limits = {{ processes = 9 }}\nuser = \"{user}\"\n"));
            let (name, service) =
                settings.services.iter().find(|(name, _)| name.as_str() == "web").unwrap();
            limit_warnings(name, &service.programs, Err(&CgroupError::Missing))
        };
        let message = warnings_for("root");
        assert!(
            message.len() == 1 && message[0].contains("does not limit the processes of root"),
            "{message:?}"
        );
        assert_eq!(warnings_for("nobody"), [""; 0], "its own user's processes are counted");
    }
}
