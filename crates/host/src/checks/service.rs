//! Checks of one service's settings against this host, for `deployinatord check` and dry runs.

use std::{net::SocketAddr, ops::RangeInclusive, path::Path};

use config::{Programs, Service, Settings, Store};
use model::ServiceName;
use ports::ProbeSpec;
use supervisor::{
    account,
    cgroup::{self, Delegation, NoCgroups},
};

use super::{Found, Places};
use crate::{environment, instances, ledger, signatures};

/// Warnings about the directories that all services use.
#[must_use]
pub fn directory_warnings(settings: &Settings) -> Vec<String> {
    super::at_places(&places(settings)).all().collect()
}

/// Warnings about each service.
#[must_use]
pub fn warnings(settings: &Settings) -> Vec<String> {
    let cgroups = Delegation::find();
    let of_service = |(name, service)| {
        let found = about_service(settings, name, service).all().chain(signatures::warnings(settings, name));
        let found = found.chain(about_beside(service, super::outgoing_ports()));
        let found = found.map(|text| format!("service {name}: {text}"));
        found.chain(about_limits(name, &service.programs, cgroups.as_ref())).collect::<Vec<_>>()
    };
    settings.services.iter().flat_map(of_service).collect()
}

/// What would keep this host from starting a release of a service for certain, whose directory is `root`; the worst first.
#[must_use]
pub fn obstacle(settings: &Settings, name: &ServiceName, root: &Path, migrates: bool) -> Option<String> {
    let service = settings.services.get(name)?;
    let variables = environment::of(&settings.agent.host, name, service);
    let release = super::at_release(&service.programs, &variables, root, migrates);
    let found = super::at_places(&places(settings)).and(about_service(settings, name, service)).and(release);
    found.obstacles.into_iter().next()
}

/// Where releases are, and what a start writes to.
pub(crate) fn places(settings: &Settings) -> Places {
    let state = settings.agent.state_dir.clone();
    let releases = match &settings.store {
        Store::Directory { .. } => state.join("releases"),
        Store::Nix(nix) => nix.store_dir.clone(),
    };
    Places { releases, state }
}

/// Where the instances of a service are to listen.
pub(crate) fn addresses(service: &Service) -> Vec<SocketAddr> {
    let instances = 0..service.port().map_or(0, |_| usize::from(service.instances));
    instances.map(|instance| instances::address_of(service.address, instance)).collect()
}

fn about_service(settings: &Settings, name: &ServiceName, service: &Service) -> Found {
    let places = places(settings);
    let found = super::at_host(&service.programs, &places);
    let dir = ledger::service_dir(&places.state, name);
    // Who may not read it cannot tell the service's own listener from another.
    let Ok(known) = ledger::load(&dir) else { return found };
    match &known.serving {
        Some(release) => {
            let variables = environment::of(&settings.agent.host, name, service);
            let root = places.releases.join(release.id.as_str());
            found.and(super::at_release(&service.programs, &variables, &root, false))
        }
        None if known.change.is_none() => {
            let taken = super::of_ports(&addresses(service)).into_iter().map(super::owned).next();
            let asked = matches!(&service.probe, Some(probe) if !matches!(probe, ProbeSpec::Command { .. }));
            let certain = asked || service.programs.holds_socket || service.balancer.is_some();
            found.and(match taken {
                Some(by) if certain && !by.is_handed_on(service.programs.holds_socket.then_some(&dir)) => {
                    Found::obstacle(super::taken(&by))
                }
                Some(by) => Found::doubt(super::taken(&by)),
                None => Found::default(),
            })
        }
        None => found,
    }
}

/// What goes wrong with a second port only later. `outgoing` are the ports that the kernel gives to connections.
fn about_beside(service: &Service, outgoing: Option<RangeInclusive<u16>>) -> Vec<String> {
    let Some(beside) = service.beside else { return Vec::new() };
    let port = service.address.port();
    let names_port =
        |word: &String| word.split(|c: char| !c.is_ascii_digit()).any(|it| it == port.to_string());
    let fixed =
        matches!(&service.probe, Some(ProbeSpec::Command { argv, .. }) if argv.iter().any(names_port));
    let fixed = fixed.then(|| {
        format!("the probe's command names port {port}, where the old release answers for the new one: use $PORT in a script, or under sh -c")
    });
    let ports = || (beside..=u16::MAX).take(service.instances.into());
    let contested = outgoing.filter(|range| ports().any(|port| range.contains(&port))).map(|range| {
        let (first, last) = range.into_inner();
        format!(
            "an outgoing connection can take the port of beside = {beside}, which holds the next rollout: choose one outside {first} to {last} (net.ipv4.ip_local_port_range)"
        )
    });
    fixed.into_iter().chain(contested).collect()
}

