//! Applies each release's own definition to its processes. During a change, the old and the new
//! release are started, probed and admitted to the balancer with their own settings.

use std::{
    collections::BTreeSet,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use config::{Definition, Settings};
use model::{Fence, Release, ReleaseId, ServiceName, host::Ledger};
use ports::{
    ProbeSpec, Prober,
    supervisor::{Observation, Process, Readiness},
};
use supervisor::container::{Mode, Spec};

use super::{ProbeContext, world::World};
use crate::{
    checks::{self, definition::PushOptions, exposed_ports},
    instances::Selection,
    isolation,
    resolved::Runtime,
    writable,
};

/// Builds a prober for the selected instances.
pub type MakeProber = Arc<dyn Fn(Selection, &ProbeContext) -> Arc<dyn Prober> + Send + Sync>;

/// A prober with the settings that it was built for.
type Probe = (Arc<dyn Prober>, ProbeSpec);

/// Reads the host's configuration files, as the next change would apply them.
pub type ReadSettings = Arc<dyn Fn() -> Arc<Settings> + Send + Sync>;

/// The kinds of health check that any of a service's releases on this host defines. The host
/// machine needs to know them when it is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DefinedChecks {
    pub probes: bool,
    pub notifies: bool,
}

impl DefinedChecks {
    pub fn of<'r>(
        releases: impl Iterator<Item = &'r Release>,
        name: &ServiceName,
        configured: &config::Service,
    ) -> Self {
        let mut checks = Self::default();
        for release in releases {
            // This runs after each event, so parse only a definition that can change the result.
            let sets = |key| release.service(name).is_some_and(|it| it.keys.contains_key(key));
            let matters = (!checks.probes && sets("probe")) || (!checks.notifies && sets("ready"));
            if matters && let Ok(definition) = Definition::of(release, name, &configured.host_keys)
            {
                checks.probes |= definition.probe.is_some();
                checks.notifies |= definition.readiness == Some(Readiness::Notify);
            }
        }
        checks
    }
}

/// The definitions of one service. The default ignores all definitions.
#[derive(Clone, Default)]
pub struct Definitions {
    pub(crate) service: Option<ServiceName>,
    pub(crate) host_keys: BTreeSet<String>,
    pub(crate) checks: DefinedChecks,
    pub(crate) make_prober: Option<MakeProber>,
    pub(crate) read_settings: Option<ReadSettings>,
    /// The ledger's releases, starting with the one that [`Self::front`] returns. Sides A and B
    /// share the list.
    pub(crate) in_use: Arc<Mutex<Vec<(Release, Definition)>>>,
    /// During a change of secrets: its fence, and the release with the old secrets, which older
    /// processes still run.
    pub(crate) before_secrets_change: Arc<Mutex<Option<(Fence, Release)>>>,
    /// The result of the last sharing of assets, by either side.
    pub(crate) shared_assets: tokio::sync::watch::Sender<writable::assets::Shared>,
    /// The results of either side's probes of the service's site.
    pub(crate) visits: Arc<Mutex<super::visitor::Visits>>,
}

impl Definitions {
    fn lock(&self) -> MutexGuard<'_, Vec<(Release, Definition)>> {
        self.in_use.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn before_secrets_change(&self) -> MutexGuard<'_, Option<(Fence, Release)>> {
        self.before_secrets_change.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The release that serves, or is about to.
    #[must_use]
    pub fn front(&self) -> Option<(Release, Definition)> {
        self.lock().first().cloned()
    }

    /// The ledger's releases.
    pub(super) fn releases(&self) -> Vec<Release> {
        self.lock().iter().map(|(release, _)| release.clone()).collect()
    }

    /// Whether the probe of the front release comes from its definition.
    pub(super) fn front_is_probed(&self) -> bool {
        self.lock().first().is_some_and(|(_, it)| it.probe.is_some())
    }

    pub(super) fn hang_limit(&self) -> Option<std::time::Duration> {
        self.lock().first()?.1.restart_if_hung
    }

    pub(super) fn front_has_assets(&self) -> bool {
        self.lock().first().is_some_and(|(_, it)| it.assets.is_some())
    }

    /// Whether the checks of a process depend on which release it runs.
    pub(super) fn checks_differ(&self) -> bool {
        let in_use = self.lock();
        self.before_secrets_change().is_some()
            || in_use.windows(2).any(|pair| {
                let [(_, one), (_, other)] = [&pair[0], &pair[1]];
                (&one.probe, one.readiness) != (&other.probe, other.readiness)
                    || matches!(one.probe, Some(ProbeSpec::Command { .. }))
            })
    }

    /// The release that the selected instances run. A batch changes together, so they all run the
    /// same one.
    pub(super) fn running(
        &self,
        observation: &Observation,
        selected: &Selection,
    ) -> Option<(Release, Definition)> {
        let (id, fence) =
            selected.of(observation.processes()).find_map(|(_, process)| match process {
                Process::Running { release, fence, .. } => Some((release, fence)),
                Process::Stopped | Process::Exited { .. } => None,
            })?;
        let (release, definition) = self.lock().iter().find(|(it, _)| it.id == *id).cloned()?;
        let before_secrets_change = self
            .before_secrets_change()
            .clone()
            .filter(|(change, old)| fence < change && old.id == *id);
        Some((before_secrets_change.map_or(release, |(_, old)| old), definition))
    }

