//! Asks the hosts of a service to check a release before it is pushed, so that the result does not
//! depend on which agent receives the push.
//!
//! This is best-effort. A host that is not asked, is too old for the call or does not answer still
//! reports any problem later, during staging.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use api::{Push, refusal, v1};
use config::Inventory;
use futures_util::future::join_all;
use host::checks::{
    databases,
    definition::{self, PushOptions},
    exposed_ports, variables,
};
use model::{HostId, Release, ServiceName, definition::DataMode, secrets::list};
use tokio::{task::spawn_blocking, time::timeout};
use tonic::Status;

use super::{answers::service_name, dispatch::Dispatcher};
use crate::{
    cluster::link::{Link, VERSION},
    context::Context,
    membership::recorded_sites,
    services::first_policy,
    status::dropped_folders,
};

const TIMEOUT: Duration = Duration::from_secs(2);
/// A push must not open a connection to every host of a large fleet.
const MAX_HOSTS: usize = 32;

/// The answers for one service, by host.
type Answers = BTreeMap<String, v1::CheckDefinitionResponse>;

#[derive(Default)]
pub(super) struct Warnings {
    /// Persistent data that the release would leave behind, or use from two processes.
    pub(super) data: Vec<String>,
    /// Warnings about host settings that override or otherwise affect the settings in the release.
    settings: Vec<String>,
    /// The jobs that the release adds, changes or removes. They are reported apart from the
    /// warnings.
    pub(super) job_changes: Vec<String>,
    /// In a dry run: the reasons why staging would wait.
    pub(super) staging_obstacles: Vec<StagingObstacle>,
}

pub(super) struct StagingObstacle {
    pub(super) service: ServiceName,
    pub(super) host: HostId,
    pub(super) why: String,
}

/// A real push leaves the slower checks to staging, where a host repeats them until they pass.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Push,
    DryRun,
}

impl Warnings {
    pub(super) fn all(&self) -> Vec<String> {
        self.data.iter().chain(&self.settings).cloned().collect()
    }
}

impl Dispatcher {
    /// Refuses a release whose definition a host cannot run.
    pub(super) async fn check_on_hosts(
        &self,
        push: &Push,
        release: &Release,
        purpose: Purpose,
    ) -> Result<Warnings, Status> {
        let store = self.context().store.clone();
        let id = release.id.clone();
        let known_ports =
            spawn_blocking(move || store.exposed_ports(&id)).await.unwrap_or_default();
        let known_ports: Vec<u32> = known_ports.into_iter().map(u32::from).collect();
        let (warnings, exposed) =
            self.check_services_on_hosts(push, release, &known_ports, purpose).await?;
        if exposed.len() <= known_ports.len() {
            return Ok(warnings);
        }
        // The image was uploaded to another host, which has now reported its exposed ports. Check
        // again, so that the remaining hosts validate those ports too.
        Ok(self.check_services_on_hosts(push, release, &exposed, purpose).await?.0)
    }

    /// Refuses a rollback that would wait at every host until the policy changes. Any other
    /// obstacle may pass, and must not prevent a rollback.
    pub(super) async fn check_overlap(
        &self,
        service: &ServiceName,
        release: &Release,
    ) -> Result<(), Status> {
        let push = Push {
            service: service.clone(),
            source: release.source.clone(),
            policy: None,
            by: Default::default(),
            provenance: Default::default(),
            options: Default::default(),
        };
        match self.check_services_on_hosts(&push, release, &[], Purpose::Push).await {
            Err(refusal) if refusal.message().contains(definition::OVERLAP_OBSTACLE) => {
                Err(refusal)
            }
            _ => Ok(()),
        }
    }