fn about_limits(
    name: &ServiceName,
    programs: &Programs,
    cgroups: Result<&Delegation, &NoCgroups>,
) -> Vec<String> {
    let (kept, lost) = cgroup::enforceable(&programs.limits, cgroups);
    let uncounted = kept.processes.is_some() && !cgroups.is_ok_and(Delegation::counts_processes);
    let uncounted = uncounted.then(|| whose_processes_count(programs)).flatten();
    lost.into_iter().chain(uncounted).map(|text| format!("service {name}: {text}")).collect()
}

/// What `limits.processes` comes to where no cgroup counts the processes of the service; nothing where it has a user of its own.
fn whose_processes_count(programs: &Programs) -> Option<String> {
    let login = account::resolve(programs.user.as_deref(), programs.group.as_deref()).ok()?;
    let uid = login.as_ref().map_or_else(|| rustix::process::geteuid().as_raw(), |login| login.account.uid);
    let why = match uid {
        0 => "is not kept: without a cgroup that counts them the kernel holds root to no number of processes",
        _ if login.is_none() => "counts all processes of the agent's user, the agent's own among them",
        _ => return None,
    };
    Some(format!("limits.processes {why}; give the service a user of its own"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn settings(state_dir: &Path, service: &str) -> Settings {
        let text = format!("[agent]\nstate_dir = {state_dir:?}\n[service.web]\nport = 9\n{service}");
        let sources = [
            ("1.toml".to_owned(), config::EXAMPLE.replace("user = \"web\"\n", "")),
            ("2.toml".to_owned(), text),
        ];
        config::parse("test", &sources).unwrap()
    }

    #[test]
    fn a_second_port_is_warned_of_where_connections_take_it_or_the_probe_misses_it() {
        let found = |beside: u16, script: &str| {
            let settings = settings(Path::new("/state"), &format!("beside = {beside}\ninstances = 2"));
            let argv = ["/bin/sh", "-c", script].map(String::from).into();
            let probe = Some(ProbeSpec::Command { argv, timeout: Duration::from_secs(1) });
            let web = settings.services[&"web".parse::<ServiceName>().unwrap()].clone();
            about_beside(&Service { probe, ..web }, Some(500..=600)).concat()
        };
        assert_eq!(found(498, "curl localhost:$PORT/v19"), "");
        assert!(found(499, "true").contains("outside 500 to 600"));
        assert!(found(498, "curl localhost:9/health").contains("names port 9"));
        assert!(crate::checks::outgoing_ports().is_some_and(|ports| !ports.is_empty()));
    }

    #[test]
    fn limits_that_are_not_kept_are_said() {
        let dir = tempfile::tempdir().unwrap();
        let settings = settings(dir.path(), "limits = { memory_bytes = 1073741824, processes = 9 }\n");
        let (name, service) = settings.services.iter().find(|(name, _)| name.as_str() == "web").unwrap();
        let found = about_limits(name, &service.programs, Err(&NoCgroups::Missing));
        let [memory, processes] = &found[..] else { panic!("{found:?}") };
        let said = "service web: limits.memory_bytes is not kept: this system has no cgroups of version 2";
        assert_eq!(memory, said);
        let advice = "give the service a user of its own";
        assert!(
            processes.starts_with("service web: limits.processes ") && processes.ends_with(advice),
            "{processes}"
        );
    }

    #[test]
    fn root_is_held_to_no_number_of_processes_by_whatever_name_it_runs() {
        let dir = tempfile::tempdir().unwrap();
        let of = |user: &str| {
            let settings =
                settings(dir.path(), &format!("limits = {{ processes = 9 }}\nuser = \"{user}\"\n"));
            let (name, service) = settings.services.iter().find(|(name, _)| name.as_str() == "web").unwrap();
            about_limits(name, &service.programs, Err(&NoCgroups::Missing))
        };
        let said = of("root");
        assert!(said.len() == 1 && said[0].contains("holds root to no number of processes"), "{said:?}");
        assert_eq!(of("nobody"), [""; 0], "its own user's processes are counted");
    }
}