    /// Runs the checks of `checks::definition` for one release. Does blocking I/O.
    pub(super) fn obstacle(&self, release: &Release) -> Option<String> {
        checks::definition::obstacle(
            &self.read_settings.as_ref()?(),
            self.service.as_ref()?,
            release,
            &PushOptions::default(),
        )
    }

    /// Why a change to the release must wait for a running job. Does blocking I/O.
    pub(super) fn job_obstacle(&self, release: &Release) -> Option<String> {
        checks::definition::job_obstacle(
            &self.read_settings.as_ref()?(),
            self.service.as_ref()?,
            release,
        )
    }

    /// Why an exposed port keeps the image that is staged in `root` from starting, if so. Does
    /// blocking I/O.
    pub(super) fn exposed_port_obstacle(&self, release: &Release, root: &Path) -> Option<String> {
        let service = self.service.as_ref()?;
        Definition::of(release, service, &self.host_keys)
            .ok()
            .filter(|definition| definition.container)?;
        let exposed = exposed_ports::of_image(ociimage::Config::read(root).ok()?);
        let settings = self.read_settings.as_ref()?();
        exposed_ports::check(&settings, service, release, &PushOptions::default(), &exposed)
            .obstacle
    }
}

impl World {
    /// Whether the probe passes while the service hangs. The kernel accepts its connections.
    pub(super) fn misses_hangs(&self) -> bool {
        let in_use = self.definitions.lock();
        let defined = in_use.first().and_then(|(_, definition)| definition.probe.as_ref());
        let probe = defined.or(self.prober.as_ref().map(|(_, spec)| spec));
        matches!(probe, None | Some(ProbeSpec::Tcp { .. }))
    }

    /// Records the ledger's releases. Call it before any effect that follows a change of the
    /// ledger.
    pub(crate) fn track_releases(&self, ledger: &Ledger) {
        let resolver = self.resolver();
        let mut in_use: Vec<(Release, Definition)> = Vec::new();
        for release in ledger.front_release().into_iter().chain(ledger.releases()) {
            if in_use.iter().all(|(known, _)| known.id != release.id) {
                // Ignore an invalid definition here: it is reported when the release starts.
                in_use.push((release.clone(), resolver.definition(release).unwrap_or_default()));
            }
        }
        if let Some(responder) = &self.responder {
            responder.set_default_probe(
                in_use.first().and_then(|(_, definition)| definition.probe.clone()),
            );
        }
        self.pass_domain_to_responder();
        *self.definitions.lock() = in_use;
        *self.definitions.before_secrets_change() = ledger.change.as_ref().and_then(|change| {
            let (old, new) = change.from.as_ref().zip(change.goal.as_ref())?;
            (old.id == new.id && old.secrets != new.secrets).then(|| (change.fence, old.clone()))
        });
    }

    /// The host's probe, or else that of the release. A command probe that the release defines runs
    /// with the release's working directory and variables.
    pub(super) fn prober_of(
        &self,
        running: Option<&(Release, Definition)>,
    ) -> Result<Option<Probe>, String> {
        let (Some((release, definition)), Some(make)) = (running, &self.definitions.make_prober)
        else {
            return Ok(self.prober.clone());
        };
        let mut spec = match (&self.prober, &definition.probe) {
            (Some((_, host_probe @ ProbeSpec::Command { .. })), _) if release.secrets.is_some() => {
                host_probe.clone()
            }
            (None, Some(defined)) => defined.clone(),
            _ => return Ok(self.prober.clone()),
        };
        let resolver = self.resolver();
        let mut service = resolver.host_only(release);
        let mut container = None;
        if let (ProbeSpec::Command { argv, .. }, None) = (&mut spec, &self.prober) {
            service =
                resolver.resolve(release, &service.staged).map_err(|error| error.to_string())?;
            let directory = service.working_directory();
            match &service.runtime {
                Runtime::Host { root } => {
                    argv[0] = checks::defined_program(root, &argv[0]).display().to_string();
                    service.programs.working_directory = Some(directory);
                }
                Runtime::Container(image) => {
                    container =
                        Some(Spec::new(image.container(&service)?, directory, Mode::Streams));
                }
            }
        }
        let context =
            ProbeContext { environment: service.variables, programs: service.programs, container };
        Ok(Some((make(self.selected.clone(), &context), spec)))
    }

    /// Makes each application's files inaccessible to other applications. A failure does not stop
    /// the start; `status` reports it.
    pub(super) async fn isolate(&self, release: &Release) {
        let Definitions { read_settings: Some(read), service: Some(service), .. } =
            self.definitions.clone()
        else {
            return;
        };
        let release = release.id.clone();
        let _ = tokio::task::spawn_blocking(move || {
            isolation::update(&read(), Some((&service, &release)));
        })
        .await;
    }

    /// Removes the mirrors of releases that are no longer needed. A failure is retried at the next
    /// collection.
    pub(super) async fn collect_mirrors(&self, keep: &BTreeSet<ReleaseId>) {
        let Some(service) = self.definitions.service.clone() else { return };
        let state = self.context.directories.state.clone();
        let mut keep = keep.clone();
        keep.extend(self.definitions.lock().iter().map(|(it, _)| it.id.clone()));
        let remove = move || {
            writable::remove_mirrors(
                &state,
                &service,
                &(&keep | &crate::runs::releases_in_use(&state)?),
            )
        };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(remove).await {
            tracing::warn!(%error, "cannot remove the writable folders of old releases");
        }
    }
}
