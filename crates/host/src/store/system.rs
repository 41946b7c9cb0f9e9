//! The system driver's view of the store of system releases.

use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::{Arc, Mutex},
};

use config::Settings;
use model::{Release, ReleaseId, ServiceName, fleet::Assignment, system::ledger::Ledger};
use nixstore::Index;
use ports::{
    Fault, FaultKind, ReleaseStore as _, fault::Chain, parcels::PeerSource, store::Progress,
};
use tokio::sync::watch;

use super::{Consumer, HostStore, SYSTEM_DIR};
use crate::{signatures::Guard, state_file::FileError};

/// Stages this host's systems, under the rules for sources and signatures. A *system* is a store
/// path, or the id of a script release.
pub struct SystemStore {
    store: HostStore,
    consumer: Consumer,
    guard: Option<Guard>,
    /// The name under which an index, a release that lists several systems, lists this host's
    /// system.
    name: String,
    /// The directory that has each release under its id.
    releases: PathBuf,
}

impl SystemStore {
    /// Opens the view.
    ///
    /// # Errors
    /// The list of signed releases cannot be read or written.
    ///
    /// # Panics
    /// `[system]` is missing from `settings`, or from the settings of `store`.
    pub fn open(
        store: &HostStore,
        settings: &Settings,
        ledger: &Ledger,
        assignments: watch::Receiver<Arc<Assignment>>,
        peers: Option<Arc<dyn PeerSource>>,
    ) -> Result<Self, FileError> {
        let (store, system) =
            store.system.as_deref().zip(settings.system.as_ref()).expect("the host has [system]");
        let service = ServiceName::system();
        let dir = store.state_dir.join(SYSTEM_DIR);
        // The release on trial may bring stricter signature rules, but it has already passed those
        // of the old system.
        let on_trial = ledger.change.iter().flat_map(|change| &change.to);
        let earlier = ledger.history.iter().filter_map(|(release, _)| release.clone());
        let ran: BTreeSet<ReleaseId> = on_trial
            .chain(&ledger.current)
            .map(|release| release.id.clone())
            .chain(earlier)
            .collect();
        let guard =
            Guard::with_history(settings, &service, &dir, ran.clone(), assignments.clone())?;
        let sources = system.sources.clone();
        let own_releases = Arc::new(Mutex::new(ran));
        let consumer = Consumer {
            service,
            assignments,
            peers,
            user: None,
            group: None,
            sources,
            own_releases,
        };
        let releases = match &system.store {
            config::Store::Nix(nix) => nix.store_dir.clone(),
            config::Store::Directory { .. } => dir.join("releases"),
        };
        let store = HostStore { consumer: Some(consumer.clone()), ..store.clone() };
        Ok(Self { store, consumer, guard, name: system.name.clone(), releases })
    }

    /// Fetches and pins a release. Returns this host's system, or `None` if an index does not name
    /// the host. Does not read the files of a system that is already staged.
    ///
    /// # Errors
    /// The release cannot be fetched, its source is not allowed, or it lacks signatures.
    pub async fn stage(
        &self,
        release: &Release,
        progress: &Progress,
    ) -> Result<Option<String>, Fault> {
        let id = &release.id;
        self.consumer.admit(release)?;
        if let Some(guard) = &self.guard {
            // Records the content of releases that ran before signatures were required, before
            // other content can be fetched.
            guard.admitted(&self.store).await?;
        }
        let is_index = Index::is_index(id);
        // An index is small, and decides which system is trusted, so it is always verified.
        if !self.is_staged(id).await? || (is_index && self.store.verify(id).await.is_err()) {
            self.store.stage(release, progress).await?;
        }
        let system = match self.member(id)? {
            Some((member, digest)) => {
                self.stage_member(&member, progress).await?;
                self.check_digest(&member, &digest).await?;
                Some(member.source)
            }
            None if is_index => None,
            None if self.store.nix().is_some() => {
                Some(self.root(id.as_str()).display().to_string())
            }
            None => Some(id.to_string()),
        };
        self.check_signatures(id).await?;
        Ok(system)
    }

