//! Offers a release that only this host has, until the service's hosts have it too.

use std::{
    collections::HashMap,
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use dirstore::Archive;
use model::{Release, ReleaseId, ServiceName};
use ports::{fault::Chain, parcels::Extent};
use tokio::{sync::watch, time::sleep};

use super::{
    Distribution, Key,
    fetch::LINGER,
    lock,
    parcel::{Digest, Parcel},
    spool::Spool,
    tracker::{MAX_OFFERS_PER_HOST, OFFER_INTERVAL, Question},
};

/// How long to offer a parcel that no host asks for.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// Short, because a push waits for the first offer, and must report a lost quorum quickly.
const OFFER_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) type Seeds = Mutex<HashMap<Key, Seed>>;

/// A release on offer. Dropping this ends the offer.
pub(super) struct Seed {
    /// `None` while the parcel is being packed.
    parcel: watch::Receiver<Option<Arc<Parcel>>>,
    /// Whether the next upload of the release replaces this parcel.
    is_outdated: bool,
}

/// Drops the least recently used offer of the service with the most offers, so that one busy
/// service cannot displace the offers of others.
fn evict(seeds: &mut HashMap<Key, Seed>) {
    let rank = |(key, seed): (&Key, &Seed)| {
        let idle = seed.parcel.borrow().as_ref().map(|parcel| parcel.idle_for());
        (seeds.keys().filter(|other| other.0 == key.0).count(), idle, key.clone())
    };
    if let Some((.., key)) = seeds.iter().map(rank).max() {
        seeds.remove(&key);
    }
}

/// The origin of a seed's parcel.
pub(super) enum Content {
    /// The uploaded file.
    Uploaded(Spool),
    /// An export from the store, for hosts that have this base.
    Export(Option<ReleaseId>),
}

impl Distribution {
    /// Offers an archive that this agent has just resolved. Returns false if other hosts will read
    /// the source themselves.
    pub(crate) async fn share_archive(
        self: &Arc<Self>,
        service: &ServiceName,
        release: &Release,
    ) -> bool {
        if !Archive::is_url(&release.source) || self.store(service).is_err() {
            return false;
        }
        let Ok(info) = self.describe(service, OFFER_TIMEOUT).await else { return false };
        let has_receivers = info.hosts.iter().any(|peer| peer.host != *self.link.host());
        if has_receivers {
            let base = info.last_completed.filter(|base| *base != release.id);
            self.seed(service.clone(), release.clone(), Content::Export(base)).await;
        }
        has_receivers
    }

    /// Extends this host's offer of a release. Returns false if there is no such offer.
    pub(super) fn keep_seeding(&self, key: &Key) -> bool {
        lock(&self.seeds)
            .get(key)
            .filter(|seed| !seed.is_outdated)
            .inspect(|seed| seed.parcel.borrow().iter().for_each(|parcel| parcel.touch()))
            .is_some()
    }

    /// Lets the next upload replace this host's offer of a release. Transfers continue until then.
    pub(super) fn outdate_seed(&self, key: &Key) {
        if let Some(seed) = lock(&self.seeds).get_mut(key) {
            seed.is_outdated = true;
        }
    }

    /// The parcel that this host offers, once it is packed.
    pub(super) async fn own_parcel(
        &self,
        service: &ServiceName,
        release: &ReleaseId,
    ) -> Option<Arc<Parcel>> {
        let mut seed = lock(&self.seeds).get(&(service.clone(), release.clone()))?.parcel.clone();
        seed.wait_for(Option::is_some).await.ok()?.clone()
    }

    /// Starts to offer a release. Returns when the leader has recorded the offer, or the call has
    /// timed out.
    pub(super) async fn seed(
        self: &Arc<Self>,
        service: ServiceName,
        release: Release,
        content: Content,
    ) {
        let key = (service.clone(), release.id.clone());
        if self.keep_seeding(&key) {
            return;
        }
        self.offer(&service, &release, None).await;
        let (packed, parcel) = watch::channel(None);
        let mut seeds = lock(&self.seeds);
        match seeds.get(&key) {
            Some(seed) if !seed.is_outdated => return,
            None if seeds.len() >= MAX_OFFERS_PER_HOST => evict(&mut seeds),
            _ => (),
        }
        seeds.insert(key.clone(), Seed { parcel, is_outdated: false });
        drop(seeds);
        let this = self.clone();
        self.context.tasks.spawn("release seed", async move {
            let parcel = tokio::select! {
                parcel = this.pack(&key, content) => parcel,
                never = this.offer_while_packing(&service, &release) => match never {},
            };
            match parcel {
                Ok(parcel) => {
                    this.parcels.add(&parcel);
                    packed.send_replace(Some(parcel.clone()));
                    tokio::select! {
                        () = this.offer_until_idle(&service, &release, &parcel) => (),
                        () = packed.closed() => (),
                    }
                }
                Err(error) => tracing::warn!(release = %key.1, "cannot pack a release for other hosts: {}", Chain(&error)),
            }
            let own_channel = packed.subscribe();
            lock(&this.seeds).retain(|_, seed| !seed.parcel.same_channel(&own_channel));
        });
    }

    async fn pack(&self, (service, release): &Key, content: Content) -> io::Result<Arc<Parcel>> {
        let spool = match content {
            Content::Uploaded(spool) => spool,
            Content::Export(base) => {
                let spool = Spool::create(self.context.state.path(), 0)?;
                let store = self.context.store.of(service).map_err(io::Error::other)?.parcels();
                store
                    .export(release, Extent::Since(base), Box::new(spool.at(0)))
                    .await
                    .map_err(io::Error::other)?;
                spool
            }
        };
        Parcel::complete(spool).await
    }

    async fn offer_while_packing(
        &self,
        service: &ServiceName,
        release: &Release,
    ) -> std::convert::Infallible {
        loop {
            sleep(OFFER_INTERVAL).await;
            self.offer(service, release, None).await;
        }
    }

    async fn offer_until_idle(&self, service: &ServiceName, release: &Release, parcel: &Parcel) {
        let mut limit = IDLE_TIMEOUT;
        while parcel.idle_for() < limit {
            limit = if self.offer(service, release, Some(parcel.digest)).await {
                LINGER
            } else {
                IDLE_TIMEOUT
            };
            sleep(OFFER_INTERVAL).await;
        }
    }

    /// Sends the offer to the leader. Returns whether all hosts have staged the release.
    async fn offer(
        &self,
        service: &ServiceName,
        release: &Release,
        parcel: Option<Digest>,
    ) -> bool {
        let offer = Question::Offer { release: release.clone(), parcel };
        self.query_leader(service, offer, OFFER_TIMEOUT).await.unwrap_or(false)
    }
}
