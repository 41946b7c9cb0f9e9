//! The configured release store, and each service's view of it.

mod peers;
pub mod sources;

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
    store::{NotARelease, Progress},
};
use supervisor::account;
use tokio::sync::watch;

/// The configured store, optionally bound to the service that uses it.
#[derive(Clone)]
pub struct HostStore {
    kind: Kind,
    state_dir: PathBuf,
    user: Option<User>,
}

#[derive(Clone)]
enum Kind {
    /// Releases are directories, or archives of them.
    Directory(directory::Archives),
    /// Releases are Nix store paths.
    Nix(nixstore::Store),
}

/// The service that uses the store, with its account and this host's assignment.
#[derive(Clone)]
struct User {
    service: ServiceName,
    assignments: watch::Receiver<Arc<Assignment>>,
    peers: Option<Arc<dyn PeerSource>>,
    user: Option<String>,
    group: Option<String>,
    sources: Vec<String>,
    /// The releases that it has run, or staged from one of its sources. The rest of the store belongs to other services.
    own: Arc<Mutex<BTreeSet<ReleaseId>>>,
}

impl User {
    fn own(&self) -> MutexGuard<'_, BTreeSet<ReleaseId>> {
        self.own.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Checks the source again: the agent that accepted the push may not run this service, and so not know its sources.
    fn admit(&self, release: &Release) -> Result<(), Fault> {
        let mut own = self.own();
        match sources::outside(&self.sources, &self.service, &release.source) {
            Some(why) if !own.contains(&release.id) => {
                Err(Fault::new(FaultKind::Permanent, format!("stage {}", release.source), why))
            }
            _ => {
                own.extend((!self.sources.is_empty()).then(|| release.id.clone()));
                Ok(())
            }
        }
    }

    /// The service's uid, or `None` for the agent's own. Looked up each time, because the user may be created while the agent runs.
    async fn uid(&self) -> Result<Option<u32>, Fault> {
        let (user, group) = (self.user.clone(), self.group.clone());
        let attempted = "find the service's account";
        let found = tokio::task::spawn_blocking(move || account::resolve(user.as_deref(), group.as_deref()));
        match found.await {
            Ok(Ok(login)) => Ok(login.map(|login| login.account.uid)),
            Ok(Err(error)) => Err(Fault::new(FaultKind::Permanent, attempted, error)),
            Err(ended) => Err(Fault::new(FaultKind::Transient, attempted, ended)),
        }
    }
}

impl HostStore {
    /// Opens the configured store, with release directories in `releases` or Nix GC roots in `nix`.
    ///
    /// # Errors
    /// The store's directories are unusable.
    pub fn open(
        settings: &Settings,
        releases: PathBuf,
        nix: &Path,
        origin: Arc<dyn Origin>,
    ) -> Result<Self, Fault> {
        let kind = match &settings.store {
            Store::Directory { keep_releases } => {
                let directories = directory::Store::open(releases, *keep_releases);
                directories.map(|store| Kind::Directory(directory::Archives::new(store, origin)))
            }
            Store::Nix(settings) => nixstore::Store::open(options(settings, nix)).map(Kind::Nix),
        };
        Ok(Self { kind: kind?, state_dir: settings.agent.state_dir.clone(), user: None })
    }

    fn port(&self) -> &dyn ReleaseStore {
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
        let (user, group) = (configured.programs.user.clone(), configured.programs.group.clone());
        let own = Arc::new(Mutex::new(ledger.ran().cloned().collect()));
        let user = User {
            service: service.clone(),
            assignments,
            peers,
            user,
            group,
            sources: configured.sources.clone(),
            own,
        };
        Arc::new(Self { user: Some(user), ..self.clone() })
    }
}

fn options(settings: &NixStore, dir: &Path) -> nixstore::Options {
    nixstore::Options {
        store_dir: settings.store_dir.clone(),
        keep_releases: settings.keep_releases,
        substituters: settings.substituters.clone(),
        trusted_public_keys: settings.trusted_public_keys.clone(),
        nix_bin: settings.nix_bin.clone(),
        ..nixstore::Options::of(dir)
    }
}

#[ports::async_trait]
impl ReleaseStore for HostStore {
    async fn resolve(&self, source: &str) -> Result<Release, NotARelease> {
        self.port().resolve(source).await
    }

    async fn prepare(&self, source: &str, patience: Duration) -> Result<Option<StageProgress>, NotARelease> {
        self.port().prepare(source, patience).await
    }

    async fn stage(&self, release: &Release, progress: &Progress) -> Result<(), Fault> {
        self.user.as_ref().map_or(Ok(()), |user| user.admit(release))?;
        match &self.user {
            Some(User { peers: Some(peers), service, .. }) => {
                peers::stage(self.port(), &**peers, service, release, progress).await?;
            }
            _ => self.port().stage(release, progress).await?,
        }
        let Kind::Directory(store) = &self.kind else { return Ok(()) };
        store.directories().check_migrates(release)?;
        let Some(user) = &self.user else { return Ok(()) };
        match user.uid().await {
            Ok(uid) => store.directories().lend(&release.id, &user.service, uid).await,
            // The start looks up the account again, and reports the error.
            Err(_) => Ok(()),
        }
    }

    async fn verify(&self, release: &ReleaseId) -> Result<PathBuf, Fault> {
        self.port().verify(release).await
    }

    async fn content(&self, release: &ReleaseId) -> Result<String, Fault> {
        match &self.kind {
            Kind::Directory(store) => store.content(release).await,
            Kind::Nix(store) => Ok(directory::digest(store.hashes(release).await?.as_bytes())),
        }
    }

    async fn begin(&self, release: &ReleaseId) -> Result<(), Fault> {
        match (&self.kind, &self.user) {
            (Kind::Directory(store), Some(user)) => {
                store.directories().begin(release, &user.service, user.uid().await?).await
            }
            _ => Ok(()),
        }
    }

    async fn staged(&self) -> Result<BTreeSet<ReleaseId>, Fault> {
        let staged = self.port().staged().await?;
        Ok(match self.user.as_ref().filter(|user| !user.sources.is_empty()) {
            Some(user) => &staged & &user.own(),
            None => staged,
        })
    }

    /// Removes failed and unfinished releases before completed ones, which an operator may want to roll back to.
    async fn collect(&self, keep: &BTreeSet<ReleaseId>) -> Result<Vec<ReleaseId>, Fault> {
        let in_use = crate::runs::releases_in_use(&self.state_dir)
            .map_err(|error| Fault::new(FaultKind::Transient, "list the running commands", error))?;
        let keep = &(keep | &in_use);
        let completed = self.user.as_ref().map(|user| user.assignments.borrow().completed.clone());
        let mut removed = Vec::new();
        for keep in [&(keep | &completed.unwrap_or_default()), keep] {
            removed.extend(self.port().collect(keep).await?);
        }
        Ok(removed)
    }
}
