//! Receives uploads, and passes releases from host to host.
//!
//! The agent that receives an upload or fetches an archive is the release's *seed*. It packs a
//! parcel, and offers it at the leader's [`tracker`]. The service's hosts [`download`] its pieces
//! along two trees, and pass each piece on as it arrives. A host that comes later asks any host
//! that has the release to export it. Hosts [`prefetch`] an upload while it is still running.
//!
//! The members of a system index are distributed as separate releases.
//!
//! Nothing here is replicated, or survives the agent. The stores verify every release, so a faulty
//! peer can only delay it.

mod download;
mod fetch;
mod parcel;
mod prefetch;
pub(crate) mod refusal;
mod repair;
mod seed;
pub(crate) mod serve;
pub(crate) mod spares;
mod spool;
mod survey;
pub(crate) mod tracker;
pub(crate) mod uploads;

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use api::v1::transfer_client::TransferClient;
use host::store::HostStore;
use model::{Release, ReleaseId, ServiceName};
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status, transport::Channel};

use self::tracker::{Peer, Query, Question, ServiceInfo, Tracker};
use crate::{cluster::link::Link, context::Context};

/// How long to look for a leader; long enough for an election.
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_millis(3500);
const LEADER_RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Identifies a release of one service. It includes the service because access is granted for each
/// service separately.
type Key = (ServiceName, ReleaseId);

/// This agent's part in the distribution of releases.
pub(crate) struct Distribution {
    context: Arc<Context>,
    link: Link,
    tracker: Mutex<Tracker>,
    uploads: uploads::Uploads,
    seeds: seed::Seeds,
    fetches: fetch::Fetches,
    prefetches: prefetch::Prefetches,
    pub(crate) parcels: serve::Registry,
    exports: serve::ExportLimit,
}

impl Distribution {
    pub(crate) fn new(context: Arc<Context>, link: Link) -> Arc<Self> {
        let (tracker, uploads, seeds, fetches, prefetches, parcels, exports) = Default::default();
        Arc::new(Self {
            context,
            link,
            tracker,
            uploads,
            seeds,
            fetches,
            prefetches,
            parcels,
            exports,
        })
    }

    /// Answers a query as the leader.
    pub(crate) fn answer(&self, caller: &model::HostId, query: &Query) -> Result<Vec<u8>, Status> {
        let fleet = self.link.node().state().borrow().clone();
        lock(&self.tracker).answer(
            &fleet,
            &|host| self.context.leadership.is_silent(host),
            caller,
            query,
        )
    }

    /// The hosts and releases of a service. Fails with `UNIMPLEMENTED` in a fleet with older
    /// agents.
    pub(crate) async fn describe(
        &self,
        service: &ServiceName,
        limit: Duration,
    ) -> Result<ServiceInfo, Status> {
        self.query_leader(service, Question::Describe, limit).await
    }

    async fn query_leader<T: DeserializeOwned>(
        &self,
        service: &ServiceName,
        question: Question,
        limit: Duration,
    ) -> Result<T, Status> {
        let query = Query { service: service.clone(), question };
        let json =
            serde_json::to_vec(&query).map_err(|error| Status::internal(error.to_string()))?;
        let mut last_error = "no answer in time".to_owned();
        let attempts = async {
            loop {
                let answer = if self.context.leadership.is_leader() {
                    self.answer(self.link.host(), &query)
                } else {
                    self.link.track(&json).await
                };
                match answer {
                    Err(status)
                        if !matches!(status.code(), Code::Unimplemented | Code::NotFound) =>
                    {
                        status.message().clone_into(&mut last_error);
                    }
                    answer => return answer,
                }
                sleep(LEADER_RETRY_PAUSE).await;
            }
        };
        let answer = timeout(limit, attempts).await;
        let answer =
            answer.map_err(|_| Status::unavailable(format!("ask the leader: {last_error}")))??;
        serde_json::from_slice(&answer).map_err(|error| Status::internal(error.to_string()))
    }

    /// The store for releases of a service, or of the system.
    fn store(&self, service: &ServiceName) -> Result<&HostStore, Status> {
        let no_system =
            |_| Status::not_found(format!("{} was started without [system]", self.link.host()));
        self.context.store.of(service).map_err(no_system)
    }

    /// This host's system in the index `release`. `None` if the release is not an index in this
    /// host's store.
    fn own_member(&self, service: &ServiceName, release: &ReleaseId) -> Option<Release> {
        self.store(service)
            .ok()?
            .member(release, &self.context.configuration.settings().system.as_ref()?.name)
    }

    /// A client on a new connection, so that no other message queues behind a transfer.
    pub(crate) fn connect(&self, peer: &Peer) -> TransferClient<Channel> {
        TransferClient::new(self.context.connections.bulk(peer.address, peer.host.clone()))
    }
}

/// Ignores lock poisoning, because a panic cannot leave an update under these locks half-done.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
