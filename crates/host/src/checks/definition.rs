//! Checks a release's definition of a service against this host's settings, its balancer and its
//! other services.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::Path,
};

use config::{Balancer, Definition, Inventory, Service, Settings};
use model::{Release, ServiceName, advice::SetPolicy, host::Ledger};
use ports::{ProbeSpec, supervisor::Limits};
use supervisor::{account, limits};

use super::{image, listeners_at, service::addresses, with_owner};
use crate::{
    ledger,
    resolved::{Resolver, Runtime},
    writable::Folders,
};

/// Follows the name of a key that only an update without overlap can change.
pub const OVERLAP_OBSTACLE: &str = "cannot change while the old release runs beside the new one";

/// The details of a push that affect the checks. Checks that run later, such as before a start, use
/// `default()`.
#[derive(Debug, Default)]
pub struct PushOptions {
    /// The new value of the policy key `beside`, if the push changes it.
    pub beside: Option<bool>,
    pub services: Vec<ServiceName>,
    /// The `USER` of an image, if this host has the upload.
    pub image_user: Option<String>,
}

impl PushOptions {
    /// Whether the release is meant for this service. An image without a manifest matches all
    /// services of its push.
    pub(super) fn includes(&self, release: &Release, service: &ServiceName) -> bool {
        self.services.contains(service) || release.services().any(|it| it.name == *service)
    }
}

/// Why this host cannot run the service as the release defines it.
#[must_use]
pub fn obstacle(
    settings: &Settings,
    name: &ServiceName,
    release: &Release,
    push: &PushOptions,
) -> Option<String> {
    let host = settings.services.get(name)?;
    let definition = match Definition::of(release, name, &host.host_keys) {
        Ok(definition) => definition,
        Err(why) => return Some(why),
    };
    if release.definition.is_some()
        && release.service(name).is_none()
        && host.programs.command.is_none()
    {
        return Some(format!(
            "{} has no [service.{name}]; add that table, or leave {name} out of the push",
            manifest::FILE
        ));
    }
    if release.needs_data_host(name) && matches!(settings.inventory, Inventory::Ec2(_)) {
        return Some(format!(
            "service.{name}.data keeps the only copy of the data on one host, but this fleet finds its hosts in EC2, \
             where an Auto Scaling group deletes them with their disks. Keep the data in a database or in object \
             storage, and set data = \"per-host\""
        ));
    }
    if let Some(why) = release
        .id
        .is_image()
        .then(|| image::host_obstacle(&host.with_placement(&definition)))
        .flatten()
    {
        return Some(why);
    }
    let has_definitions =
        |ledger: &Ledger| ledger.releases().chain([release]).any(|it| it.definition.is_some());
    let ledger = ledger::load(&ledger::service_dir(&settings.agent.state_dir, name))
        .ok()
        .filter(has_definitions);
    let problem = host.conflict(&definition).or_else(|| {
        let ledger = ledger?;
        let current = with_release_placement(host, name, ledger.front_release());
        let next = host.with_placement(&definition);
        if let (Some(port), None, None) = (current.port(), next.port(), release.service(name)) {
            return Some(format!("it would lose the port {port} that the current release sets; set service.{name}.port on the hosts"));
        }
        let overlaps = host.beside.is_some() && push.beside.unwrap_or(ledger.policy.beside) && !release.is_exclusive(name);
        let is_serving = !ledger.is_idle();
        let move_problem = is_serving.then(|| move_obstacle(name, host, (&current, &next), overlaps)).flatten();
        let current_addresses = if is_serving { addresses(&current) } else { Vec::new() };
        let added: Vec<_> = addresses(&next).into_iter().filter(|address| !current_addresses.contains(address)).collect();
        let is_defined = definition.port.or(definition.instances).is_some();
        let port_problem = || is_defined.then(|| taken_port(settings, (name, &next), release, push, &added)).flatten();
        // Check only these two limits here, because a cgroup may enforce the others.
        let Limits { open_files, core_bytes, .. } = definition.limits;
        let limit_problem = || limits::obstacle(&Limits { open_files, core_bytes, ..Limits::default() }, None);
        let has_batches = next.instances_at_once.is_some_and(|batch| batch < next.instances);
        let runs_twice = is_serving && (overlaps || has_batches);
        let folders = || folder_obstacle(settings, (name, host), (release, &definition), runs_twice);
        let sharing = || crate::sharing::obstacles::find(settings, name, release, push);
        move_problem.or_else(port_problem).or_else(limit_problem).or_else(sharing).or_else(folders)
    })?;
    let lacks_port =
        definition.probe.is_some() && host.with_placement(&definition).port().is_none();
    Some(match release.service(name) {
        Some(_) if release.services().next().is_none() && lacks_port => format!(
            "the image exposes only low ports, but it cannot listen below {}; make it listen on PORT, and set a port \
             such as 8080 in a {} or on the hosts",
            config::FIRST_UNPRIVILEGED_PORT,
            manifest::FILE
        ),
        Some(_) if release.services().next().is_none() => format!(
            "the image has no {} that defines {name}, so its EXPOSE applies: {problem}",
            manifest::FILE
        ),
        Some(service) => {
            format!("{}: line {}: service.{name}: {problem}", manifest::FILE, service.line)
        }
        None => format!("the release does not define {name}, and {problem}"),
    })
}

