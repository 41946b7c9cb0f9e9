//! Puts the world of one service together, and runs its host machine in it.

use std::{collections::BTreeMap, future::Future, path::PathBuf, sync::Arc};

use model::{
    ServiceName,
    fleet::Assignment,
    host::{Host, Ledger, Setup, Side, Sighting},
};
use ports::{
    Target,
    fault::Chain,
    supervisor::{EnvironmentFile, Readiness},
};
use supervisor::KeeperClient;
use tokio::sync::{Notify, watch};

use crate::{
    clock,
    core::Parts,
    durable::FileError,
    environment, installed,
    instances::{self, Balancers, Count, OnSide, Probers, Supervisors},
    leaving::Exit,
    link::Link,
    order::Order,
    outside::AnyBalancer,
    preflight,
    secrets::Secrets,
    shell::{self, MachineDeps, PreVerification, Site, Stages, World, Worlds},
    signatures::{Guard, Guarded},
    state::{self, StateError},
    stores::Stores,
};

/// The keeper's own program, which is smaller than the agent's.
const KEEPER: &str = "deployinatord-keeper";

/// Why the services could not be started.
#[derive(Debug, thiserror::Error)]
pub enum ServiceError {
    /// The state directory.
    #[error("start the services")]
    State(#[from] StateError),
    /// A ledger.
    #[error("start the services")]
    Ledger(#[from] FileError),
    /// Both sides would have one target, and the side that leaves would deregister the one that serves.
    #[error(
        "service.{service} is still using its second port, {port}, which its new `port` and `instances` overlap: set the old values again, and change them when this host runs one release, at its first port. `deployinator restart --service {service}` takes it there"
    )]
    SharedPort {
        /// The service.
        service: ServiceName,
        /// The port of its side B.
        port: u16,
    },
}

/// What connects one service to the rest of the agent.
pub(crate) struct ServiceDeps {
    pub(crate) link: Link,
    pub(crate) assignments: watch::Receiver<Arc<Assignment>>,
    pub(crate) sighting: watch::Sender<Option<Sighting>>,
    pub(crate) moved: Arc<Notify>,
    pub(crate) order: Order,
}

/// Reads what the service's host machine remembers; what comes back runs it, and is its way out of service.
///
/// # Errors
/// See [`ServiceError`].
pub(crate) fn run(
    parts: &Parts,
    service: &ServiceName,
    mine: &config::Service,
    wired: ServiceDeps,
) -> Result<(impl Future<Output = ()> + Send + 'static, Exit), ServiceError> {
    let dir = parts.state.service(service)?;
    let ledger = state::ledger_of(&dir);
    let remembered = shell::remembered(&ledger)?;
    let guard = Guard::open(&parts.settings, service, &dir, &remembered, wired.assignments.clone())?;
    let first = Home::open(Side::A, mine.clone(), dir.clone())?;
    let port = second_port(service, mine, &remembered);
    if let Some(port) = port
        && port.abs_diff(mine.address.port()) < mine.instances
        && (remembered.other().is_some() || mine.beside.is_some())
    {
        return Err(ServiceError::SharedPort { service: service.clone(), port });
    }
    let second = port.map(|port| Home::open(Side::B, at_port(mine, port), instances::beside_dir(&dir)));
    let worlds = worlds(parts, service, &first, second.transpose()?.as_ref(), guard, &wired);
    let world = worlds.first.clone();
    let setup = Setup {
        headful: world.balancer.is_some(),
        probe: world.is_probed(),
        asks_ready: world.readiness == Readiness::Notify,
        instances: u32::from(mine.instances),
        beside: mine.beside.and(port),
        seed: rand::random(),
    };
    let machine = Host::new(setup, remembered);
    let seen = wired.sighting.subscribe();
    let places = std::iter::once(&world).chain(&worlds.second).filter_map(|world| world.balancer.clone());
    let exit = Exit { service: service.clone(), seen, places: places.collect() };
    let deps = MachineDeps {
        service: service.clone(),
        ledger,
        link: wired.link,
        assignments: wired.assignments,
        sighting: wired.sighting,
        moved: wired.moved,
        stop: parts.stop.clone(),
    };
    let (service, failed) = (service.clone(), parts.failed.clone());
    let order = wired.order;
    let run = async move {
        let say = |waits_for| {
            let seen = machine.sighting(clock::now());
            deps.sighting.send_replace(Some(Sighting { waits_for: Some(waits_for), ..seen }));
        };
        tokio::select! {
            () = order.wait(machine.ledger(), &world.supervisor, say) => (),
            () = deps.stop.cancelled() => return,
        }
        if let Err(error) = shell::run(machine, worlds, deps).await {
            // Whoever cannot remember must not act: the agent ends, and its services run on.
            failed.send_replace(Some(format!("service {service}: {}", Chain(&error))));
        }
    };
    Ok((run, exit))
}

/// The first port of side B, if the service has one. What runs there keeps its port, whatever the configuration says by now.
fn second_port(service: &ServiceName, mine: &config::Service, remembered: &Ledger) -> Option<u16> {
    let used = remembered.sides.as_ref().map(|sides| sides.port);
    if let Some((used, wanted)) = used.zip(mine.beside).filter(|(used, wanted)| used != wanted) {
        tracing::warn!(%service, "beside = {wanted} has to wait, as port {used} is in use: restart the agent when the service is at its first port");
    }
    used.or(mine.beside)
}

