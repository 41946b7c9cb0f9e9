//! Relaying in large fleets: a member forwards its followers' calls to the leader.
//!
//! A connection costs the leader more memory than all its other state for a host, and each call
//! costs a wake-up. So a host stays connected only to the member that it follows, and status
//! reports are forwarded in batches. This puts no extra trust in members: any of them could become
//! leader and write any entry.
//!
//! A member that hears from the leader but cannot call it stops relaying, and its hosts call the
//! leader directly. That also covers a leader of an older release. Relaying continues during an
//! election; otherwise every host would connect to every member.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use api::v1::{
    ProposeRequest, ProposeResponse, RelaySightingsRequest, SightRequest, agent_client::AgentClient,
};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep},
};
use tonic::{Code, Response, Status, transport::Channel};
use tracing::{info, warn};

use crate::cluster::link::{Link, Redirect, VERSION, with_timeout};
use crate::grpc::auth::principal::Principal;
use crate::tasks::Tasks;

/// How long status reports are collected for one batch.
const BATCH_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout for delivering a batch. It is long, because after a failure hosts connect to the
/// leader directly, which would add load to a leader that is merely busy.
const BATCH_TIMEOUT: Duration = Duration::from_secs(3);
/// How long batches may fail before relaying stops. If the leader refuses the batches, hosts switch
/// to calling it directly before they count as silent. If the calls hang instead, hosts may briefly
/// count as silent first.
const FAILURE_GRACE: Duration = Duration::from_secs(1);
/// The timeout for a host's forwarded call. The host retries.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(2);
/// The limit of reports in flight to the leader. All hosts report at once that they have staged,
/// and each call takes memory on the leader. Also, h2 closes a connection on which more than 20
/// calls are cancelled before they are read.
const MAX_REPORTS_IN_FLIGHT: usize = 16;
/// The largest status report in a batch. Without a limit, one host could make the batch too large
/// for the leader, and all other hosts would count as silent.
pub(crate) const MAX_STATUS_BYTES: usize = 32 << 10;

/// Forwards other hosts' calls to the leader. Clones share it.
#[derive(Clone)]
pub(crate) struct Relay(Arc<Inner>);

struct Inner {
    link: Link,
    /// `cluster.relay_above`.
    relay_above: usize,
    tasks: Tasks,
    reports: Semaphore,
    batch: Mutex<Batch>,
}

#[derive(Default)]
struct Batch {
    /// The newest status report of each host.
    waiting: BTreeMap<String, SightRequest>,
    /// Whether the sending task is running.
    is_sending: bool,
    streak: Option<FailureStreak>,
}

/// Consecutive failed deliveries to one leader.
#[derive(Clone, Copy)]
struct FailureStreak {
    leader: SocketAddr,
    since: Instant,
    is_logged: bool,
}

impl Relay {
    pub(crate) fn new(link: Link, relay_above: usize, tasks: Tasks) -> Self {
        Self(Arc::new(Inner {
            link,
            relay_above,
            tasks,
            reports: Semaphore::new(MAX_REPORTS_IN_FLIGHT),
            batch: Mutex::default(),
        }))
    }

    /// Whether this agent relays now.
    pub(crate) fn is_active(&self) -> bool {
        let streak = self.lock().streak;
        // An agent that has just started may be partitioned without knowing it yet.
        let has_seen_leader =
            self.0.link.node().last_leader_contact().is_some() || self.0.link.is_leader();
        self.is_wanted() && has_seen_leader && !streak.is_some_and(|streak| self.is_cut_off(streak))
    }

    /// Whether the caller may act on behalf of other hosts.
    pub(crate) fn may_relay(&self, principal: &Principal) -> bool {
        let is_member = || match principal {
            Principal::Host(host) => self.0.link.member_hosts().contains(host),
            // These callers may already act for any host.
            principal => matches!(principal, Principal::Anyone | Principal::Plaintext),
        };
        self.is_large() && is_member()
    }

