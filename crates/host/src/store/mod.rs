//! The configured release stores, and each service's view of them.

mod images;
mod lookup;
mod peers;
pub mod sources;
mod system;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use config::{NixStore, Settings, Store};
use model::{Release, ReleaseId, ServiceName, StageProgress, fleet::Assignment, host::Ledger};
use ports::{
    Fault, FaultKind, Origin, Parcels, ReleaseStore,
    parcels::PeerSource,
    store::{Progress, ResolveSourceError, Target},
};
use supervisor::account;
use tokio::sync::watch;

use self::lookup::Lookup;
pub use self::system::SystemStore;

/// The system's directory in the state directory.
const SYSTEM_DIR: &str = "system";
/// Where a leader without `[system]` unpacks the archives of a system channel.
const LOOKUPS_DIR: &str = "system-lookups";

/// The configured store, optionally bound to the service that uses it.
#[derive(Clone)]
pub struct HostStore {
    kind: Kind,
    state_dir: PathBuf,
    consumer: Option<Consumer>,
    /// The store of system releases, if this is the services' store on a host with `[system]`.
    system: Option<Arc<Self>>,
    lookup: Arc<Lookup>,
}

#[derive(Clone)]
enum Kind {
    /// Releases are directories, or archives of them.
    Directory(dirstore::Archives),
    /// Releases are Nix store paths.
    Nix(nixstore::Store),
}

/// The service that uses the store, with its account and this host's assignment.
#[derive(Clone)]
struct Consumer {
    service: ServiceName,
    assignments: watch::Receiver<Arc<Assignment>>,
    peers: Option<Arc<dyn PeerSource>>,
    user: Option<String>,
    group: Option<String>,
    sources: Vec<String>,
    /// The releases that the service has run, or staged from one of its sources. The rest belong
    /// to other services.
    own_releases: Arc<Mutex<BTreeSet<ReleaseId>>>,
}

impl Consumer {
    fn own_releases(&self) -> MutexGuard<'_, BTreeSet<ReleaseId>> {
        self.own_releases.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Rechecks the source, because the agent that accepted the push might not know this service's
    /// allowed sources.
    fn admit(&self, release: &Release) -> Result<(), Fault> {
        let mut own_releases = self.own_releases();
        match sources::rejection_reason(&self.sources, &self.service, &release.source) {
            Some(why) if !own_releases.contains(&release.id) => {
                Err(Fault::new(FaultKind::Permanent, format!("stage {}", release.source), why))
            }
            _ => {
                own_releases.extend((!self.sources.is_empty()).then(|| release.id.clone()));
                Ok(())
            }
        }
    }

    /// The service's uid, or `None` for the agent's own. Looked up each time, because the user may
    /// be created while the agent runs.
    async fn uid(&self) -> Result<Option<u32>, Fault> {
        let user = self.user.clone();
        let group = self.group.clone();
        let attempted = "find the service's account";
        let lookup = tokio::task::spawn_blocking(move || {
            account::resolve(user.as_deref(), group.as_deref())
        });
        match lookup.await {
            Ok(Ok(login)) => Ok(login.map(|login| login.account.uid)),
            Ok(Err(error)) => Err(Fault::new(FaultKind::Permanent, attempted, error)),
            Err(error) => Err(Fault::new(FaultKind::Transient, attempted, error)),
        }
    }
}

impl HostStore {
    /// Opens the configured store, with release directories in `releases` or Nix GC roots in `nix`.
    /// With `[system]`, also opens the system's store: see [`Self::of`].
    ///
    /// # Errors
    /// The store's directories are unusable.
    pub fn open(
        settings: &Settings,
        releases: PathBuf,
        nix: &Path,
        origin: Arc<dyn Origin>,
    ) -> Result<Self, Fault> {
        let state_dir = &settings.agent.state_dir;
        let lookup = Arc::new(Lookup::new(state_dir.join(LOOKUPS_DIR), origin));
        let open = |store: &Store, target: Target, releases: PathBuf, nix: &Path| {
            let kind = match store {
                Store::Directory { keep_releases } => {
                    let store = match target {
                        Target::Service => dirstore::Store::open(releases, *keep_releases),
                        Target::System => dirstore::Store::for_system(releases, *keep_releases),
                    };
                    Kind::Directory(dirstore::Archives::new(store?, lookup.origin.clone()))
                }
                Store::Nix(settings) => {
                    Kind::Nix(nixstore::Store::open(options(settings, target, nix))?)
                }
            };
            Ok::<_, Fault>(Self {
                kind,
                state_dir: state_dir.clone(),
                consumer: None,
                system: None,
                lookup: lookup.clone(),
            })
        };
        let mut store = open(&settings.store, Target::Service, releases, nix)?;
        if let Some(system) = &settings.system {
            let dir = state_dir.join(SYSTEM_DIR);
            store.system = Some(
                open(&system.store, Target::System, dir.join("releases"), &dir.join("nix"))?.into(),
            );
        }
        Ok(store)
    }