/// Refuses a port other than the one that `setup --domain` has configured Caddy for. Only a push is
/// checked: a rollback must work after the port has moved.
#[must_use]
pub fn https_port_obstacle(
    config_dir: &Path,
    settings: &Settings,
    name: &ServiceName,
    release: &Release,
) -> Option<String> {
    let current = settings.services.get(name)?.port()?;
    let wanted = Definition::of(release, name, &BTreeSet::new()).ok()?.port?;
    (wanted != current && config_dir.join(config::https_file(name.as_str())).exists()).then(|| {
        format!(
            "{} sets port {wanted} for {name}, but Caddy sends its requests to port {current}. Set port = {current}, \
             or first move the service: `deployinator setup --service {name} --port {wanted}`",
            if release.services().next().is_some() { manifest::FILE } else { "the image's EXPOSE" }
        )
    })
}

/// Warns if the service behind a site has a gRPC probe, which passes although calls to the domain
/// fail.
#[must_use]
pub fn grpc_warning(host: &Service, name: &ServiceName, release: &Release) -> Option<String> {
    let defined = Definition::of(release, name, &host.host_keys).ok()?.probe;
    let probe = defined.as_ref().or(host.probe.as_ref())?;
    matches!(probe, ProbeSpec::Grpc { .. }).then(|| format!(
            "has a site that does not forward gRPC: {name} has a gRPC probe, but Caddy speaks HTTP/1.1 to it. \
             Send gRPC calls through a load balancer of your own"
))
}

/// Warns if the release asks for several instances while the host sets a memory or process limit.
/// The limit applies per instance, so the release multiplies the total.
#[must_use]
pub fn limits_warning(host: &Service, name: &ServiceName, release: &Release) -> Option<String> {
    let instances = Definition::of(release, name, &host.host_keys)
        .ok()?
        .instances
        .filter(|count| *count > 1)?;
    let limits = host.programs.limits;
    (limits.memory_bytes.is_some() || limits.processes.is_some()).then(|| {
        format!(
            "applies service.{name}.limits to each of the release's {instances} instances. To cap their total, also set \
             service.{name}.instances on the host"
        )
    })
}

/// Names the keys of the release's definition that the host sets to other values. The text is
/// printed after the host's name.
#[must_use]
pub fn override_warning(host: &Service, name: &ServiceName, release: &Release) -> Option<String> {
    let keys = host.overrides(&Definition::of(release, name, &Default::default()).ok()?);
    (!keys.is_empty()).then(|| {
        format!(
            "overrides the release's settings of {name}: {}. To use the release's, remove them from service.{name} on the host",
            keys.join(", ")
        )
    })
}