    /// Queues a status report for the next batch.
    pub(crate) fn enqueue(&self, sighting: SightRequest) {
        let mut batch = self.lock();
        batch.waiting.insert(sighting.host.clone(), sighting);
        if !std::mem::replace(&mut batch.is_sending, true) {
            self.0.tasks.spawn("relay", self.clone().send_batches());
        }
    }

    /// Forwards a report. If the leader refuses it or is unreachable, the host is redirected to the
    /// leader.
    pub(crate) async fn report(
        &self,
        request: ProposeRequest,
    ) -> Result<Response<ProposeResponse>, Redirect> {
        let link = &self.0.link;
        let leader = link.leader().ok_or_else(|| Redirect::new(None, "no leader is known"))?;
        let answer = with_timeout(FORWARD_TIMEOUT, async {
            let _permit = self.0.reports.acquire().await;
            self.client(leader).propose(request).await
        });
        answer.await.map_err(|status| {
            let redirect = link.redirect(leader, &status);
            let is_busy = status.code() == Code::DeadlineExceeded;
            Redirect { leader: redirect.leader.or((!is_busy).then_some(leader)), ..redirect }
        })
    }

    /// Forwards a query, and returns the leader's response or error.
    pub(crate) async fn forward<T, F>(
        &self,
        forward: impl FnOnce(AgentClient<Channel>) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let leader = self
            .0
            .link
            .leader()
            .ok_or_else(|| Status::failed_precondition("no leader is known"))?;
        with_timeout(FORWARD_TIMEOUT, forward(self.client(leader))).await
    }

    /// Sends batches until the queue is empty. After a failure it keeps sending empty batches, to
    /// detect when delivery works again.
    async fn send_batches(self) {
        loop {
            sleep(BATCH_INTERVAL).await;
            let is_wanted = self.is_wanted();
            let sightings = {
                let mut batch = self.lock();
                if !is_wanted || (batch.waiting.is_empty() && batch.streak.is_none()) {
                    *batch = Batch::default();
                    return;
                }
                std::mem::take(&mut batch.waiting).into_values().collect()
            };
            // Losing a status report is harmless: the next one follows soon.
            let Some(leader) = self.0.link.leader() else { continue };
            let cluster = self.0.link.cluster().to_string();
            let request = RelaySightingsRequest { version: VERSION, cluster, sightings };
            let started = Instant::now();
            let answer =
                with_timeout(BATCH_TIMEOUT, self.client(leader).relay_sightings(request)).await;
            self.record_delivery(leader, started, answer.err());
        }
    }

    /// Records the result of a delivery.
    fn record_delivery(&self, leader: SocketAddr, started: Instant, failure: Option<Status>) {
        let before = self.lock().streak;
        let Some(failure) = failure else {
            if before.is_some_and(|before| before.is_logged) {
                info!(%leader, "this member is relaying again");
            }
            self.lock().streak = None;
            return;
        };
        let first = FailureStreak { leader, since: started, is_logged: false };
        let mut streak = before.filter(|before| before.leader == leader).unwrap_or(first);
        if self.is_cut_off(streak) && !std::mem::replace(&mut streak.is_logged, true) {
            warn!(%leader, why = failure.message(), "this member cannot relay; its hosts call the leader directly");
        }
        self.lock().streak = Some(streak);
    }

    /// Whether this member hears from the leader but cannot call it: the leader's Raft messages
    /// were still arriving `FAILURE_GRACE` after batches began to fail.
    fn is_cut_off(&self, streak: FailureStreak) -> bool {
        let link = &self.0.link;
        link.leader() == Some(streak.leader)
            && Some(streak.since + FAILURE_GRACE) < link.node().last_leader_contact()
    }

    fn is_wanted(&self) -> bool {
        self.is_large() && self.0.link.is_member()
    }

    pub(crate) fn is_large(&self) -> bool {
        self.0.link.node().state().borrow().present().nth(self.0.relay_above).is_some()
    }

    fn client(&self, leader: SocketAddr) -> AgentClient<Channel> {
        AgentClient::new(self.0.link.connections().get(leader))
    }

    fn lock(&self) -> MutexGuard<'_, Batch> {
        self.0.batch.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
