//! Assembles the adapters of one service.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use config::Settings;
use model::{
    HostId, ServiceName,
    fleet::Assignment,
    host::{Ledger, Setup, Side},
};
use ports::{Balancer, ProbeSpec, Prober, SecretSource, Target, parcels::PeerSource};
use supervisor::{
    KeeperClient,
    cgroup::{CgroupError, Delegation},
    responder::ResponderClient,
};
use tokio::sync::watch;

use crate::{
    checks::service as checks,
    driver::{
        DefinedChecks, Definitions, MakeProber, ProbeContext, ReadSettings, Select, SideContext,
        StagingProgress, World, Worlds,
    },
    environment,
    instances::{self, Balancers, Count, Probers, Selection, SideSupervisor, Supervisors},
    masking::ServiceMasks,
    metadata_firewall::MetadataRule,
    own_program,
    responder::ReportingProber,
    secrets::{self, Secrets},
    signatures::{Guard, GuardedStore},
    state_file::FileError,
    store::HostStore,
};

/// The dependencies of all services of a host. None of them needs a cluster.
pub struct HostContext<'a> {
    pub settings: &'a Settings,
    pub store: &'a Arc<HostStore>,
    /// Present if any service has secrets.
    pub secrets: Option<Arc<dyn SecretSource>>,
    /// Where cgroups are created, or why they are unavailable.
    pub cgroups: &'a Result<Delegation, CgroupError>,
    /// The limit of open files for keepers, if the agent has raised its own.
    pub open_files: Option<u64>,
    /// The secret values to mask in output.
    pub masks: &'a ServiceMasks,
}

/// Builds the balancer of one side, from its settings, its first port and its directory.
pub type MakeBalancer<'a> = &'a (dyn Fn(&config::Balancer, u16, &Path) -> Arc<dyn Balancer> + Sync);

/// A service's connection to the fleet.
pub struct Wiring<'a> {
    /// `None` runs the service without its balancer.
    pub balancer: Option<MakeBalancer<'a>>,
    /// The service's check responder, if it has one.
    pub responder: Option<Arc<ResponderClient>>,
    /// Other hosts, as a source of releases.
    pub peers: Option<Arc<dyn PeerSource>>,
    /// This host's assignment.
    pub assignments: watch::Receiver<Arc<Assignment>>,
    /// The checks that the service's releases define.
    pub checks: DefinedChecks,
    /// The settings against which a release's definition is checked.
    pub read_settings: Option<ReadSettings>,
}

/// Why a service's adapters cannot be assembled.
#[derive(Debug, thiserror::Error)]
pub enum WiringError {
    /// A file in the service's directory is damaged or unreadable.
    #[error(transparent)]
    File(#[from] FileError),
    /// Both sides would share a target, so the draining side would deregister the serving one.
    #[error(
        "service.{service} is still using its second port, {port}, which overlaps its new `port` and `instances`: restore the old values, and change them when this host runs a single release on its first port. `deployinator restart --service {service}` moves it there"
    )]
    SharedPort {
        service: ServiceName,
        /// The port of side B.
        port: u16,
    },
}

/// Builds the adapters and the host machine's setup for the service whose directory is `dir`.
pub fn build(
    host_context: &HostContext,
    (service, configured): (&ServiceName, &config::Service),
    (dir, ledger): (&Path, &Ledger),
    guard: Option<Guard>,
    wiring: &Wiring,
) -> Result<(Worlds, Setup), WiringError> {
    let first = SideSettings::open(Side::A, configured.clone(), dir.to_owned())?;
    let port = second_port(service, configured, ledger);
    if let Some(port) = port
        && port.abs_diff(configured.address.port()) < configured.instances
        && (ledger.other().is_some() || configured.beside.is_some())
    {
        return Err(WiringError::SharedPort { service: service.clone(), port });
    }
    let second = port.map(|port| {
        SideSettings::open(Side::B, at_port(configured, port), instances::beside_dir(dir))
    });
    let worlds = worlds(
        host_context,
        service,
        &first,
        second.transpose()?.as_ref(),
        (guard, ledger),
        wiring,
    );
    worlds.first.track_releases(ledger);
    let setup = Setup {
        has_balancer: worlds.first.balancer.is_some(),
        probe: worlds.first.is_probed(),
        notifies_ready: worlds.first.notifies(),
        instances: u32::from(configured.instances),
        instances_at_once: configured.instances_at_once.map(u32::from),
        beside: configured.beside.and(port),
        seed: rand::random(),
    };
    Ok((worlds, setup))
}

