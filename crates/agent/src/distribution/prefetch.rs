//! Distributes a release to other hosts while the client is still uploading it.
//!
//! The seed announces the parcel to the leader, and tells the service's hosts. Each downloads and
//! imports it as it would after a push, and leaves the unpacked copy in its store, where it expires
//! unless a push follows. Nothing is staged here. If any step fails, the host fetches the release
//! after the push.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use api::v1::CheckRequest;
use futures_util::{StreamExt as _, stream};
use model::{HostId, ReleaseId, ServiceName, StageProgress};
use ports::{ReleaseStore as _, fault::Chain, store::Progress};
use tokio::{sync::watch, time::sleep};

use super::{
    Distribution, Key, LEADER_TIMEOUT,
    fetch::{AnyError, log_received},
    lock,
    parcel::{Digest, Manifest, Parcel},
    spool::Spool,
    tracker::{OfferRoute, Peer, Question, Route},
    uploads::MAX_UPLOADS_PER_SERVICE,
};
use crate::cluster::link::with_timeout;

/// The minimum size of an upload to prefetch. A smaller one would finish before the other hosts
/// were notified.
const MIN_BYTES: u64 = 64 << 10;
const MAX_CONCURRENT_NOTICES: usize = 64;
const NOTICE_TIMEOUT: Duration = Duration::from_secs(5);
/// An interrupted upload that resumes within this time is not announced again, because the hosts
/// are still waiting for it.
const REPEAT_AFTER: Duration = Duration::from_secs(10);
/// How long a successful prefetch is remembered. Matches how long the store keeps an unpacked copy.
const RESULT_LIFETIME: Duration = Duration::from_secs(600);

/// The running and successful prefetches. A release has at most one, because a host's services
/// share their store.
pub(super) type Prefetches = Mutex<HashMap<ReleaseId, Prefetch>>;

/// Dropping this cancels the prefetch.
pub(super) struct Prefetch {
    service: ServiceName,
    origin: Option<(HostId, Digest)>,
    /// The channel closes when the prefetch ends.
    state: watch::Receiver<State>,
}

#[derive(Default)]
struct State {
    progress: StageProgress,
    is_imported: bool,
}

/// The seed of an offer, and its parcel.
fn origin(offer: &OfferRoute) -> Option<(HostId, Digest)> {
    Some((offer.sources[0].last()?.host.clone(), offer.parcel?))
}

/// Only directories and images of services are prefetched. A Nix upload contains only the paths
/// that the seed lacks, which may not be enough for other hosts, and a system release may be needed
/// by only some hosts.
fn can_prefetch(service: &ServiceName, release: &ReleaseId) -> bool {
    !service.is_system()
        && (release.is_image() || release.as_str().starts_with(ReleaseId::DIRECTORY_PREFIX))
}

impl Distribution {
    /// Lets the service's other hosts read an upload from `spool`. If the upload is being resumed,
    /// `earlier` is the parcel that this method returned before the interruption.
    pub(super) fn announce(
        self: &Arc<Self>,
        key: &Key,
        manifest: Manifest,
        spool: &Spool,
        earlier: Option<Arc<Parcel>>,
    ) -> Option<Arc<Parcel>> {
        if manifest.bytes < MIN_BYTES || !can_prefetch(&key.0, &key.1) {
            return None;
        }
        if earlier.as_ref().is_some_and(|parcel| parcel.idle_for() < REPEAT_AFTER) {
            return earlier;
        }
        lock(&self.prefetches).remove(&key.1);
        let parcel = earlier.unwrap_or_else(|| {
            let parcel = Parcel::arriving(manifest, spool.clone());
            self.parcels.add(&parcel);
            parcel
        });
        parcel.touch();
        self.linger(parcel.clone());
        self.context
            .tasks
            .spawn("upload announcement", self.clone().notify_hosts(key.clone(), parcel.digest));
        Some(parcel)
    }