    /// Checks each service of the push. Returns the warnings, and all exposed ports of the image
    /// that any host reported.
    async fn check_services_on_hosts(
        &self,
        push: &Push,
        release: &Release,
        exposed: &[u32],
        purpose: Purpose,
    ) -> Result<(Warnings, Vec<u32>), Status> {
        let services = push.services().filter(|service| !service.is_system());
        let checks: Vec<_> = services
            .map(|service| self.check_service_on_hosts(push, service, release, exposed, purpose))
            .collect();
        let mut all = Warnings::default();
        let mut reported = BTreeSet::new();
        for checked in join_all(checks).await {
            let (warnings, answers) = checked?;
            all.data.extend(warnings.data);
            all.job_changes.extend(warnings.job_changes);
            all.staging_obstacles.extend(warnings.staging_obstacles);
            all.settings.extend(warnings.settings);
            all.data.extend(merge_warnings(&answers, |answer| &answer.data_warnings));
            all.settings.extend(merge_warnings(&answers, |answer| &answer.warnings));
            reported.extend(answers.into_values().flat_map(|answer| answer.exposed_ports));
        }
        all.settings.extend(self.sharing_warnings(push, release).await);
        Ok((all, reported.into_iter().collect()))
    }

    /// Returns the warnings about data, the changes to jobs, and the hosts' answers.
    async fn check_service_on_hosts(
        &self,
        push: &Push,
        service: &ServiceName,
        release: &Release,
        exposed: &[u32],
        purpose: Purpose,
    ) -> Result<(Warnings, Answers), Status> {
        self.check_one_data_host(service, release).await?;
        let membership = self.membership()?;
        let link = &membership.link;
        // An empty status means that there is no leader. Skip the checks then, because the push
        // itself fails.
        let fleet = self.status_before_proposal(Some(service)).await;
        let Some(status) = fleet.services.into_iter().next() else { return Ok(Default::default()) };
        let request = v1::CheckDefinitionRequest {
            version: VERSION,
            cluster: link.cluster().to_string(),
            service: service.to_string(),
            release: Some(release.clone().into()),
            beside: push.policy.as_ref().map(|policy| policy.beside),
            services: push.services().map(ToString::to_string).collect(),
            exposed_ports: exposed.to_vec(),
            dry_run: purpose == Purpose::DryRun,
        };
        let calls: Vec<_> = status
            .hosts
            .iter()
            .filter(|host| host.is_included())
            // Skip unreachable hosts: waiting for them would delay the push, or its error if there
            // is no quorum.
            .filter(|host| {
                host.host == link.host().as_str() || (!fleet.stale && host.silent_ms.is_none())
            })
            .enumerate()
            .filter(|(index, host)| *index < MAX_HOSTS || host.host == link.host().as_str())
            .map(|(_, host)| check_host(self.context(), link, host, request.clone()))
            .collect();
        let (answers, mut settings) =
            tokio::join!(join_all(calls), balancer_warnings(self.context(), service));
        settings.extend(crate::status::sites::hold_warning(self.context(), service, release));
        if fleet.fleet_level >= model::fleet::since::HEALTH_KEYS {
            settings.extend(crate::status::sites::probe_warning(self.context(), service, release));
        }
        settings.extend(lost_data_warning(self.context(), link, &status, service, release));
        let answers: Answers = answers.into_iter().flatten().collect();
        refuse_obstacles(service, &answers)?;
        if let Some(why) = answers.values().find_map(|it| it.first_policy.clone())
            && push.policy.is_none()
            && fleet.fleet_level >= model::fleet::since::FIRST_POLICIES
            && status.completed.is_none()
        {
            Box::pin(self.await_hosts_policy(service, why)).await?;
        }
        let job_changes = v1::Release::from(release.clone())
            .job_changes(status.completed.as_ref(), service.as_str());
        let is_deployed = status.completed.as_ref().is_some_and(|it| it.id == release.id.as_str());
        let overlap = status.overlap_warning(release, request.beside, fleet.fleet_level);
        let standby = status.standby_warning(release).filter(|_| !is_deployed);
        let spread = status.spread_warning(release, fleet.fleet_level);
        let replacement = replacement_warning(self.context(), &status, service, release);
        let mut data = dropped_folders::warnings_for(link, service, status, release).await;
        data.extend(overlap.filter(|_| !is_deployed && !push.options.downtime));
        // On EC2, the other values of `data` that `spread` suggests are refused.
        data.extend(standby.into_iter().chain(replacement.or(spread)));
        let staging_obstacles = staging_obstacles(service, &answers);
        Ok((Warnings { data, settings, job_changes, staging_obstacles }, answers))
    }
}