    /// The store for releases of a service, or of `@system`.
    ///
    /// # Errors
    /// The name is `@system`, and the agent was started without `[system]`.
    pub fn of(&self, name: &ServiceName) -> Result<&Self, Fault> {
        let store = if name.is_system() { self.system.as_deref() } else { Some(self) };
        let why = "this agent was started without [system]";
        store.ok_or_else(|| {
            Fault::new(FaultKind::Permanent, "use the store of system releases", why)
        })
    }

    /// The digest that people sign, for a release in either store.
    ///
    /// # Errors
    /// The release is a store path that this host does not have.
    pub async fn content_to_sign(&self, release: &ReleaseId) -> Result<String, Fault> {
        if release.is_image() || release.as_str().starts_with(ReleaseId::DIRECTORY_PREFIX) {
            return Ok(release.to_string());
        }
        let with_nix =
            self.system.as_deref().into_iter().chain([self]).find(|store| store.nix().is_some());
        let no_nix = || {
            Fault::new(
                FaultKind::Permanent,
                format!("read {release}"),
                "this host takes no store paths",
            )
        };
        with_nix.ok_or_else(no_nix)?.content_digest(release).await
    }

    /// Looks up the system `name` in an index, a release that lists several systems. `None` if this
    /// host lacks the index, or the index lacks the name.
    #[must_use]
    pub fn member(&self, index: &ReleaseId, name: &str) -> Option<Release> {
        nixstore::system_release(&self.nix()?.index(index).ok()??.systems.get(name)?.path)
    }

    /// Whether `index` is an index on this host that names `release`.
    #[must_use]
    pub fn is_member(&self, index: &ReleaseId, release: &ReleaseId) -> bool {
        self.nix().is_some_and(|store| store.members(index).contains(release))
    }

    /// Deletes the releases of a removed service.
    pub(crate) async fn discard(&self, releases: BTreeSet<ReleaseId>) -> Result<(), Fault> {
        match &self.kind {
            Kind::Directory(store) => store.directories().discard(releases).await,
            Kind::Nix(store) => store.discard(releases).await,
        }
    }

    /// Removes old releases, except those in `keep` and those that the fleet needs on this host.
    /// Services share the store, so another one may have staged a release since `keep` was chosen.
    async fn collect_unassigned(
        &self,
        mut keep: BTreeSet<ReleaseId>,
    ) -> Result<Vec<ReleaseId>, Fault> {
        let assignments = self.consumer.as_ref().map(|consumer| consumer.assignments.clone());
        let keep_now = move || {
            if let Some(assignments) = assignments {
                for assigned in assignments.borrow().services.values() {
                    keep.extend(assigned.keep.iter().cloned());
                }
            }
            keep
        };
        match &self.kind {
            Kind::Directory(store) => store.directories().collect_except(keep_now).await,
            Kind::Nix(store) => store.collect_except(keep_now).await,
        }
    }

    /// The files of a release that was uploaded or fetched to this host.
    pub(crate) fn unstaged_root(&self, release: &ReleaseId) -> Option<PathBuf> {
        let Kind::Directory(store) = &self.kind else { return None };
        store.unstaged_root(release)
    }

    fn nix(&self) -> Option<&nixstore::Store> {
        if let Kind::Nix(store) = &self.kind { Some(store) } else { None }
    }

    fn backend(&self) -> &dyn ReleaseStore {
        match &self.kind {
            Kind::Directory(store) => store,
            Kind::Nix(store) => store,
        }
    }

    /// The store's support for uploads and transfers.
    #[must_use]
    pub fn parcels(&self) -> &dyn Parcels {
        match &self.kind {
            Kind::Directory(store) => store,
            Kind::Nix(store) => store,
        }
    }

