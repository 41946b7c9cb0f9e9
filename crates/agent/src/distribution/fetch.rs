//! Fetches a release from other hosts: in pieces along the distribution trees if it has a seed, or
//! else as an export from one host.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use api::v1::{ExportRequest, HostCopy};
use model::{Release, ReleaseId, ServiceName, StageProgress};
use ports::{
    Fault, FaultKind, ReleaseStore as _,
    fault::Chain,
    parcels::PeerSource,
    store::{Progress, ResolveSourceError, Target},
};
use tokio::time::sleep;
use tonic::Code;

use super::{
    Distribution, LEADER_TIMEOUT,
    download::{DownloadError, download},
    lock,
    parcel::Parcel,
    spool::Spool,
    tracker::{OfferRoute, Peer, Question, Route},
};
use crate::cluster::link::with_timeout;

/// The longest wait for a seed to pack its parcel.
const PACKING_TIMEOUT: Duration = Duration::from_secs(300);
const PACKING_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The longest wait for a message from an exporting host.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a parcel stays available to slower hosts after its last use.
pub(super) const LINGER: Duration = Duration::from_secs(30);
/// After this many failed imports the cause is probably on this host, so another download would be
/// wasted.
const MAX_IMPORTS: usize = 2;
const MAX_REMEMBERED: usize = 64;

/// For each store and release, the error of the last fetch, or an empty string if it succeeded. The
/// inner lock is held during a fetch.
pub(super) type Fetches = Mutex<HashMap<(Target, ReleaseId), Arc<tokio::sync::Mutex<String>>>>;

pub(super) type AnyError = Box<dyn std::error::Error + Send + Sync>;

#[ports::async_trait]
impl PeerSource for Distribution {
    async fn fetch(
        &self,
        service: &ServiceName,
        release: &Release,
        progress: &Progress,
    ) -> Result<(), Fault> {
        let slot = {
            let mut fetches = lock(&self.fetches);
            if fetches.len() >= MAX_REMEMBERED {
                fetches.retain(|_, slot| Arc::strong_count(slot) > 1);
            }
            fetches.entry((Target::of(service), release.id.clone())).or_default().clone()
        };
        let was_running = slot.try_lock().is_err();
        let mut last_error = slot.lock().await;
        if was_running && last_error.is_empty() {
            return Ok(());
        }
        // This error remains if the caller cancels the fetch.
        "the transfer was interrupted".clone_into(&mut last_error);
        let fetched = self.fetch_and_import(service, release, progress).await;
        *last_error =
            fetched.as_ref().err().map(|error| Chain(&**error).to_string()).unwrap_or_default();
        fetched.map_err(|error| {
            Fault::new(
                FaultKind::Transient,
                format!("fetch {} from other hosts", release.id),
                error,
            )
        })
    }
}

impl Distribution {
    /// The state of this host's copy of a release. An index of NixOS systems counts as present only
    /// if this host's own system in it (its member) is staged too.
    pub(super) async fn copy_status(&self, service: &ServiceName, release: &ReleaseId) -> HostCopy {
        let staged =
            async { self.context.store.of(service)?.staged().await }.await.unwrap_or_default();
        let member = self.own_member(service, release).filter(|_| staged.contains(release));
        let key =
            (Target::of(service), member.as_ref().map_or(release, |member| &member.id).clone());
        let present = staged.contains(&key.1);
        let slot = lock(&self.fetches).get(&key).cloned().unwrap_or_default();
        let error = slot.try_lock().ok().map(|error| error.clone());
        // The member may still be downloading from a Nix cache. An error is recorded only if the
        // fallback to other hosts fails too.
        let awaits_member = member.is_some() && !present && error.as_deref() == Some("");
        HostCopy {
            host: self.link.host().to_string(),
            present,
            receiving: error.is_none() || awaits_member,
            error: error.unwrap_or_default(),
        }
    }

