//! A member's part in a large fleet: it passes on to the leader what the hosts that follow it would say there.
//!
//! A connection costs the leader more memory than all else that it keeps of a host, and each call a wake-up. So a host keeps only the
//! connection to the member that it follows, and sightings go on in batches. This trusts members no further: each could lead, and write any entry.
//!
//! A member that cannot reach a leader that it hears stops relaying, and its hosts call the leader themselves. That covers a leader of an older
//! release too. Through an election it goes on: otherwise every host would connect to every member.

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

use crate::cluster::link::{Link, Redirect, VERSION, within};
use crate::grpc::auth::principal::Principal;
use crate::tasks::Tasks;

/// How long sightings are collected for one batch.
const BATCH: Duration = Duration::from_millis(250);
/// Longest wait until the leader has taken a batch. One that is only busy is not helped by more connections.
const DELIVERY: Duration = Duration::from_secs(3);
/// How long batches may fail. Hosts learn of a refusal before they count as silent; of calls that hang, perhaps a moment after.
const GRACE: Duration = Duration::from_secs(1);
/// Longest wait for the leader's answer to a host's call. The host asks again.
const ANSWER: Duration = Duration::from_secs(2);
/// Most reports on their way to the leader. All hosts report together that they have staged, and each call takes memory there.
/// Also, h2 ends a connection on which more than 20 calls are given up before they were read.
const REPORTS: usize = 16;
/// Largest sighting in a batch. Otherwise one host could make the batch too large for the leader, and all others silent.
pub(crate) const SIGHTING_BYTES: usize = 32 << 10;

/// The way to the leader for other hosts. Clones share it.
#[derive(Clone)]
pub(crate) struct Relay(Arc<Inner>);

struct Inner {
    link: Link,
    /// `cluster.relay_above`.
    above: usize,
    tasks: Tasks,
    reports: Semaphore,
    batch: Mutex<Batch>,
}

#[derive(Default)]
struct Batch {
    /// The newest sighting of each host.
    waiting: BTreeMap<String, SightRequest>,
    /// A task sends them.
    is_sent: bool,
    failing: Option<Failing>,
}

/// Batches do not arrive.
#[derive(Clone, Copy)]
struct Failing {
    leader: SocketAddr,
    since: Instant,
    is_logged: bool,
}

impl Relay {
    pub(crate) fn new(link: Link, above: usize, tasks: Tasks) -> Self {
        Self(Arc::new(Inner {
            link,
            above,
            tasks,
            reports: Semaphore::new(REPORTS),
            batch: Mutex::default(),
        }))
    }

    /// Whether this agent relays now.
    pub(crate) fn is_on(&self) -> bool {
        let failing = self.lock().failing;
        // One that has just started may be cut off, and not know it yet.
        let has_met = self.0.link.node().leader_heard().is_some() || self.0.link.leads();
        self.is_wanted() && has_met && !failing.is_some_and(|failing| self.is_cut_off(failing))
    }

    /// Whether the caller may speak for other hosts.
    pub(crate) fn is_one(&self, who: &Principal) -> bool {
        let is_member = || match who {
            Principal::Host(host) => self.0.link.member_hosts().contains(host),
            // These may speak for any host anyway.
            who => matches!(who, Principal::Anyone | Principal::Plaintext),
        };
        self.is_large() && is_member()
    }

    /// Takes a sighting for the next batch.
    pub(crate) fn sighting(&self, sighting: SightRequest) {
        let mut batch = self.lock();
        batch.waiting.insert(sighting.host.clone(), sighting);
        if !std::mem::replace(&mut batch.is_sent, true) {
            self.0.tasks.spawn("relay", self.clone().send_batches());
        }
    }

    /// Passes a report on. If the leader refuses it or cannot be reached, the host is sent there.
    pub(crate) async fn report(
        &self,
        request: ProposeRequest,
    ) -> Result<Response<ProposeResponse>, Redirect> {
        let link = &self.0.link;
        let leader = link.leader().ok_or_else(|| Redirect::new(None, "no leader is known"))?;
        let answer = within(ANSWER, async {
            let _turn = self.0.reports.acquire().await;
            self.client(leader).propose(request).await
        });
        answer.await.map_err(|status| {
            let redirect = link.redirect(leader, &status);
            let is_busy = status.code() == Code::DeadlineExceeded;
            Redirect { leader: redirect.leader.or((!is_busy).then_some(leader)), ..redirect }
        })
    }

    /// Passes a question on, and the answer or refusal back.
    pub(crate) async fn ask<T, F>(&self, ask: impl FnOnce(AgentClient<Channel>) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let leader = self.0.link.leader().ok_or_else(|| Status::failed_precondition("no leader is known"))?;
        within(ANSWER, ask(self.client(leader))).await
    }

    /// Sends what waits, until nothing does. After a failure it goes on with empty batches, to learn when they arrive again.
    async fn send_batches(self) {
        loop {
            sleep(BATCH).await;
            let is_wanted = self.is_wanted();
            let sightings = {
                let mut batch = self.lock();
                if !is_wanted || batch.waiting.is_empty() && batch.failing.is_none() {
                    *batch = Batch::default();
                    return;
                }
                std::mem::take(&mut batch.waiting).into_values().collect()
            };
            // A lost sighting is no harm: the next one is on its way.
            let Some(leader) = self.0.link.leader() else { continue };
            let cluster = self.0.link.cluster().to_string();
            let request = RelaySightingsRequest { version: VERSION, cluster, sightings };
            let began = Instant::now();
            let answer = within(DELIVERY, self.client(leader).relay_sightings(request)).await;
            self.note(leader, began, answer.err());
        }
    }

    /// Takes note of what became of a batch.
    fn note(&self, leader: SocketAddr, began: Instant, failure: Option<Status>) {
        let before = self.lock().failing;
        let Some(failure) = failure else {
            if before.is_some_and(|before| before.is_logged) {
                info!(%leader, "this member relays again");
            }
            self.lock().failing = None;
            return;
        };
        let first = Failing { leader, since: began, is_logged: false };
        let mut failing = before.filter(|before| before.leader == leader).unwrap_or(first);
        if self.is_cut_off(failing) && !std::mem::replace(&mut failing.is_logged, true) {
            warn!(%leader, why = failure.message(), "this member cannot relay; its hosts call the leader themselves");
        }
        self.lock().failing = Some(failing);
    }

    /// Whether the leader was there well after batches began to fail.
    fn is_cut_off(&self, failing: Failing) -> bool {
        let link = &self.0.link;
        link.leader() == Some(failing.leader) && Some(failing.since + GRACE) < link.node().leader_heard()
    }

    fn is_wanted(&self) -> bool {
        self.is_large() && self.0.link.is_member()
    }

    pub(crate) fn is_large(&self) -> bool {
        self.0.link.node().state().borrow().present().nth(self.0.above).is_some()
    }

    fn client(&self, leader: SocketAddr) -> AgentClient<Channel> {
        AgentClient::new(self.0.link.connections().to(leader))
    }

    fn lock(&self) -> MutexGuard<'_, Batch> {
        self.0.batch.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