    /// Returns a view of the store for this service.
    #[must_use]
    pub fn used_by(
        &self,
        service: &ServiceName,
        configured: &config::Service,
        ledger: &Ledger,
        assignments: watch::Receiver<Arc<Assignment>>,
        peers: Option<Arc<dyn PeerSource>>,
    ) -> Arc<Self> {
        let user = configured.programs.user.clone();
        let group = configured.programs.group.clone();
        // Count the granted release as the service's own. A grant can change the service's
        // settings, and this view is then rebuilt before the ledger lists the release.
        let granted = assignments
            .borrow()
            .services
            .get(service)
            .and_then(|it| it.change.as_ref()?.to.clone());
        let granted = granted.filter(|it| {
            sources::rejection_reason(&configured.sources, service, &it.source).is_none()
        });
        let own_releases = Arc::new(Mutex::new(
            ledger.release_history().cloned().chain(granted.map(|it| it.id)).collect(),
        ));
        let consumer = Consumer {
            service: service.clone(),
            assignments,
            peers,
            user,
            group,
            sources: configured.sources.clone(),
            own_releases,
        };
        let is_read_only =
            consumer.user.as_deref().is_some_and(|name| !["root", "0"].contains(&name));
        let kind = match &self.kind {
            Kind::Directory(store) => Kind::Directory(store.used_by(service, is_read_only)),
            nix @ Kind::Nix(_) => nix.clone(),
        };
        Arc::new(Self { kind, consumer: Some(consumer), ..self.clone() })
    }
}

fn options(settings: &NixStore, target: Target, dir: &Path) -> nixstore::Options {
    nixstore::Options {
        store_dir: settings.store_dir.clone(),
        keep_releases: settings.keep_releases,
        substituters: settings.substituters.clone(),
        trusted_public_keys: settings.trusted_public_keys.clone(),
        nix_bin: settings.nix_bin.clone(),
        target,
        ..nixstore::Options::in_folder(dir)
    }
}

#[ports::async_trait]
impl ReleaseStore for HostStore {
    async fn resolve(&self, source: &str) -> Result<Release, ResolveSourceError> {
        self.backend().resolve(source).await
    }

    async fn prepare(
        &self,
        source: &str,
        max_wait: Duration,
    ) -> Result<Option<StageProgress>, ResolveSourceError> {
        self.backend().prepare(source, max_wait).await
    }

    async fn stage(&self, release: &Release, progress: &Progress) -> Result<(), Fault> {
        self.consumer.as_ref().map_or(Ok(()), |consumer| consumer.admit(release))?;
        match &self.consumer {
            Some(Consumer { peers: Some(peers), service, .. }) => {
                peers::stage(self.backend(), &**peers, service, release, progress).await?;
            }
            _ => self.backend().stage(release, progress).await?,
        }
        let Kind::Directory(store) = &self.kind else { return Ok(()) };
        store.directories().check_migrates(release)?;
        if release.id.is_image() {
            return self.unpack_image(&release.id).await;
        }
        let Some(consumer) = &self.consumer else { return Ok(()) };
        match consumer.uid().await {
            Ok(uid) => store.directories().grant_access(&release.id, &consumer.service, uid).await,
            // The start looks up the account again, and reports the error.
            Err(_) => Ok(()),
        }
    }

    async fn verify(&self, release: &ReleaseId) -> Result<PathBuf, Fault> {
        let root = self.backend().verify(release).await?;
        self.unpack_image(release).await.map(|()| root)
    }

    async fn content_digest(&self, release: &ReleaseId) -> Result<String, Fault> {
        match &self.kind {
            Kind::Directory(store) => store.content_digest(release).await,
            Kind::Nix(store) => Ok(dirstore::digest(store.hashes(release).await?.as_bytes())),
        }
    }

    async fn prepare_start(&self, release: &ReleaseId) -> Result<(), Fault> {
        match (&self.kind, &self.consumer) {
            (Kind::Directory(store), Some(consumer)) => {
                let uid = if release.is_image() { None } else { consumer.uid().await? };
                store.directories().prepare_start(release, &consumer.service, uid).await
            }
            _ => Ok(()),
        }
    }

    async fn staged(&self) -> Result<BTreeSet<ReleaseId>, Fault> {
        let mut staged = self.backend().staged().await?;
        staged.retain(|release| self.to_unpack(release).is_none());
        Ok(match self.consumer.as_ref().filter(|consumer| !consumer.sources.is_empty()) {
            Some(consumer) => &staged & &consumer.own_releases(),
            None => staged,
        })
    }

    /// Removes failed and unfinished releases before completed ones, which an operator may want to
    /// roll back to.
    async fn collect(&self, keep: &BTreeSet<ReleaseId>) -> Result<Vec<ReleaseId>, Fault> {
        let in_use = crate::runs::releases_in_use(&self.state_dir).map_err(|error| {
            Fault::new(FaultKind::Transient, "list the running commands", error)
        })?;
        let keep = &(keep | &in_use);
        let completed =
            self.consumer.as_ref().map(|consumer| consumer.assignments.borrow().completed.clone());
        let mut removed = Vec::new();
        for keep in [&(keep | &completed.unwrap_or_default()), keep] {
            removed.extend(self.collect_unassigned(keep.clone()).await?);
        }
        self.collect_images(keep.clone()).await.map(|()| removed)
    }
}
