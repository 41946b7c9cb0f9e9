//! What the configuration asks of this host and does not get. None of it stops the agent: each stops a start, or is left out.

mod exposure;
mod unintended;

use std::{net::SocketAddr, ops::RangeInclusive, path::Path};

use config::{Inventory, Programs, Service, Settings, Store};
use model::ServiceName;
use ports::ProbeSpec;
use rustix::fs::Access;
use supervisor::{
    account,
    cgroup::{self, Delegation, NoCgroups},
};

use crate::{
    environment, instances,
    look::{self, Found, Places},
    shell, state,
};

/// Everything that is found wanting, in words for whoever runs `deployinatord check`. Looks, and changes nothing.
#[must_use]
pub fn warnings(settings: &Settings) -> Vec<String> {
    let cgroups = Delegation::find();
    let of_service = |(name, service)| {
        let found =
            about_service(settings, name, service).all().chain(crate::signatures::warnings(settings, name));
        let found = found.chain(about_beside(service, look::outgoing_ports()));
        let found = found.map(|text| format!("service {name}: {text}"));
        found.chain(about_limits(name, &service.programs, cgroups.as_ref())).collect::<Vec<_>>()
    };
    let nix = match &settings.store {
        Store::Directory { .. } => None,
        Store::Nix(nix) => nixstore::obstacle(nix.nix_bin.as_deref()),
    };
    let nix = nix.map(|why| format!("store: no release can be staged or started: {why}"));
    let places = look::at_places(&places(settings)).all();
    let of_services = settings.services.iter().flat_map(of_service);
    let security = crate::security::warnings(settings);
    security
        .into_iter()
        .chain(too_few_expected(settings))
        .chain(nix)
        .chain(unwritable(&settings.agent.state_dir))
        .chain(places)
        .chain(of_services)
        .chain(unintended::warnings(settings))
        .chain(exposure::warnings(settings, rustix::process::geteuid().is_root()))
        .chain(crate::leftovers::notices(settings).into_iter().map(|notice| format!("this host {notice}")))
        .collect()
}

/// What is wrong with `cluster.bootstrap_expect` where the whole fleet is known. No more than a warning: the fleet may have grown since it formed a
/// cluster.
fn too_few_expected(settings: &Settings) -> Option<String> {
    let Inventory::Static { hosts } = &settings.inventory else { return None };
    let (all, least) = (hosts.len(), hosts.len() / 2 + 1);
    (settings.cluster.bootstrap_expect < least).then(|| {
        format!(
            "cluster.bootstrap_expect: two clusters can form out of the {all} hosts in inventory.hosts; before they form the first one, set it to {least} to {all}, which is more than half of them"
        )
    })
}

/// The agent creates its state directory, so the nearest directory that exists must be writable.
fn unwritable(state_dir: &Path) -> Option<String> {
    let nearest = state_dir.ancestors().find(|path| path.exists())?;
    let why = match rustix::fs::access(nearest, Access::WRITE_OK | Access::EXEC_OK) {
        _ if !nearest.is_dir() => "it is not a directory".to_owned(),
        checked => std::io::Error::from(checked.err()?).to_string(),
    };
    Some(format!(
        "agent.state_dir: {} is not writable for this user ({}: {why}); create it for the user that runs the agent",
        state_dir.display(),
        nearest.display()
    ))
}

/// What would keep this host from starting a release of a service for certain, whose directory is `root`; the worst first.
pub(crate) fn obstacle(
    settings: &Settings,
    name: &ServiceName,
    root: &Path,
    migrates: bool,
) -> Option<String> {
    let service = settings.services.get(name)?;
    let variables = environment::of(&settings.agent.host, name, service);
    let release = look::at_release(&service.programs, &variables, root, migrates);
    let found = look::at_places(&places(settings)).and(about_service(settings, name, service)).and(release);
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
    let found = look::at_host(&service.programs, &places);
    let dir = places.state.join("services").join(name.as_str());
    // Who may not read it cannot tell the service's own listener from another.
    let Ok(known) = shell::remembered(&state::ledger_of(&dir)) else { return found };
    match &known.serving {
        Some(release) => {
            let variables = environment::of(&settings.agent.host, name, service);
            let root = places.releases.join(release.id.as_str());
            found.and(look::at_release(&service.programs, &variables, &root, false))
        }
        None if known.change.is_none() => {
            let taken = look::of_ports(&addresses(service)).into_iter().map(look::owned).next();
            let asked = matches!(&service.probe, Some(probe) if !matches!(probe, ProbeSpec::Command { .. }));
            let certain = asked || service.programs.holds_socket || service.balancer.is_some();
            found.and(match taken {
                Some(by) if certain && !by.is_handed_on(service.programs.holds_socket.then_some(&dir)) => {
                    Found::obstacle(look::taken(&by))
                }
                Some(by) => Found::doubt(look::taken(&by)),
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
    use std::{fs, os::unix::fs::PermissionsExt as _, time::Duration};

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
    fn nothing_is_wanting_where_nothing_is_asked_for() {
        let dir = tempfile::tempdir().unwrap();
        let own = if rustix::process::geteuid().is_root() { "user = 'root'" } else { "" };
        assert_eq!(warnings(&settings(dir.path(), own)), [""; 0]);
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
        assert!(look::outgoing_ports().is_some_and(|ports| !ports.is_empty()));
    }

    #[test]
    fn all_that_is_wanting_is_said() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("web.env");
        fs::write(&file, "A=1\nnonsense\n").unwrap();
        let asked = format!(
            "user = \"no-such-user\"\nworking_directory = \"/no/such/place\"\nenvironment_files = [{file:?}]\n"
        );
        let found = warnings(&settings(dir.path(), &asked));
        let begins = [
            "service web: there is no user no-such-user on this host".to_owned(),
            "service web: working_directory /no/such/place is not there".to_owned(),
            format!("service web: environment file {}, line 2: holds no `=`", file.display()),
        ];
        assert_eq!(found.len(), begins.len(), "{found:#?}");
        for (found, begin) in found.iter().zip(begins) {
            assert!(found.starts_with(&begin), "{found}");
        }
    }

    #[test]
    fn where_releases_are_store_paths_nix_is_looked_for_and_the_state_directory_is_nobodys_way() {
        let folder = tempfile::tempdir().unwrap();
        let closed = folder.path().join("closed");
        fs::create_dir(&closed).unwrap();
        fs::set_permissions(&closed, fs::Permissions::from_mode(0o700)).unwrap();
        let mut settings = settings(&closed.join("state"), "user = \"nobody\"");
        settings.store = Store::Nix(config::NixStore {
            keep_releases: 2,
            substituters: None,
            trusted_public_keys: None,
            nix_bin: Some(folder.path().to_owned()),
            store_dir: "/".into(),
        });
        let found = warnings(&settings);
        let about_nix = format!(
            "store: no release can be staged or started: there is no nix-store in {}: install Nix 2.8 or later, or set store.nix_bin",
            folder.path().display()
        );
        assert!(found.iter().any(|text| text.starts_with(&about_nix)), "{found:?}");
        assert!(!found.iter().any(|text| text.contains("releases are below it")), "{found:?}");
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