/// The host's settings, with the port and instances of the release.
#[must_use]
pub fn with_release_placement(
    host: &Service,
    name: &ServiceName,
    release: Option<&Release>,
) -> Service {
    let definition =
        release.and_then(|release| Definition::of(release, name, &host.host_keys).ok());
    host.with_placement(&definition.unwrap_or_default())
}

/// Like [`with_release_placement`], for the release in this host's ledger.
#[must_use]
pub fn serving_settings(settings: &Settings, name: &ServiceName, host: &Service) -> Service {
    let ledger =
        ledger::load(&ledger::service_dir(&settings.agent.state_dir, name)).unwrap_or_default();
    with_release_placement(host, name, ledger.front_release())
}

/// The ports of all instances, including their second ports for blue-green updates.
#[must_use]
pub fn assigned_ports(service: &Service) -> BTreeSet<u16> {
    service
        .port()
        .into_iter()
        .chain(service.beside)
        .flat_map(|first| instance_ports(first, service))
        .collect()
}

fn instance_ports(first: u16, service: &Service) -> impl Iterator<Item = u16> {
    (first..=u16::MAX).take(service.instances.into())
}

/// Why the service's port, instances or socket cannot change from `current` to `next`. `overlaps`
/// is set if both releases run at the same time.
fn move_obstacle(
    name: &ServiceName,
    host: &Service,
    (current, next): (&Service, &Service),
    overlaps: bool,
) -> Option<String> {
    let changes = [
        ("port", current.address != next.address),
        ("instances", current.instances != next.instances),
        ("socket", current.programs.holds_socket != next.programs.holds_socket),
    ];
    // Allow any change if `current` is itself invalid. That happens if the port was removed from
    // the host's files before any release defined it.
    let (key, _) = changes
        .into_iter()
        .find(|(_, differs)| *differs && current.conflict(&Definition::default()).is_none())?;
    let fixed_reason = match &host.balancer {
        Some(Balancer::Check(_)) if key != "socket" => {
            Some("the balancer has a fixed list of ports")
        }
        Some(Balancer::Aws { groups })
            if key == "port" && groups.iter().any(|group| group.port != 0) =>
        {
            Some("a target group has its own port")
        }
        _ => None,
    };
    match fixed_reason {
        Some(why) => Some(format!(
            "{key} changes, but {why}; keep the old value, or update the balancer and set service.{name}.{key} on the hosts"
        )),
        None => overlaps.then(|| {
            format!("{key} {OVERLAP_OBSTACLE}; first run `{}`", SetPolicy::StopFirst(name.as_str()))
        }),
    }
}

/// Finds a port in `added` that the agent, another service or another program uses.
fn taken_port(
    settings: &Settings,
    (name, next): (&ServiceName, &Service),
    release: &Release,
    push: &PushOptions,
    added: &[SocketAddr],
) -> Option<String> {
    let mut reserved = BTreeMap::from([(settings.agent.listen.port(), "the agent".to_owned())]);
    reserved.extend(
        settings.metrics.map(|metrics| (metrics.listen.port(), "the agent's metrics".to_owned())),
    );
    reserved.extend(
        next.beside
            .into_iter()
            .flat_map(|first| instance_ports(first, next))
            .map(|port| (port, "its own beside".to_owned())),
    );
    for (other, host) in &settings.services {
        if let Some(Balancer::Check(check)) = &host.balancer {
            reserved.insert(check.listen.port(), format!("the health check of {other}"));
        }
        let pushed = push
            .includes(release, other)
            .then(|| with_release_placement(host, other, Some(release)));
        for service in pushed
            .into_iter()
            .chain([serving_settings(settings, other, host)])
            .filter(|_| other != name)
        {
            let ports = assigned_ports(&service).into_iter();
            reserved.extend(ports.map(|port| (port, format!("the service {other}"))));
        }
    }
    let keepers = ledger::service_dir(&settings.agent.state_dir, name);
    let listener = || {
        let foreign = listeners_at(added).into_iter().map(with_owner).find(|candidate| {
            candidate.service().as_ref() != Some(name)
                && !candidate.is_passed_to_service(Some(&keepers))
        })?;
        Some((foreign.address.port(), foreign.to_string()))
    };
    let (port, holder) = added
        .iter()
        .find_map(|it| Some((it.port(), reserved.get(&it.port())?.clone())))
        .or_else(listener)?;
    Some(format!("port {port} is taken by {holder}; choose another port"))
}

