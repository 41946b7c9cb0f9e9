//! Chooses the releases of a service that share their static assets, so that each can serve the
//! others' files.
//!
//! Assets are saved before the release is reported as staged. They are shared once the assignment
//! no longer withholds them. The first wave waits for the status report that says so.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{Arc, PoisonError},
    time::{Duration, UNIX_EPOCH},
};

use model::{Release, ReleaseId, ServiceName, host::Side};
use ociimage::{Directory, Files as _};
use ports::{Fault, FaultKind, fault::Chain, store::Progress, supervisor::Process};
use tokio::{task::spawn_blocking, time::timeout};
use tracing::warn;

use super::{prestart_checks::CHECK_TIMEOUT, world::World};
use crate::{
    clock,
    resolved::Runtime,
    writable::assets::{self, Assets, Source, Start, Usage},
};

const ATTEMPTED: &str = "share the assets";

impl World {
    /// Shares the assets whenever the fleet changes which ones are public.
    pub(super) async fn follow_assets(self: Arc<Self>, service: ServiceName) {
        let mut assignments = self.context.assignments.clone();
        let mut last = None;
        loop {
            let assigned = assignments.borrow_and_update().clone();
            let stage = assigned.services.get(&service).map(|it| &it.stage);
            let new = assigned.withheld_assets.get(&service).map(|it| (it.clone(), stage.cloned()));
            if new != last {
                last = new;
                self.share_assets(None).await;
            }
            if assignments.changed().await.is_err() {
                return;
            }
        }
    }

    /// Names a release whose assets were withdrawn while the service runs. It advises no restart,
    /// because one that keeps the service up also keeps the files.
    pub fn assets_notice(&self) -> Option<String> {
        let service = self.definitions.service.as_ref()?;
        let (front, _) = self.definitions.front()?;
        let release = self.definitions.shared_assets.borrow().lingering.get(&front.id)?.clone();
        Some(format!(
            "still offers assets of {release} in {service}. To withdraw them, push a new release without them. Changing any file makes a release new"
        ))
    }

    /// Whether it is certain that no process of the service runs the release.
    async fn is_idle(&self, id: &ReleaseId) -> bool {
        let observed = self.call_keeper(Duration::ZERO, self.supervisor.observe()).await;
        let Ok(observed) = observed else { return false };
        let mut processes =
            [Side::A, Side::B].into_iter().flat_map(|side| observed.side(side).processes());
        !processes.any(|it| matches!(it, Process::Running { release, .. } if release == id))
    }

    /// Shares the assets, and returns the releases that a failure blocks. Only new releases are
    /// blocked, because a rollback must proceed even if assets are missing.
    pub(super) async fn assets_obstacles(
        &self,
        releases: &[Release],
    ) -> BTreeMap<ReleaseId, String> {
        let Err(fault) = self.try_share_assets(None).await else { return BTreeMap::new() };
        warn!(error = %Chain(&fault), "some assets may be missing");
        let assigned = self.context.assignments.borrow().clone();
        let current = self.definitions.front().map(|(release, _)| release.id);
        releases
            .iter()
            .filter(|release| {
                !assigned.completed.contains(&release.id) && current.as_ref() != Some(&release.id)
            })
            .filter(|release| self.assets_folder(release).is_some())
            .map(|release| (release.id.clone(), Chain(&fault).to_string()))
            .collect()
    }

    /// Shares the assets, and only logs a failure. The next prestart check tries again.
    pub(super) async fn share_assets(&self, starting: Option<&ReleaseId>) {
        let start = match starting {
            Some(id) => Some(Start { release: id.clone(), is_idle: self.is_idle(id).await }),
            None => None,
        };
        if let Err(fault) = self.try_share_assets(start).await {
            warn!(error = %Chain(&fault), "some assets may be missing");
        }
    }