    async fn notify_hosts(self: Arc<Self>, (service, release): Key, parcel: Digest) {
        let question = Question::Announce { release: release.clone(), parcel };
        let mut hosts: Vec<Peer> =
            self.query_leader(&service, question, LEADER_TIMEOUT).await.unwrap_or_default();
        hosts.retain(|peer| peer.host != *self.link.host());
        let service = service.to_string();
        let release = release.to_string();
        let request = CheckRequest { service, release, prefetch: true, ..Default::default() };
        let notify = |peer: Peer| {
            let mut client = self.connect(&peer);
            let request = request.clone();
            async move { drop(with_timeout(NOTICE_TIMEOUT, client.check(request)).await) }
        };
        stream::iter(hosts).for_each_concurrent(MAX_CONCURRENT_NOTICES, notify).await;
    }

    /// Starts to fetch an announced upload, if this host would accept that upload itself.
    pub(super) async fn prefetch(self: &Arc<Self>, key: Key) {
        let (service, release) = &key;
        if self.upload_obstacle(&key).is_some()
            || !can_prefetch(service, release)
            || self.context.store.staged().await.is_ok_and(|staged| staged.contains(release))
        {
            return;
        }
        // Any host can send this request, so the leader must confirm the upload.
        let question = Question::Locate { release: release.clone() };
        let Ok(route) = self.query_leader::<Route>(service, question, LEADER_TIMEOUT).await else {
            return;
        };
        let Some(offer) = route.offer.as_ref().filter(|offer| offer.is_arriving) else { return };
        let origin = origin(offer);
        let mut prefetches = lock(&self.prefetches);
        let running = prefetches.iter().filter(|(id, other)| {
            other.service == *service && *id != release && !other.state.borrow().is_imported
        });
        if running.count() >= MAX_UPLOADS_PER_SERVICE
            || prefetches.get(release).is_some_and(|it| it.origin == origin)
        {
            return;
        }
        let (sender, state) = watch::channel(State::default());
        prefetches.insert(release.clone(), Prefetch { service: service.clone(), origin, state });
        self.context
            .tasks
            .spawn("upload prefetch", self.clone().run_prefetch(key.1, route, sender));
    }

    async fn run_prefetch(
        self: Arc<Self>,
        release: ReleaseId,
        route: Route,
        state: watch::Sender<State>,
    ) {
        let fetched = tokio::select! {
            fetched = self.download_and_import(&release, route, state.clone()) => fetched,
            () = state.closed() => return,
        };
        state.send_modify(|state| state.is_imported = fetched.is_ok());
        let own_channel = state.subscribe();
        drop(state);
        match fetched {
            Ok(()) => sleep(RESULT_LIFETIME).await,
            Err(error) => {
                tracing::info!(%release, "cannot fetch a running upload: {}", Chain(&*error));
            }
        }
        lock(&self.prefetches).retain(|_, prefetch| !prefetch.state.same_channel(&own_channel));
    }

    async fn download_and_import(
        &self,
        release: &ReleaseId,
        route: Route,
        state: watch::Sender<State>,
    ) -> Result<(), AnyError> {
        let progress =
            Progress::new(move |update| state.send_modify(|state| state.progress = update));
        let spool = self.download_offer(route.offer, &progress).await?;
        log_received(release, &spool)?;
        self.context.store.parcels().import(release, &route.bases, Box::new(spool.at(0))).await?;
        Ok(())
    }

    /// Waits for the prefetch of a pushed release, and returns whether the store can stage it now.
    /// The prefetch is cancelled if it is reading a different upload than the one in `offer`:
    /// that upload may never finish, or its files may have different permissions.
    pub(super) async fn join_prefetch(
        &self,
        release: &ReleaseId,
        offer: Option<&OfferRoute>,
        progress: &Progress,
    ) -> bool {
        // Keep the prefetch if there is no offer at all, because a new leader has none until the
        // seeds repeat theirs.
        let is_offered =
            |prefetch: &Prefetch| offer.is_none_or(|offer| origin(offer) == prefetch.origin);
        let Some(mut prefetch) = lock(&self.prefetches).remove(release).filter(is_offered) else {
            return false;
        };
        while prefetch.state.changed().await.is_ok() {
            progress.report(prefetch.state.borrow_and_update().progress);
        }
        let is_imported = prefetch.state.borrow().is_imported;
        is_imported
            && self.context.store.parcels().is_available(release, &release.upload_source()).await
    }
}