fn staging_obstacles(service: &ServiceName, answers: &Answers) -> Vec<StagingObstacle> {
    let obstacles = answers.iter().filter_map(|(host, answer)| {
        let why = answer.staging_obstacle.clone()?;
        Some(StagingObstacle { service: service.clone(), host: host.parse().ok()?, why })
    });
    obstacles.collect()
}

/// Warns if `release` brings a service's first persistent folders to EC2 instances.
fn replacement_warning(
    context: &Context,
    status: &v1::ServiceStatus,
    name: &ServiceName,
    release: &Release,
) -> Option<String> {
    let folders = release.service(name)?.persistent()?;
    if !matches!(context.settings.inventory, Inventory::Ec2(_))
        || status.has_folders()
        || release.data_mode(name) == Some(DataMode::PerHost)
    {
        return None;
    }
    Some(format!(
        "each instance of {name} gets its own persistent folders {folders}, which are lost with it, also in an instance refresh. \
         Keep data in a database or in S3. If the files may be lost, set data = \"per-host\""
    ))
}

/// Says what becomes of a push to a service whose data may be on a lost host.
fn lost_data_warning(
    context: &Context,
    link: &Link,
    status: &v1::ServiceStatus,
    name: &ServiceName,
    release: &Release,
) -> Option<String> {
    let host = &status.hosts.first()?.host;
    let restore = format!("`deployinator data restore {name} --from FILE --host {host}`");
    if status.hosts.iter().all(|it| it.stands_by) {
        return Some(format!(
            "{name} starts only once it has its data. If its data host is gone: {restore}"
        ));
    }

    release.service(name)?.persistent()?;
    let fleet = link.node().state().borrow().clone();
    let had_loss = !fleet.predecessors.is_empty()
        || fleet.lost_hosts().next().is_some()
        || recorded_sites::was_rebuilt(context.state.path());
    // A restore would replace the folder of a partner that runs.
    let definition = |name| config::Definition::of(release, name, &BTreeSet::new()).ok();
    let own = definition(name)?;
    let is_in_use = release.services().map(|it| &it.name).any(|partner| {
        definition(partner).is_some_and(|it| own.common_folder(&it).is_some())
            && fleet
                .hosts_declaring(partner)
                .any(|(host, it)| it.current.is_some() && status.host(host.as_str()).is_some())
    });
    let is_unused = status.data_host.is_none()
        && !is_in_use
        && status.hosts.iter().all(|it| it.current.is_none() && it.parked.is_none());
    (had_loss && is_unused).then(|| {
        format!("{name} starts with empty folders, unless you have restored them. If it had data on a lost host: {restore}")
    })
}

/// Only this agent asks the cloud, because all hosts share the balancer and its rate limit.
async fn balancer_warnings(context: &Context, service: &ServiceName) -> Vec<String> {
    let settings = context.configuration.settings();
    let balancer = settings.services.get(service).and_then(|service| service.balancer.as_ref());
    timeout(TIMEOUT, context.adapters.balancer_warnings(balancer)).await.unwrap_or_default()
}

async fn check_host(
    context: &Context,
    link: &Link,
    host: &v1::HostStatus,
    request: v1::CheckDefinitionRequest,
) -> Option<(String, v1::CheckDefinitionResponse)> {
    let answer = if host.host == link.host().as_str() {
        check_local(context, link, request).await.ok()?
    } else {
        let mut client = link.client(host.address.parse().ok()?);
        timeout(TIMEOUT, client.check_definition(request)).await.ok()?.ok()?.into_inner()
    };
    Some((host.host.clone(), answer))
}

fn refuse_obstacles(service: &ServiceName, answers: &Answers) -> Result<(), Status> {
    let first = answers.iter().find_map(|(host, answer)| Some((host, answer.obstacle.as_ref()?)));
    let Some((host, why)) = first else { return Ok(()) };
    let others_can_run = answers.values().any(|answer| answer.obstacle.is_none());
    let hint = others_can_run.then(|| {
        format!(
            "fix that, and push again. To deploy without {host}: \
             `deployinator hosts exclude {host} --service {service} --reason WHY`"
        )
    });
    Err(refusal::rejected(format!("{host} cannot run this release: {why}"), hint.as_deref()))
}

