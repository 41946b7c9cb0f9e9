//! Puts the adapters of one service together.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use config::Settings;
use model::{
    ServiceName,
    fleet::Assignment,
    host::{Ledger, Setup, Side},
};
use ports::{Target, supervisor::Readiness};
use supervisor::{
    KeeperClient,
    cgroup::{Delegation, NoCgroups},
};
use tokio::sync::watch;

use super::ServiceError;
use crate::{
    durable::FileError,
    environment, installed,
    instances::{self, Balancers, Count, OnSide, Probers, Supervisors},
    link::Link,
    masks::ServiceMasks,
    metadata::MetadataRule,
    outside::{AnyBalancer, Aws},
    preflight,
    secrets::{self, Secrets},
    shell::{self, PreVerification, Site, Stages, World, Worlds},
    signatures::{Guard, Guarded},
    stores::Stores,
};

/// The keeper's own program, which is smaller than the agent's.
const KEEPER: &str = "deployinatord-keeper";

/// The dependencies of all services of a host. None of them needs a cluster.
pub(crate) struct Ground<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) store: &'a Arc<Stores>,
    pub(crate) aws: Option<&'a Aws>,
    pub(crate) cgroups: &'a Result<Delegation, NoCgroups>,
    pub(crate) open_files: Option<u64>,
    pub(crate) masks: &'a ServiceMasks,
}

/// A service's connection to the fleet.
pub(super) struct Wiring<'a> {
    /// Without it the service has no balancer.
    pub(super) link: Option<&'a Link>,
    pub(super) assignments: watch::Receiver<Arc<Assignment>>,
}

/// The adapters of a service whose directory is `dir`, and the setup of its host machine.
pub(super) fn build(
    ground: &Ground,
    (service, mine): (&ServiceName, &config::Service),
    (dir, ledger): (&Path, &Ledger),
    guard: Option<Guard>,
    wiring: &Wiring,
) -> Result<(TheseWorlds, Setup), ServiceError> {
    let first = Home::open(Side::A, mine.clone(), dir.to_owned())?;
    let port = second_port(service, mine, ledger);
    if let Some(port) = port
        && port.abs_diff(mine.address.port()) < mine.instances
        && (ledger.other().is_some() || mine.beside.is_some())
    {
        return Err(ServiceError::SharedPort { service: service.clone(), port });
    }
    let second = port.map(|port| Home::open(Side::B, at_port(mine, port), instances::beside_dir(dir)));
    let worlds = worlds(ground, service, &first, second.transpose()?.as_ref(), (guard, ledger), wiring);
    let setup = Setup {
        headful: worlds.first.balancer.is_some(),
        probe: worlds.first.is_probed(),
        asks_ready: worlds.first.readiness == Readiness::Notify,
        instances: u32::from(mine.instances),
        beside: mine.beside.and(port),
        seed: rand::random(),
    };
    Ok((worlds, setup))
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

/// The parts of one side.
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

pub(super) type TheseWorlds = Worlds<
    Balancers<AnyBalancer>,
    Guarded<Stores>,
    OnSide<Supervisors<KeeperClient>>,
    Probers<probe::ServiceProber>,
>;

fn worlds(
    ground: &Ground,
    service: &ServiceName,
    first: &Home,
    second: Option<&Home>,
    (guard, ledger): (Option<Guard>, &Ledger),
    wiring: &Wiring,
) -> TheseWorlds {
    let (host, mine) = (&ground.settings.agent.host, &first.mine);
    let secrets = (!mine.secrets.is_empty()).then(|| {
        let source = ground.aws.expect("it was opened for this").secrets();
        Arc::new(Secrets::new(mine.secrets.clone(), source, &ground.settings.agent.state_dir, service))
    });
    let environment_files = secrets::environment_files(&ground.settings.agent.state_dir, service, mine);
    let masks = ground.masks.of(service);
    masks.with(&environment_files);
    let programs = config::Programs { environment_files, ..mine.programs.clone() };
    let metadata = MetadataRule::of(service, &programs, &first.dir).map(MetadataRule::kept_installed);
    let store = ground.store.used_by(service, mine, ledger, wiring.assignments.clone());
    let store = Arc::new(Guarded { store, guard });
    let keepers = |Home { mine, dir, count, .. }: &Home| {
        let keeper = |instance| keeper(service, mine, instances::dir_of(dir, instance), ground.open_files);
        Supervisors::new(keeper, count.clone(), mine.address.port())
    };
    let supervisor = OnSide::new(keepers(first), second.map(keepers));
    let world = |Home { side, mine, dir, count }: &Home| {
        let balancer = mine.balancer.as_ref().zip(wiring.link).map(|(balancer, link)| {
            let client = AnyBalancer::new(balancer, mine.address.port(), dir, ground.aws, link);
            (Balancers::new(client, count.clone()), Target { host: host.clone(), address: mine.address })
        });
        let mut environment = environment::of(host, service, mine);
        if second.is_some() {
            environment.insert("DEPLOYINATOR_SIDE".into(), if *side == Side::A { "a" } else { "b" }.into());
        }
        let probers = Probers::new(|instance| prober(mine, instance, &environment, &programs), count.clone());
        let places = preflight::places(ground.settings);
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
            masks: masks.clone(),
            metadata: metadata.clone(),
            programs: programs.clone(),
            stages: Stages::default(),
            ahead: PreVerification::default(),
            site,
            cgroups: ground.cgroups.clone(),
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
    if mine.port().is_some() {
        environment.insert("PORT".into(), instances::address_of(mine.address, instance).port().to_string());
    }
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