/// The same service at another port.
fn at_port(mine: &config::Service, port: u16) -> config::Service {
    let mut moved = mine.clone();
    moved.address.set_port(port);
    if let Some(config::Balancer::Aws { groups }) = &mut moved.balancer {
        groups.iter_mut().for_each(|group| group.port = port);
    }
    moved
}

/// What each side has of its own.
struct Home {
    side: Side,
    mine: config::Service,
    dir: PathBuf,
    count: Arc<Count>,
}

impl Home {
    /// All that it may register or deregister.
    fn ports(&self) -> std::ops::Range<usize> {
        let first = usize::from(self.mine.address.port());
        first..first + self.count.reach()
    }

    fn open(side: Side, mine: config::Service, dir: PathBuf) -> Result<Self, FileError> {
        Ok(Self { count: Count::open(&dir, usize::from(mine.instances))?, side, mine, dir })
    }
}

type TheseWorlds = Worlds<
    Balancers<AnyBalancer>,
    Guarded<Stores>,
    OnSide<Supervisors<KeeperClient>>,
    Probers<probe::ServiceProber>,
>;

fn worlds(
    parts: &Parts,
    service: &ServiceName,
    first: &Home,
    second: Option<&Home>,
    guard: Option<Guard>,
    wired: &ServiceDeps,
) -> TheseWorlds {
    let (host, mine) = (&parts.settings.agent.host, &first.mine);
    let secrets = (!mine.secrets.is_empty()).then(|| {
        let source = parts.aws.as_ref().expect("it was opened for this").secrets();
        Arc::new(Secrets::new(mine.secrets.clone(), source, &parts.settings.agent.state_dir, service))
    });
    let mut programs = mine.programs.clone();
    let file = |secrets: &Arc<Secrets>| EnvironmentFile { path: secrets.file().to_owned(), optional: false };
    programs.environment_files.extend(secrets.as_ref().map(file));
    let store = parts.store.used_by(service, &mine.programs, wired.assignments.clone());
    let store = Arc::new(Guarded { store, guard });
    let keepers = |Home { mine, dir, count, .. }: &Home| {
        let keeper = |instance| keeper(service, mine, instances::dir_of(dir, instance), parts.open_files);
        Supervisors::new(keeper, count.clone(), mine.address.port())
    };
    let supervisor = OnSide::new(keepers(first), second.map(keepers));
    let world = |Home { side, mine, dir, count }: &Home| {
        let balancer = mine.balancer.as_ref().map(|balancer| {
            let client =
                AnyBalancer::new(balancer, mine.address.port(), dir, parts.aws.as_ref(), &wired.link);
            (Balancers::new(client, count.clone()), Target { host: host.clone(), address: mine.address })
        });
        let mut environment = environment::of(host, mine);
        if second.is_some() {
            environment.insert("DEPLOYINATOR_SIDE".into(), if *side == Side::A { "a" } else { "b" }.into());
        }
        let probers = Probers::new(|instance| prober(mine, instance, &environment, &programs), count.clone());
        let places = preflight::places(&parts.settings);
        let mut site = Site::new(places.releases, places.state, preflight::addresses(mine));
        (site.side, site.keepers) = (*side, mine.programs.holds_socket.then(|| dir.clone()));
        Arc::new(World {
            address: mine.address,
            balancer,
            store: store.clone(),
            supervisor: supervisor.on(*side),
            prober: mine.probe.clone().map(|spec| (probers, spec)),
            environment,
            readiness: mine.readiness,
            secrets: secrets.clone(),
            programs: programs.clone(),
            stages: Stages::default(),
            ahead: PreVerification::default(),
            site,
            cgroups: parts.cgroups.clone(),
        })
    };
    let collides = second.is_some_and(|second| first.ports().any(|port| second.ports().contains(&port)));
    Worlds::new(world(first), second.map(world), mine.beside.is_none(), collides)
}

/// The prober of one instance.
fn prober(
    mine: &config::Service,
    instance: usize,
    environment: &BTreeMap<String, String>,
    programs: &config::Programs,
) -> probe::ServiceProber {
    let (mut environment, programs) = (environment.clone(), programs.clone());
    environment.insert("PORT".into(), instances::address_of(mine.address, instance).port().to_string());
    environment.insert(instances::INSTANCE_VARIABLE.into(), instance.to_string());
    probe::ServiceProber::new(move || shell::surroundings(&environment, &programs))
}

/// The keeper of one instance.
fn keeper(
    service: &ServiceName,
    mine: &config::Service,
    dir: PathBuf,
    open_files: Option<u64>,
) -> KeeperClient {
    // The small program where it is installed beside this one; this one can do the same.
    let program = installed::beside(KEEPER).unwrap_or_else(installed::this);
    let command =
        [program.clone().into_os_string(), "keeper".into(), "--dir".into(), dir.clone().into_os_string()];
    KeeperClient::new(supervisor::Options {
        dir,
        keeper_command: command.into(),
        otherwise: Some(installed::RUNNING.into()),
        program: Some(program),
        service: service.clone(),
        log_limit_bytes: mine.log_limit_bytes,
        open_files,
    })
}