    async fn fetch_and_import(
        &self,
        service: &ServiceName,
        release: &Release,
        progress: &Progress,
    ) -> Result<(), AnyError> {
        let store = self.context.store.of(service)?.parcels();
        let id = &release.id;
        // If this host is the seed, wait until it has packed the parcel, because staging moves the
        // files being packed.
        let own_parcel = self.own_parcel(service, id).await;
        if own_parcel.is_some() && store.is_available(id, &release.source).await {
            return Ok(());
        }
        let route = self.locate(service, id).await?;
        if !service.is_system() && self.join_prefetch(id, route.offer.as_ref(), progress).await {
            return Ok(());
        }
        let mut holders = route.holders.iter();
        let has_own_parcel = own_parcel.is_some();
        let mut downloaded = match own_parcel {
            Some(parcel) => Ok(parcel.spool.clone()),
            None => self.download_offer(route.offer, progress).await,
        };
        let mut download_error = DownloadError::NoSource;
        let mut import_errors = Vec::<ResolveSourceError>::new();
        loop {
            match downloaded {
                Ok(spool) => {
                    log_received(id, &spool)?;
                    let Err(error) = store.import(id, &route.bases, Box::new(spool.at(0))).await
                    else {
                        return Ok(());
                    };
                    import_errors.push(error);
                }
                Err(DownloadError::Disk(error)) => return Err(error.into()),
                Err(DownloadError::Peer { status, .. }) if status.code() == Code::NotFound => (),
                Err(error) => download_error = error,
            }
            let Some(holder) = holders.next().filter(|_| import_errors.len() < MAX_IMPORTS) else {
                return Err(match import_errors.pop() {
                    Some(error) if has_own_parcel && import_errors.is_empty() => format!(
                        "its earlier upload cannot be used ({}): push it again",
                        Chain(&error)
                    )
                    .into(),
                    Some(error) => error.into(),
                    None => download_error.into(),
                });
            };
            downloaded = self.download_export(holder, service, id, progress).await;
        }
    }

    /// Asks the leader for a route, and waits while the seed packs.
    async fn locate(&self, service: &ServiceName, release: &ReleaseId) -> Result<Route, String> {
        let began = Instant::now();
        loop {
            let route = self
                .query_leader::<Route>(
                    service,
                    Question::Locate { release: release.clone() },
                    LEADER_TIMEOUT,
                )
                .await;
            let route = route.map_err(|status| status.message().to_owned())?;
            if route.offer.as_ref().is_none_or(|offer| offer.parcel.is_some())
                || began.elapsed() > PACKING_TIMEOUT
            {
                return Ok(route);
            }
            sleep(PACKING_POLL_INTERVAL).await;
        }
    }

    pub(super) async fn download_offer(
        &self,
        offer: Option<OfferRoute>,
        progress: &Progress,
    ) -> Result<Spool, DownloadError> {
        let Some(OfferRoute { parcel: Some(digest), sources, .. }) = offer else {
            return Err(DownloadError::NoSource);
        };
        let sources = sources.map(|peers| {
            peers.iter().map(|peer| (peer.host.clone(), self.connect(peer))).collect()
        });
        let parcel =
            download(digest, &sources, self.context.state.path(), &self.parcels, progress).await?;
        let spool = parcel.spool.clone();
        self.linger(parcel);
        Ok(spool)
    }

    /// Keeps a parcel available until no host has used it for a while.
    pub(super) fn linger(&self, parcel: Arc<Parcel>) {
        self.context.tasks.spawn("release relay", async move {
            while let Some(left) = LINGER.checked_sub(parcel.idle_for()) {
                sleep(left).await;
            }
        });
    }

    async fn download_export(
        &self,
        holder: &Peer,
        service: &ServiceName,
        release: &ReleaseId,
        progress: &Progress,
    ) -> Result<Spool, DownloadError> {
        let peer_error = DownloadError::peer(&holder.host);
        let host = self.link.host().to_string();
        let request =
            ExportRequest { service: service.to_string(), release: release.to_string(), host };
        let mut chunks = with_timeout(EXPORT_TIMEOUT, self.connect(holder).export(request))
            .await
            .map_err(&peer_error)?
            .into_inner();
        let spool = Spool::create(self.context.state.path(), 0)?;
        let mut received = StageProgress::default();
        while let Some(chunk) =
            with_timeout(EXPORT_TIMEOUT, chunks.message()).await.map_err(&peer_error)?
        {
            let offset = received.bytes_done;
            received.bytes_done += chunk.data.len() as u64;
            spool.write(offset, chunk.data).await?;
            progress.report(received);
        }
        Ok(spool)
    }
}

pub(super) fn log_received(release: &ReleaseId, spool: &Spool) -> std::io::Result<()> {
    spool.len().map(|bytes| tracing::info!(%release, bytes, "received a release from other hosts"))
}
