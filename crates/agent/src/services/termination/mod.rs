//! Takes this host out of service when its cloud is about to take it away, and lets it back when the cloud keeps it after all.
//!
//! What is asked of the fleet, and when the host may go, is decided in `model::notice`. The fleet takes the host out as it does for an operator.
//! Where it does not get to that in time, as without a quorum, the host deregisters its targets by itself, and what runs there runs on.
//! Absent on purpose: an end of services before they have drained, and any memory of what was asked.

mod hook;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use model::{
    ServiceName,
    fleet::{Act, Assignment, PhaseKind, Reply},
    host::{Retirement, Sighting},
    notice::{self, Left, Notice},
};
use ports::{Balancer, Fault, FaultKind, Lifecycle, Target, fault::Chain};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tracing::{info, warn};

use self::hook::Stand;
use crate::{cluster::link::Link, context::Context, services::RunningServices, tasks::Task};

/// Between two looks at what the cloud is about to do.
const LOOK: Duration = Duration::from_secs(2);
/// The same while the host leaves.
const LOOK_LEAVING: Duration = Duration::from_secs(1);
/// So many answers in a row that name nothing mean that the host stays: one alone may be missing.
const STAYS: u32 = 3;
/// Longest wait for the fleet's answer.
const PROPOSAL: Duration = Duration::from_secs(5);
/// So long the fleet has to take the host out, before the host does what it can by itself.
const PATIENCE: Duration = Duration::from_secs(10);
/// Longest wait for the balancer's answer.
const BALANCER: Duration = Duration::from_secs(10);

/// A service of this host on its way out: how far it is, and the place of each side behind the balancer.
#[derive(Clone)]
pub(crate) struct Drainable {
    pub(crate) service: ServiceName,
    pub(crate) seen: watch::Receiver<Option<Sighting>>,
    pub(crate) places: Vec<(Arc<dyn Balancer>, Target)>,
}

/// Watches the cloud's word for as long as the agent runs; returns at once where the host is no instance.
pub(crate) async fn run(
    task: Task,
    context: Arc<Context>,
    link: Link,
    assigned: watch::Receiver<Arc<Assignment>>,
    running: watch::Receiver<RunningServices>,
) {
    let Some(cloud) = context.adapters.lifecycle(&context.settings) else { return };
    let (tell, told) = watch::channel(Stand::Stays);
    let leaving = Leaving { cloud: cloud.clone(), link, assigned, running };
    tokio::join!(leaving.watch(&task, tell), hook::answer(&*cloud, told));
}

struct Leaving {
    cloud: Arc<dyn Lifecycle>,
    link: Link,
    assigned: watch::Receiver<Arc<Assignment>>,
    running: watch::Receiver<RunningServices>,
}

impl Leaving {
    fn exits(&self) -> Vec<Drainable> {
        self.running.borrow().values().map(|running| running.exit.clone()).collect()
    }

    async fn watch(&self, task: &Task, tell: watch::Sender<Stand>) {
        // What the host leaves for, and since when.
        let mut leaves: Option<(Notice, Instant)> = None;
        // It has deregistered by itself. Only the fleet brings it back, which has to take it out first.
        let mut is_alone = false;
        let mut is_silent = false;
        let mut nothing = 0;
        loop {
            let said = self.cloud.notice().await;
            task.record(said.as_ref().err().map(|fault| Chain(fault)));
            if let Err(fault) = &said
                && !is_silent
            {
                warn!(error = %Chain(fault), "it is not known whether this host is about to be taken away");
            }
            is_silent = said.is_err();
            if let Ok(said) = said {
                nothing = if said.is_some() { 0 } else { nothing + 1 };
                let known = leaves.as_ref().filter(|_| nothing < STAYS).map(|(notice, _)| notice.clone());
                let said = said.or(known);
                is_alone &= !self.exits().iter().all(Drainable::is_parked);
                let before = leaves.filter(|_| said.is_some() || is_alone);
                let since = before.as_ref().map(|(_, since)| *since);
                if let Some(Notice { taker, reason }) = said.as_ref().filter(|_| since.is_none()) {
                    info!(by = taker.name(), reason, "this host is taken away: it leaves service");
                }
                let notice = said.clone().or(before.map(|(notice, _)| notice));
                leaves = notice.map(|notice| (notice, since.unwrap_or_else(Instant::now)));
                if leaves.is_some() || STAYS <= nothing {
                    self.ask(leaves.as_ref().map(|(notice, _)| notice)).await;
                }
                let mut stand = Stand::Stays;
                if let Some((_, since)) = &leaves {
                    let left = self.leave(since.elapsed() < PATIENCE).await;
                    is_alone |= left.contains(&Left::Deregister);
                    let is_out = left.iter().all(|left| *left == Left::Nothing);
                    stand = said.map_or(Stand::Stays, |notice| Stand::of(notice.taker, is_out));
                }
                tell.send_if_modified(|known| std::mem::replace(known, stand) != stand);
            }
            sleep(if leaves.is_some() { LOOK_LEAVING } else { LOOK }).await;
        }
    }