/// The first port of side B, if the service has one. A running process keeps its port, even if the
/// configuration has changed.
fn second_port(
    service: &ServiceName,
    configured: &config::Service,
    ledger: &Ledger,
) -> Option<u16> {
    let used = ledger.sides.as_ref().map(|sides| sides.port);
    if let Some((used, wanted)) =
        used.zip(configured.beside).filter(|(used, wanted)| used != wanted)
    {
        tracing::warn!(%service, "beside = {wanted} is not applied yet, because port {used} is in use: restart the agent when the service is on its first port");
    }
    used.or(configured.beside)
}

/// The same service at another port.
fn at_port(configured: &config::Service, port: u16) -> config::Service {
    let mut moved = configured.clone();
    moved.address.set_port(port);
    if let Some(config::Balancer::Aws { groups }) = &mut moved.balancer {
        groups.iter_mut().for_each(|group| group.port = port);
    }
    moved
}

/// The settings of one side.
struct SideSettings {
    side: Side,
    configured: config::Service,
    dir: PathBuf,
    count: Arc<Count>,
}

impl SideSettings {
    /// Every port that the side may register or deregister.
    fn ports(&self) -> std::ops::Range<usize> {
        let first = usize::from(self.configured.address.port());
        first..first + self.count.upper_bound()
    }

    fn open(side: Side, configured: config::Service, dir: PathBuf) -> Result<Self, FileError> {
        Ok(Self {
            count: Count::open(&dir, usize::from(configured.instances))?,
            side,
            configured,
            dir,
        })
    }
}

fn worlds(
    host_context: &HostContext,
    service: &ServiceName,
    first: &SideSettings,
    second: Option<&SideSettings>,
    (guard, ledger): (Option<Guard>, &Ledger),
    wiring: &Wiring,
) -> Worlds {
    let host = &host_context.settings.agent.host;
    let configured = &first.configured;
    let secrets = secrets_of(host_context, service, configured);
    let environment_files =
        secrets::environment_files(&host_context.settings.agent.state_dir, service, configured);
    let masks = host_context.masks.of(service);
    masks.add_files(&environment_files);
    masks.add_files(
        &secrets::store::Store::of(&host_context.settings.agent.state_dir, service).files(),
    );
    let programs = config::Programs { environment_files, ..configured.programs.clone() };
    let metadata =
        MetadataRule::of(service, &programs, &host_context.settings.agent.state_dir, &first.dir)
            .map(Arc::new);
    let store = host_context.store.used_by(
        service,
        configured,
        ledger,
        wiring.assignments.clone(),
        wiring.peers.clone(),
    );
    let store = Arc::new(GuardedStore { store, guard });
    let keepers = |SideSettings { configured, dir, count, .. }: &SideSettings| {
        let keeper = |instance| {
            keeper(
                service,
                configured.log_limit_bytes,
                instances::dir_of(dir, instance),
                host_context.open_files,
            )
        };
        Supervisors::new(keeper, count.clone(), configured.address.port())
    };
    let first_keepers = keepers(first);
    let supervisor =
        SideSupervisor::new(first_keepers.select(Selection::default()), second.map(keepers));
    let definitions = Definitions {
        service: Some(service.clone()),
        host_keys: configured.host_keys.clone(),
        checks: wiring.checks,
        read_settings: wiring.read_settings.clone(),
        ..Definitions::default()
    };
    let is_balancer_usable = Arc::default();
    let world = |settings @ SideSettings { side, configured, dir, .. }: &SideSettings| {
        let mut environment = environment::common_variables(host, service, configured);
        if second.is_some() {
            environment.insert(
                "DEPLOYINATOR_SIDE".into(),
                if *side == Side::A { "a" } else { "b" }.into(),
            );
        }
        let instances = InstanceAdapters::new(settings, host, (&environment, &programs), wiring);
        let directories = checks::directories(host_context.settings);
        let mut context = SideContext::new(
            directories.releases,
            directories.state,
            checks::addresses(configured),
        );
        context.release_variables =
            environment::ReleaseVariables::new(host_context.settings, service, configured);
        context.is_balancer_usable = Arc::clone(&is_balancer_usable);
        context.assignments = wiring.assignments.clone();
        (context.side, context.keepers) =
            (*side, configured.programs.holds_socket.then(|| dir.clone()));
        let world = Arc::new(World {
            address: configured.address,
            balancer: instances.balancer(Selection::default()),
            store: store.clone(),
            supervisor: Arc::new(supervisor.for_side(*side)),
            prober: instances.prober(Selection::default()),
            last_checks: settings.count.last_checks.clone(),
            responder: wiring.responder.clone(),
            environment,
            readiness: configured.readiness,
            secrets: secrets.clone(),
            masks: masks.clone(),
            metadata: metadata.clone(),
            programs: programs.clone(),
            definitions: Definitions {
                make_prober: Some(make_prober(settings, wiring)),
                ..definitions.clone()
            },
            staging: StagingProgress::default(),
            preverification: Arc::default(),
            context: Arc::new(context),
            selected: Selection::default(),
            cgroups: host_context.cgroups.clone(),
        });
        (world, instances)
    };
    let collides =
        second.is_some_and(|second| first.ports().any(|port| second.ports().contains(&port)));
    let (first, instances) = world(first);
    let select = instances.into_select(first.clone(), first_keepers);
    Worlds::new(
        first,
        second.map(|second| world(second).0),
        select,
        configured.beside.is_none(),
        collides,
    )
}