    /// Checks every file and the signatures of a staged release, and restores modified files of a
    /// script release.
    ///
    /// # Errors
    /// The release lacks signatures, or is damaged. [`Self::stage`] then repairs it.
    pub async fn verify(&self, release: &Release) -> Result<(), Fault> {
        self.store.verify(&release.id).await?;
        if let Some((member, digest)) = self.member(&release.id)? {
            self.store.verify(&member.id).await?;
            self.check_digest(&member, &digest).await?;
        }
        self.check_signatures(&release.id).await?;
        self.store.prepare_start(&release.id).await
    }

    /// The directory of a system.
    #[must_use]
    pub fn root(&self, system: &str) -> PathBuf {
        // A store path is absolute, so it replaces the prefix.
        self.releases.join(system)
    }

    /// Keeps durable GC roots for exactly these systems, which need not be releases. Does nothing
    /// for script releases.
    ///
    /// # Errors
    /// A root cannot be written.
    pub async fn pin(&self, systems: &BTreeSet<String>) -> Result<(), Fault> {
        let Some(store) = self.store.nix() else { return Ok(()) };
        store.pin(systems).await
    }

    /// Removes old releases, except `releases`, `systems` and the members of the remaining indexes.
    /// To keep a store path that was never staged, [pin](Self::pin) it.
    ///
    /// # Errors
    /// The store cannot be read or changed.
    pub async fn collect(
        &self,
        releases: &BTreeSet<ReleaseId>,
        systems: &BTreeSet<String>,
    ) -> Result<(), Fault> {
        let systems = systems.iter().filter_map(|system| system.rsplit('/').next()?.parse().ok());
        let keep = systems.chain(releases.iter().cloned()).collect();
        self.store.collect(&keep).await.map(drop)
    }

    async fn is_staged(&self, release: &ReleaseId) -> Result<bool, Fault> {
        Ok(self.store.backend().staged().await?.contains(release))
    }

    /// This host's system in an index, with its digest.
    fn member(&self, release: &ReleaseId) -> Result<Option<(Release, String)>, Fault> {
        let Some(store) = self.store.nix() else { return Ok(None) };
        let member = store.index(release)?.and_then(|mut index| index.systems.remove(&self.name));
        Ok(member.and_then(|member| Some((nixstore::system_release(&member.path)?, member.digest))))
    }

    /// Stages an index member from the caches, or else from other hosts. An error has both causes,
    /// because the index does not say whether the member was uploaded.
    async fn stage_member(&self, member: &Release, progress: &Progress) -> Result<(), Fault> {
        if self.is_staged(&member.id).await? {
            return Ok(());
        }
        let Err(from_caches) = self.store.backend().stage(member, progress).await else {
            return Ok(());
        };
        let Some(peers) = &self.consumer.peers else { return Err(from_caches) };
        peers.fetch(&self.consumer.service, member, progress).await.map_err(|from_peers| {
            let why = format!("{}; {}", Chain(&from_caches), Chain(&from_peers));
            Fault::new(FaultKind::Transient, format!("get the system {}", self.name), why)
        })?;
        self.store.backend().stage(member, progress).await
    }

    async fn check_digest(&self, member: &Release, expected: &str) -> Result<(), Fault> {
        let found = self.store.content_digest(&member.id).await?;
        if found == expected {
            return Ok(());
        }
        let why = format!(
            "its closure has the digest {found}, but the index says {expected}: this host has another build of some of its paths; \
             run `deployinator system pack NAME=PATH` on a machine with the same builds as the hosts"
        );
        Err(Fault::new(FaultKind::Permanent, format!("check {}", member.source), why))
    }

    async fn check_signatures(&self, release: &ReleaseId) -> Result<(), Fault> {
        let Some(guard) = &self.guard else { return Ok(()) };
        guard.admit(release, self.store.content_digest(release).await?).await
    }
}