    /// Asks of the fleet what follows from the cloud's word. What does not work is asked for again with the next look.
    async fn ask(&self, notice: Option<&Notice>) {
        let known = self.assigned.borrow().clone();
        for (service, by, request) in notice::asks(notice, self.link.host(), &known) {
            let act = Act::Ask { service: service.clone(), by, request };
            let why = match self.link.propose(act, PROPOSAL).await {
                Ok((_, Reply::Refused(refusal))) => refusal.to_string(),
                Ok(_) => continue,
                Err(error) => Chain(&error).to_string(),
            };
            warn!(%service, why, "the fleet does not take this host out or back");
            return;
        }
    }

    /// Sees to it that every service leaves, and gives the fleet its time for that as long as `is_asked`. Returns what was left to do for each.
    async fn leave(&self, is_asked: bool) -> Vec<Left> {
        let known = self.assigned.borrow().clone();
        let exits = self.exits();
        let left = exits.iter().map(|exit| {
            let here = known.services.get(&exit.service);
            // A migration is cut off with the machine, and nobody would know what it has done.
            let migrates = here.is_some_and(|here| here.migrate.is_some());
            let left = exit.go_on(is_asked && here.is_some());
            async move {
                match left.await {
                    Left::Nothing if migrates => Left::Wait,
                    left => left,
                }
            }
        });
        join_all(left).await
    }
}

impl Drainable {
    fn is_parked(&self) -> bool {
        self.seen.borrow().as_ref().is_some_and(|seen| seen.phase == PhaseKind::Parked)
    }

    async fn go_on(&self, is_asked: bool) -> Left {
        let Some(seen) = self.seen.borrow().clone() else { return Left::Wait };
        // The old release would stay in service until the new one has joined, which is no longer let.
        let stays = seen.health.other.is_some_and(|other| other.step == Retirement::Serving);
        let phase = if stays { PhaseKind::Steady } else { seen.phase };
        let leaving = notice::Leaving { phase, is_asked, headful: !self.places.is_empty(), standing: None };
        if leaving.left() != Left::AskBalancer {
            return leaving.left();
        }
        let left =
            join_all(self.places.iter().map(|(balancer, target)| self.leave(leaving, &**balancer, target)))
                .await;
        [Left::Deregister, Left::Wait].into_iter().find(|most| left.contains(most)).unwrap_or(Left::Nothing)
    }

    async fn leave(&self, leaving: notice::Leaving<'_>, balancer: &dyn Balancer, target: &Target) -> Left {
        let unwell = |fault: &Fault| {
            warn!(service = %self.service, error = %Chain(fault), "leave the balancer");
        };
        let standing = in_time(balancer.health(target)).await.inspect_err(unwell);
        let Ok(standing) = standing else { return Left::Wait };
        let left = notice::Leaving { standing: Some(&standing), ..leaving }.left();
        if left == Left::Deregister {
            info!(service = %self.service, "leaves the balancer, as the fleet does not see to it");
            // What does not work is still to do with the next look.
            let _ = in_time(balancer.leave(target)).await.inspect_err(unwell);
        }
        left
    }
}

async fn in_time<T>(call: impl Future<Output = Result<T, Fault>>) -> Result<T, Fault> {
    let late = |_| Err(Fault::new(FaultKind::Transient, "ask the balancer", "no answer in time"));
    timeout(BALANCER, call).await.unwrap_or_else(late)
}