/// The targets and probers of one side's instances.
struct InstanceAdapters {
    balancers: Option<Balancers>,
    target: Target,
    probers: Probers<ReportingProber<probe::ServiceProber>>,
    probe: Option<ProbeSpec>,
}

impl InstanceAdapters {
    fn new(
        SideSettings { configured, dir, count, .. }: &SideSettings,
        host: &HostId,
        (environment, programs): (&BTreeMap<String, String>, &config::Programs),
        wiring: &Wiring,
    ) -> Self {
        // Until a release sets the port, there is no target to ask about.
        let balancer = configured
            .balancer
            .as_ref()
            .zip(wiring.balancer)
            .filter(|_| configured.port().is_some());
        let balancer =
            balancer.map(|(settings, make)| make(settings, configured.address.port(), dir));
        let context = ProbeContext {
            environment: environment.clone(),
            programs: programs.clone(),
            container: None,
        };
        Self {
            balancers: balancer.map(|balancer| Balancers::new(balancer, count.clone())),
            target: Target { host: host.clone(), address: configured.address },
            probers: probers(configured, count, wiring.responder.as_ref(), &context),
            probe: configured.probe.clone(),
        }
    }

    fn balancer(&self, selected: Selection) -> Option<(Arc<dyn Balancer>, Target)> {
        Some((Arc::new(self.balancers.as_ref()?.select(selected)), self.target.clone()))
    }

    fn prober(&self, selected: Selection) -> Option<(Arc<dyn Prober>, ProbeSpec)> {
        Some((Arc::new(self.probers.select(selected)), self.probe.clone()?))
    }

    /// Makes copies of `world` that are limited to some instances.
    fn into_select(self, world: Arc<World>, keepers: Supervisors<KeeperClient>) -> Select {
        Box::new(move |selected| World {
            balancer: self.balancer(selected.clone()),
            supervisor: Arc::new(keepers.select(selected.clone())),
            prober: self.prober(selected.clone()),
            selected,
            ..World::clone(&world)
        })
    }
}

fn secrets_of(
    host_context: &HostContext,
    service: &ServiceName,
    configured: &config::Service,
) -> Option<Arc<Secrets>> {
    (!configured.secrets.is_empty()).then(|| {
        let source = host_context.secrets.clone().expect("a service has secrets");
        Arc::new(Secrets::new(
            configured.secrets.clone(),
            source,
            &host_context.settings.agent.state_dir,
            service,
        ))
    })
}

fn make_prober(
    SideSettings { configured, count, .. }: &SideSettings,
    wiring: &Wiring,
) -> MakeProber {
    let configured = configured.clone();
    let count = count.clone();
    let responder = wiring.responder.clone();
    Arc::new(move |selected, context| {
        Arc::new(probers(&configured, &count, responder.as_ref(), context).select(selected))
    })
}

fn probers(
    configured: &config::Service,
    count: &Arc<Count>,
    responder: Option<&Arc<ResponderClient>>,
    context: &ProbeContext,
) -> Probers<ReportingProber<probe::ServiceProber>> {
    let reporting = |instance| ReportingProber {
        prober: prober(configured, instance, context),
        responder: responder.cloned(),
    };
    Probers::new(reporting, count.clone())
}

/// The prober of one instance.
fn prober(
    configured: &config::Service,
    instance: usize,
    context: &ProbeContext,
) -> probe::ServiceProber {
    let mut context = context.clone();
    let environment = &mut context.environment;
    if configured.port().is_some() {
        environment.insert(
            "PORT".into(),
            instances::address_of(configured.address, instance).port().to_string(),
        );
    }
    environment.insert(instances::INSTANCE_VARIABLE.into(), instance.to_string());
    probe::ServiceProber::new(move || context.resolve())
}

/// The keeper of one instance.
pub(crate) fn keeper(
    service: &ServiceName,
    log_limit_bytes: u64,
    dir: PathBuf,
    open_files: Option<u64>,
) -> KeeperClient {
    let program = own_program::keeper();
    let command = [
        program.clone().into_os_string(),
        "keeper".into(),
        "--dir".into(),
        dir.clone().into_os_string(),
    ];
    KeeperClient::new(supervisor::Options {
        dir,
        keeper_command: command.into(),
        fallback: Some(own_program::RUNNING.into()),
        program: Some(program),
        service: service.clone(),
        log_limit_bytes,
        open_files,
    })
}
