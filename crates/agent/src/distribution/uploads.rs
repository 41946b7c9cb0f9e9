//! Receives an upload on a host of its service, imports it, and seeds it.

use std::{
    collections::HashMap,
    io,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use api::{
    Exit, refusal,
    v1::{PlanUploadRequest, PlanUploadResponse, UploadRequest, UploadResponse},
};
use host::store::sources;
use model::{ReleaseId, ServiceName};
use ports::{
    ReleaseStore as _,
    fault::Chain,
    parcels::{ClosurePath, Missing},
    store::{Progress, ResolveSourceError},
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tonic::{Code, Status};

use super::{
    Distribution, Key, LEADER_TIMEOUT, lock,
    parcel::{Digest, Manifest, Parcel},
    refusal::not_a_release,
    seed::Content,
    spool::Spool,
};

/// How long an interrupted upload can be resumed.
const RESUME_TIMEOUT: Duration = Duration::from_secs(3600);
pub(super) const MAX_UPLOADS_PER_SERVICE: usize = 4;
/// At the limit, a new upload replaces one that has been idle for this long.
const EVICTION_AGE: Duration = Duration::from_secs(30);
/// How long one call waits for the import.
const IMPORT_WAIT: Duration = Duration::from_secs(1);
/// How long an upload's final call waits for the release to be offered to the push's other
/// services. Shorter than that call's timeout.
const SHARE_WAIT: Duration = Duration::from_secs(20);

pub(super) type Uploads = Mutex<HashMap<(Key, Digest), Arc<Upload>>>;

pub(super) struct Upload {
    spool: Spool,
    bytes: u64,
    received: tokio::sync::Mutex<u64>,
    last_used: Mutex<Instant>,
    /// The parcel through which other hosts prefetch the upload. Set only if the client has sent
    /// the pieces' hashes.
    announced: Mutex<Option<Arc<Parcel>>>,
    /// The result of the import.
    result: watch::Sender<Option<Result<(), Status>>>,
}

impl Upload {
    fn idle_for(&self) -> Duration {
        lock(&self.last_used).elapsed()
    }
}

/// The response when the hosts cannot accept an upload, and must read the release from its source
/// instead.
pub(crate) fn unsupported(why: impl Into<String>) -> PlanUploadResponse {
    PlanUploadResponse { in_place: true, unsupported: why.into(), ..Default::default() }
}

/// Parses the service and release of a request.
pub(crate) fn parse_key(service: &str, release: &str) -> Result<(ServiceName, ReleaseId), Status> {
    let invalid = |error: model::ids::InvalidId| refusal::rejected(error.to_string(), None);
    Ok((service.parse().map_err(invalid)?, release.parse().map_err(invalid)?))
}

impl Distribution {
    /// The reason that this host refuses uploads for a service, if any.
    pub(super) fn upload_obstacle(&self, (service, release): &Key) -> Option<String> {
        let settings = self.context.configuration.settings();
        if settings.release_rules(service).is_none() {
            return Some(format!("{} does not run {service}", self.link.host()));
        }
        let allowed = sources::check(&settings, service, &release.upload_source(), true);
        if allowed.is_ok() {
            return None;
        }
        Some(format!("{} does not list \"{}\"", sources::key(service), config::UPLOAD_SOURCE))
    }

    /// Determines the parts of a release that this host lacks.
    pub(crate) async fn plan_upload(
        &self,
        request: PlanUploadRequest,
    ) -> Result<PlanUploadResponse, Status> {
        let key = parse_key(&request.service, &request.release)?;
        if let Some(why) = self.upload_obstacle(&key) {
            return Ok(unsupported(why));
        }
        if request.whole {
            self.outdate_seed(&key);
            return Ok(PlanUploadResponse {
                host: self.link.host().to_string(),
                ..Default::default()
            });
        }

        let (service, release) = key;
        let info = self.describe(&service, LEADER_TIMEOUT).await?;
        let pushed_before = info.pushed.contains_key(&release).then(|| release.clone());
        let bases: Vec<_> = pushed_before.into_iter().chain(info.last_completed).collect();
        let closure = request.closure.into_iter().map(|entry| ClosurePath {
            path: entry.path,
            signed_by: entry.signed_by,
            is_content_addressed: entry.content_addressed,
        });
        let store = self.store(&service)?.parcels();
        let missing = store.missing(&release, &bases, &closure.collect::<Vec<_>>()).await;
        let missing = missing.map_err(|error| not_a_release(&error))?;
        let modes = store.modes(&release).await;

        let has_copy = match &missing {
            Some(Missing::StorePaths(paths)) => paths.is_empty(),
            Some(Missing::Files(base)) if bases.contains(&release) => {
                base.as_ref().is_some_and(|base| base.release == release)
            }
            _ => store.is_available(&release, &release.upload_source()).await,
        };
        if !has_copy {
            // Let this upload replace any earlier upload's parcel, which may refer to files that
            // are damaged or gone.
            self.outdate_seed(&(service.clone(), release));
        }

        let plan =
            PlanUploadResponse { host: self.link.host().to_string(), modes, ..Default::default() };
        Ok(match missing {
            None if service.is_system() => {
                unsupported("the hosts' system.kind is for another kind of release")
            }
            None if matches!(self.context.settings.store, config::Store::Nix(_)) => {
                unsupported("the hosts have store.kind = \"nix\", and run only Nix store paths")
            }
            None => unsupported("the hosts' store.kind is for another kind of release"),
            Some(Missing::Files(None)) => plan,
            Some(Missing::Files(Some(base))) => {
                PlanUploadResponse { base: base.release.into(), base_hashes: base.hashes, ..plan }
            }
            Some(Missing::StorePaths(store_paths)) => PlanUploadResponse { store_paths, ..plan },
        })
    }

    /// The plan for a release that the hosts read from its source.
    pub(crate) async fn plan_in_place(
        &self,
        service: &ServiceName,
        release: &str,
    ) -> PlanUploadResponse {
        let modes = match (self.store(service), release.parse()) {
            (Ok(store), Ok(release)) => store.parcels().modes(&release).await,
            _ => Vec::new(),
        };
        PlanUploadResponse { in_place: true, modes, ..Default::default() }
    }

    /// Stores one chunk. The last one starts the import.
    pub(crate) async fn upload(
        self: &Arc<Self>,
        request: UploadRequest,
    ) -> Result<UploadResponse, Status> {
        let key = parse_key(&request.service, &request.release)?;
        if let Some(why) = self.upload_obstacle(&key) {
            return Err(refusal::rejected(why, None));
        }
        if self.keep_seeding(&key) {
            return Ok(self.complete(key, &request.also, request.bytes).await);
        }

        let digest = request
            .sha256
            .try_into()
            .map_err(|_| refusal::rejected("sha256 must have 32 bytes", None))?;
        let id = (key, digest);
        let upload = self.open_upload(&id, request.bytes)?;
        let is_query = request.data.is_empty();
        let offset = self.append(&id, &upload, request.offset, request.data).await?;
        if is_query && offset < upload.bytes {
            let mut announced = lock(&upload.announced);
            let manifest = Manifest::new(upload.bytes, &request.piece_hashes);
            *announced =
                manifest.and_then(|it| self.announce(&id.0, it, &upload.spool, announced.take()));
            announced.iter().for_each(|parcel| parcel.extend_to(offset));
        }

        if offset == upload.bytes {
            drop(timeout(IMPORT_WAIT, upload.result.subscribe().wait_for(Option::is_some)).await);
        }
        let result = upload.result.borrow().clone();
        let Some(result) = result else {
            return Ok(UploadResponse { offset, ..Default::default() });
        };
        lock(&self.uploads).remove(&id);
        result?;
        Ok(self.complete(id.0, &request.also, offset).await)
    }

    async fn complete(
        self: &Arc<Self>,
        key: Key,
        other_services: &[String],
        offset: u64,
    ) -> UploadResponse {
        let shared = !other_services.is_empty()
            && timeout(SHARE_WAIT, self.share(&key, other_services)).await == Ok(Some(()));
        self.request_repairs(key);
        UploadResponse { offset, complete: true, shared }
    }

    /// Offers an uploaded release to `other_services` too. Waits until their parcels are packed,
    /// because the push that follows stages the release, which moves its files.
    async fn share(self: &Arc<Self>, (service, id): &Key, other_services: &[String]) -> Option<()> {
        let info = self.describe(service, LEADER_TIMEOUT).await.ok()?;
        let release = info.offered.get(id)?;
        let parcel = self.own_parcel(service, id).await?;
        for other in other_services {
            let key: Key = (other.parse().ok()?, id.clone());
            let base = self.describe(&key.0, LEADER_TIMEOUT).await.ok()?.last_completed;
            let content = match base == info.last_completed {
                true => Content::Uploaded(parcel.spool.clone()),
                false => Content::Export(base.filter(|base| base != id)),
            };
            self.outdate_seed(&key);
            self.seed(key.0.clone(), release.clone(), content).await;
            self.own_parcel(&key.0, id).await?;
            self.request_repairs(key);
        }
        Some(())
    }

    fn open_upload(
        self: &Arc<Self>,
        id: &(Key, Digest),
        bytes: u64,
    ) -> Result<Arc<Upload>, Status> {
        let mut uploads = lock(&self.uploads);
        if let Some(upload) = uploads.get(id) {
            *lock(&upload.last_used) = Instant::now();
            return Ok(upload.clone());
        }

        let ((service, _), _) = id;
        let others = uploads.iter().filter(|(((other, _), _), _)| other == service);
        if others.clone().count() >= MAX_UPLOADS_PER_SERVICE {
            let oldest = others.map(|(id, upload)| (upload.idle_for(), id.clone())).max();
            let busy = || {
                self.host_failure(&format!(
                    "{MAX_UPLOADS_PER_SERVICE} uploads for {service} are running"
                ))
            };
            uploads.remove(&oldest.filter(|(idle, _)| *idle > EVICTION_AGE).ok_or_else(busy)?.1);
        }

        let upload = Arc::new(Upload {
            spool: Spool::create(self.context.state.path(), bytes)
                .map_err(|error| self.disk_failure(&error))?,
            bytes,
            received: tokio::sync::Mutex::new(0),
            last_used: Mutex::new(Instant::now()),
            announced: Mutex::default(),
            result: watch::Sender::new(None),
        });
        uploads.insert(id.clone(), upload.clone());

        let this = self.clone();
        let watched = Arc::downgrade(&upload);
        self.context.tasks.spawn("upload expiry", async move {
            while watched.strong_count() > 0 {
                sleep(EVICTION_AGE).await;
                lock(&this.uploads).retain(|_, upload| upload.idle_for() < RESUME_TIMEOUT);
            }
        });
        Ok(upload)
    }

    /// Returns the number of bytes received.
    async fn append(
        self: &Arc<Self>,
        id: &(Key, Digest),
        upload: &Arc<Upload>,
        offset: u64,
        data: Vec<u8>,
    ) -> Result<u64, Status> {
        let mut received = upload.received.lock().await;
        if offset != *received || data.is_empty() {
            return Ok(*received);
        }
        let end = offset + data.len() as u64;
        if upload.bytes < end {
            return Err(refusal::rejected("the upload is larger than announced", None));
        }

        if let Err(error) = upload.spool.write(offset, data).await {
            lock(&self.uploads).remove(id);
            return Err(self.disk_failure(&error));
        }
        *received = end;
        lock(&upload.announced).iter().for_each(|parcel| parcel.extend_to(end));

        if end == upload.bytes {
            let this = self.clone();
            let id = id.clone();
            let upload = upload.clone();
            self.context.tasks.spawn("upload import", async move {
                let result = this.import_upload(id.0.clone(), upload.spool.clone()).await;
                // The seed serves the release from now on. An error is kept until the client has
                // seen it.
                if result.is_ok() {
                    lock(&this.uploads).remove(&id);
                }
                upload.result.send_replace(Some(result));
            });
        }
        Ok(end)
    }

    async fn import_upload(self: &Arc<Self>, key: Key, spool: Spool) -> Result<(), Status> {
        let (service, release) = &key;
        let info = self
            .describe(service, 4 * LEADER_TIMEOUT)
            .await
            .map_err(|status| self.host_failure(status.message()))?;
        let bases: Vec<ReleaseId> = info.pushed.into_keys().collect();
        let store = self.store(service)?;
        let imported = store.parcels().import(release, &bases, Box::new(spool.at(0))).await;
        let imported = imported.map_err(|error| match error {
            ResolveSourceError::Invalid { .. } => not_a_release(&error),
            ResolveSourceError::Fault(fault) => self.host_failure(&Chain(&fault).to_string()),
        })?;
        let uploaded = imported.release.map_err(|error| not_a_release(&error))?;

        // If the release was pushed before, the fleet assumes that this host has it, so no rollout
        // would stage it again. Restore a damaged or missing copy now.
        if bases.contains(release)
            && !store.staged().await.is_ok_and(|staged| staged.contains(release))
        {
            let staged = store.stage(&uploaded, &Progress::ignored()).await;
            staged.map_err(|fault| self.host_failure(&Chain(&fault).to_string()))?;
        }

        // If the release was pushed before, the upload may omit files that this host already had.
        // Other hosts then need a fresh export.
        let content = if imported.suits_other_hosts && !bases.contains(release) {
            Content::Uploaded(spool)
        } else {
            Content::Export(info.last_completed.filter(|base| base != release))
        };
        self.seed(key.0, uploaded, content).await;
        Ok(())
    }

    fn disk_failure(&self, error: &io::Error) -> Status {
        match error.kind() {
            io::ErrorKind::FileTooLarge => {
                refusal::rejected(error.to_string(), Some("make the release smaller"))
            }
            _ => self.host_failure(&error.to_string()),
        }
    }

    fn host_failure(&self, why: &str) -> Status {
        let hint =
            format!("nothing was pushed: fix the cause on {}, and push again", self.link.host());
        refusal::status(Code::FailedPrecondition, Exit::Unavailable, why, Some(&hint))
    }
}