/// Why the release cannot get its persistent folders. `runs_twice` is set if the old release still
/// runs when the new one starts.
fn folder_obstacle(
    settings: &Settings,
    (name, host): (&ServiceName, &Service),
    (release, definition): (&Release, &Definition),
    runs_twice: bool,
) -> Option<String> {
    definition.persistent.first()?;
    let check = |folders: &Folders<'_>| {
        let takeover_problem = folders.to_take_over(definition).filter(|_| runs_twice).map(|path| {
            format!(
                "the release has another user, who cannot get the persistent folder {} while the old release runs; \
                 first run `{}`, and remove instances_at_once",
                path.display(),
                SetPolicy::StopFirst(name.as_str())
            )
        });
        folders.obstacle(definition).or(takeover_problem)
    };
    check_folders(settings, (name, host), release, check)
}

/// Why a change to the release must wait for a running job.
pub(crate) fn job_obstacle(
    settings: &Settings,
    name: &ServiceName,
    release: &Release,
) -> Option<String> {
    let host = settings.services.get(name)?;
    let definition = Definition::of(release, name, &host.host_keys).ok()?;
    definition.persistent.first()?;
    check_folders(settings, (name, host), release, |folders| {
        folders.job_obstacle(&release.id, &definition)
    })
}

/// Checks the service's folders for the release's user.
fn check_folders(
    settings: &Settings,
    (name, host): (&ServiceName, &Service),
    release: &Release,
    check: impl Fn(&Folders<'_>) -> Option<String>,
) -> Option<String> {
    let resolver = Resolver::new(settings, name, host);
    // An image's user is known only once it is unpacked.
    if let Runtime::Container(image) = resolver.runtime(release, &resolver.staged(release)).ok()? {
        return image.folders(check);
    }
    let login =
        account::resolve(host.programs.user.as_deref(), host.programs.group.as_deref()).ok()?;
    let account = login.as_ref().map(|login| &login.account);
    check(&Folders { state: &settings.agent.state_dir, service: name, account, image: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ec2_hosts_refuse_to_be_data_hosts() {
        let mut settings = config::parse("dir", &[("1".into(), config::EXAMPLE.into())]).unwrap();
        let state = tempfile::tempdir().unwrap();
        settings.agent.state_dir = state.path().into();
        settings.inventory = Inventory::Ec2(config::Ec2 {
            tags: BTreeMap::new(),
            address: config::AddressKind::PrivateIpv4,
            port: 7400,
            region: None,
            poll: std::time::Duration::ZERO,
        });

        for (mode, is_refused) in [("exclusive", true), ("one-host", true), ("per-host", false)] {
            let text = format!("version = 1\n[service.web]\ndata = '{mode}'");
            let application = config::Application::read(&text.parse().unwrap(), &text).unwrap();
            let release = Release {
                id: "a".parse().unwrap(),
                source: String::new(),
                migrates: false,
                schema: None,
                definition: Some(application.record.into()),
                secrets: None,
            };
            let why =
                obstacle(&settings, &"web".parse().unwrap(), &release, &PushOptions::default());
            assert_eq!(why.is_some_and(|why| why.contains("Auto Scaling")), is_refused, "{mode}");
        }
    }
}