/// Gives each warning once, however many hosts have it.
fn merge_warnings(
    answers: &Answers,
    texts: fn(&v1::CheckDefinitionResponse) -> &Vec<String>,
) -> Vec<String> {
    let mut hosts: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (host, answer) in answers {
        for text in texts(answer) {
            hosts.entry(text).or_default().push(host);
        }
    }
    let describe = |(text, hosts): (&str, Vec<&str>)| match &hosts[1..] {
        [] => format!("{} {text}", hosts[0]),
        others => format!("{} {text}. The same applies to {}", hosts[0], list(others)),
    };
    hosts.into_iter().map(describe).collect()
}

/// The names of the secrets that a new release gets, including the staged ones.
fn next_secret_names(link: &Link, name: &ServiceName) -> BTreeSet<String> {
    let fleet = link.node().state().borrow().clone();
    let Some(service) = fleet.services.get(name) else { return BTreeSet::new() };
    let mut names: BTreeSet<String> =
        service.secrets.entries(service.secrets.current()).into_keys().collect();
    for (secret, entry) in service.secrets.staged() {
        if entry.is_some() {
            names.insert(secret.clone());
        } else {
            names.remove(secret);
        }
    }
    names
}

/// Checks the release against this host's configuration.
pub(crate) async fn check_local(
    context: &Context,
    link: &Link,
    request: v1::CheckDefinitionRequest,
) -> Result<v1::CheckDefinitionResponse, Status> {
    let name = service_name(&request.service)?;
    let release = Release::try_from(request.release.unwrap_or_default())?;
    let settings = context.configuration.on_disk().0.settings.clone();
    let folder = context.configuration.path().to_owned();
    let services =
        request.services.iter().map(|name| service_name(name)).collect::<Result<_, _>>()?;
    let store = context.store.clone();
    let secrets = next_secret_names(link, &name);
    let running = context.configuration.settings();
    let has_site = context.configuration.has_site(&name);
    let check = move || {
        let image_user = store.image_config(&release.id).map(|config| config.user);
        let push = PushOptions { beside: request.beside, services, image_user };
        let mut exposed = store.exposed_ports(&release.id);
        exposed.extend(request.exposed_ports.iter().filter_map(|port| u16::try_from(*port).ok()));
        let ports = exposed_ports::check(&settings, &name, &release, &push, &exposed);
        let obstacle = definition::https_port_obstacle(&folder, &settings, &name, &release)
            .or_else(|| definition::obstacle(&settings, &name, &release, &push))
            .or(ports.obstacle);
        let mut warnings = ports.warnings;
        warnings.extend(host::checks::jobs::program_warnings(&settings, &store, &name, &release));
        warnings.extend(variables::override_warning(&settings, &store, &name, &release, &secrets));
        if let Some(service_settings) = settings.services.get(&name) {
            warnings.extend(definition::override_warning(service_settings, &name, &release));
            warnings.extend(definition::limits_warning(service_settings, &name, &release));
            if has_site {
                warnings.extend(definition::grpc_warning(service_settings, &name, &release));
            }
            warnings.extend(host::sharing::account_warning(&settings, &name, &release));
            warnings.extend(host::sharing::key_change_warning(
                &settings.agent.state_dir,
                &name,
                &release,
            ));
        }
        let staging_obstacle = if request.dry_run {
            host::checks::service::obstacle(&running, &store, &name, &release)
        } else {
            None
        };
        v1::CheckDefinitionResponse {
            obstacle,
            staging_obstacle,
            warnings,
            data_warnings: Vec::from_iter(databases::warning(
                &settings.agent.state_dir,
                &name,
                &release,
            )),
            first_policy: first_policy::absence_cause(&settings, &name),
            exposed_ports: exposed.into_iter().map(u32::from).collect(),
        }
    };
    spawn_blocking(check).await.map_err(|error| Status::internal(error.to_string()))
}