    async fn try_share_assets(&self, start: Option<Start>) -> Result<(), Fault> {
        let Some(service) = &self.definitions.service else { return Ok(()) };
        let assets = Assets::of(&self.context.directories.state, service);
        let assigned = self.context.assignments.borrow().clone();
        let earlier = self.rollback_targets(service);
        let mut releases = self.definitions.releases();
        releases.extend(assigned.services.get(service).into_iter().flat_map(|it| it.stage.clone()));
        releases.extend_from_slice(&earlier);
        if releases.iter().all(|release| self.assets_folder(release).is_none()) {
            if !assets.exist() {
                return Ok(());
            }
            releases.clear();
        }
        let in_use = releases.iter().map(|release| release.id.clone()).collect();
        let share = async {
            let guard = self.context.sharing_assets.clone().lock_owned().await;
            // `staged` omits releases that lack signatures, or are from a source that the service
            // may not use.
            let staged = self.store.staged().await?;
            releases.retain(|release| staged.contains(&release.id));
            for release in earlier.into_iter().filter(|release| !staged.contains(&release.id)) {
                self.stage_for_assets(release);
            }

            // Another pass may have run meanwhile, and an older assignment would undo it.
            let assigned = self.context.assignments.borrow().clone();
            let withheld = assigned.withheld_assets.get(service).cloned().unwrap_or_default();
            let now = UNIX_EPOCH + Duration::from_millis(clock::wall().0);
            let usage = Usage { in_use, withheld, now };
            let usage = assigned.services.contains_key(service).then_some(usage);
            if usage.is_none() {
                // Only the fleet knows whether unsaved assets are public.
                releases.clear();
            }
            let world = self.clone();
            let shared = spawn_blocking(move || {
                let _guard = guard;
                let shared = assets.share(&world.sources(releases), usage.as_ref(), start.as_ref());
                shared.map(|shared| drop(world.definitions.shared_assets.send_replace(shared)))
            });
            let shared = shared.await.unwrap_or_else(|error| Err(error.into()));
            shared.map_err(|error| Fault::new(FaultKind::Transient, ATTEMPTED, error))
        };
        let unfinished =
            |_| Err(Fault::new(FaultKind::Transient, ATTEMPTED, "they are still being copied"));
        timeout(CHECK_TIMEOUT, share).await.unwrap_or_else(unfinished)
    }

    fn assets_folder(&self, release: &Release) -> Option<PathBuf> {
        release.service(self.definitions.service.as_ref()?)?.keys.get("assets")?;
        self.resolver().definition(release).ok()?.assets
    }

    fn rollback_targets(&self, service: &ServiceName) -> Vec<Release> {
        let assigned = self.context.assignments.borrow();
        let spares =
            assigned.spares.iter().filter(|(name, _)| name == service).map(|(_, release)| release);
        spares.filter(|release| assigned.completed.contains(&release.id)).cloned().collect()
    }

    /// Stages an earlier release in the background, so that its assets can be shared. Tries once
    /// per release. A new host has a copy of the previous release, but has neither unpacked it
    /// nor checked its source.
    fn stage_for_assets(&self, release: Release) {
        if self.assets_folder(&release).is_none() || !self.resolver().staged(&release).exists() {
            return;
        }
        let mut tasks = self.context.asset_stagings.lock().unwrap_or_else(PoisonError::into_inner);
        if tasks.tried.insert(release.id.clone()) {
            let store = self.store.clone();
            tasks.running.spawn(async move {
                if let Err(fault) = store.stage(&release, &Progress::ignored()).await {
                    warn!(release = %release.id, error = %Chain(&fault), "cannot offer an earlier release's assets");
                }
            });
        }
    }

    /// Finds the assets folder of each release. A release that does not set `assets` is assumed to
    /// have them in the folder that another release of the same application names. Does
    /// blocking I/O.
    fn sources(&self, mut releases: Vec<Release>) -> Vec<Source> {
        let resolver = self.resolver();
        // Skip releases whose definition in the fleet's record differs from their
        // `deployinator.toml`. Signatures cover only that file, so a forged record could
        // name a folder of secrets as `assets`.
        releases.retain(|release| {
            resolver.release_variables.check_definition(release, &resolver.staged(release)).is_ok()
        });
        let source = |release: &Release| {
            let own_folder = self.assets_folder(release);
            let mut related =
                releases.iter().filter(|other| other.application() == release.application());
            let folder = own_folder
                .clone()
                .or_else(|| related.find_map(|other| self.assets_folder(other)))?;
            let staged = resolver.staged(release);
            let (root, path, folder, target) = match resolver.runtime(release, &staged).ok()? {
                Runtime::Host { .. } => (staged, folder.clone(), folder, own_folder),
                Runtime::Container(image) => {
                    let base = &image.config.working_directory;
                    let resolved = Directory(&image.root).resolve(&base.join(&folder))?;
                    let path = folder.strip_prefix(base).unwrap_or(&folder).to_owned();
                    (image.root, path, resolved, own_folder.map(|_| assets::FOLDER.into()))
                }
            };
            let application = release.application().cloned();
            Some(Source { release: release.id.clone(), application, root, path, folder, target })
        };
        releases.iter().filter_map(source).collect()
    }
}

/// The background tasks that stage earlier releases for their assets. Dropping this cancels them.
#[derive(Debug, Default)]
pub(super) struct AssetStagings {
    tried: BTreeSet<ReleaseId>,
    running: tokio::task::JoinSet<()>,
}
