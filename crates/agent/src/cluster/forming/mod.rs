//! Drives the forming machine: asks the other hosts, answers them, and starts the core once there is a cluster.

mod messages;
mod peer_refresh;
pub(crate) mod request;
mod switch;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    num::NonZeroUsize,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use model::{
    ClusterId, HostId, Timestamp,
    forming::{
        self, Answer, Effect, Event, Former, FormingHold, Identity, Listing, Options, Record, Roster,
        StateUuid,
    },
};
use ports::{Listed, ListedState, fault::Chain};
use raft::BootstrapError;
use tokio::sync::{mpsc, oneshot, watch};
use tracing::{info, warn};

use self::{messages::Written, request::FormingRequest};
use crate::{
    cluster::join::{self, JoinError},
    context::AgentHandle,
    node_id,
    startup::state_dir::StateError,
};
use host::{
    clock,
    state_file::{self, FileError},
};

/// Time between two looks at the inventory, and between two questions to a host that has not said what is needed.
const RETRY: Duration = Duration::from_millis(500);
/// Time between two looks at the inventory once there is a cluster: what it says is of use only when all members that are known are gone.
const LOOK_AGAIN: Duration = Duration::from_secs(180);
/// How long younger hosts let the oldest go first.
const HEAD_START: Duration = Duration::from_millis(1500);
/// How long a host that does not answer is waited for, if enough others do. Hosts that are started together differ by less.
const PATIENCE: Duration = Duration::from_secs(30);
/// Hosts that were launched within so many seconds were launched together.
const TOGETHER: u64 = 300;
/// How long a hold lasts before the log tells of it: most are over at once.
const WORTH_TELLING: Duration = Duration::from_secs(2);

/// Why forming cannot go on. The agent ends.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FormingError {
    /// What was agreed could not be written down.
    #[error("remember what was agreed about forming the cluster")]
    Record(#[from] FileError),
    /// There is no place for the log of a cluster that was rebuilt.
    #[error("go over to the cluster that was rebuilt")]
    Place(#[source] StateError),
    /// This host could not be started as a member.
    #[error("start in the cluster")]
    Member(#[from] JoinError),
}

/// How it goes on after a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Then {
    GoOn,
    /// This host has gone over to another cluster, or was about to: the agent begins again from what is on its disk.
    BeginAgain,
}

/// Everything that keeps the cluster from forming, for whoever asks.
pub(crate) type Holds = watch::Receiver<Vec<FormingHold>>;

/// Drives the forming machine for as long as the agent runs: also a member answers those who have no group yet.
pub(crate) struct Driver {
    former: Former,
    handle: AgentHandle,
    file: PathBuf,
    requests: mpsc::Receiver<FormingRequest>,
    inbox: (mpsc::UnboundedSender<Event>, mpsc::UnboundedReceiver<Event>),
    holds: watch::Sender<Vec<FormingHold>>,
    joining: bool,
    told: Told,
    /// The question to each host that is not answered yet, as its hash: to ask it again would only add to what that host has to do.
    underway: Arc<Mutex<BTreeMap<HostId, u64>>>,
    /// The last question: many hosts are asked the same.
    written: Option<Written>,
    /// What the inventory said last.
    listed: Vec<Listed>,
    /// How each host refused to answer, as last logged.
    refusals: Arc<Mutex<BTreeMap<HostId, String>>>,
    /// A cluster that was rebuilt beside this host's own, once it was told of.
    rival: Option<ClusterId>,
}

/// The holds, since when each lasts, and whether it was logged: each one is told once, when it has lasted.
#[derive(Default)]
struct Told(BTreeMap<String, (Timestamp, bool)>);

impl Told {
    fn tell(&mut self, holds: &[FormingHold], now: Timestamp) {
        let texts: BTreeMap<String, &FormingHold> = forming::told(holds).into_iter().collect();
        self.0.retain(|text, _| texts.contains_key(text));
        for (text, hold) in texts {
            let (since, told) = self.0.entry(text).or_insert((now, false));
            if !*told && WORTH_TELLING <= now.since(*since) {
                *told = true;
                warn!("in no cluster yet: {hold}; it goes on when {}", api::advised(&hold.ends_when()));
            }
        }
    }
}

impl Driver {
    /// With what an earlier run agreed to.
    ///
    /// # Errors
    /// The record is damaged.
    pub(crate) fn open(
        handle: AgentHandle,
        requests: mpsc::Receiver<FormingRequest>,
    ) -> Result<(Self, Holds), FileError> {
        let context = handle.context();
        let file = context.state.forming();
        let record: Record = state_file::read(&file)?.unwrap_or_default();
        let me = Identity {
            host: context.settings.agent.host.clone(),
            state: StateUuid(context.state.state().as_u128()),
        };
        let expected =
            NonZeroUsize::new(context.settings.cluster.bootstrap_expect).unwrap_or(NonZeroUsize::MIN);
        // Who was about to join a cluster knows that there is one.
        let patience = (!context.state.had_any_raft()).then_some(PATIENCE);
        let together = context.inventory.has_launch_times().then_some(TOGETHER);
        let options = Options { expected, retry: RETRY, head_start: HEAD_START, patience, together };
        let former = Former::new(me, options, record, clock::now());
        let (holds, seen) = watch::channel(Vec::new());
        let (told, refusals, underway) = Default::default();
        let inbox = mpsc::unbounded_channel();
        Ok((
            Self {
                former,
                handle,
                file,
                requests,
                inbox,
                holds,
                joining: false,
                told,
                underway,
                written: None,
                listed: Vec::new(),
                refusals,
                rival: None,
            },
            seen,
        ))
    }

    /// Starts the core of an agent that has a cluster. Before that it could only tell its callers that it has none.
    ///
    /// # Errors
    /// See [`FormingError`].
    pub(crate) async fn resume(&self) -> Result<(), FormingError> {
        if let Some(cluster) = self.former.cluster() {
            join::start(&self.handle, cluster).await?;
            // A crash between writing "initialising" and the group's first entry: the machine asks again by itself.
        }
        Ok(())
    }

    /// Runs until the agent stops, or until it is to begin again as this host has gone over to another cluster.
    ///
    /// # Errors
    /// See [`FormingError`].
    pub(crate) async fn run(mut self) -> Result<(), FormingError> {
        let mut look = tokio::time::interval(RETRY);
        self.ask_around();
        loop {
            self.holds.send_replace(self.former.holds());
            let formed = self.former.cluster().is_some();
            if formed && look.period() != LOOK_AGAIN {
                look = tokio::time::interval(LOOK_AGAIN);
            }
            let event = tokio::select! {
                Some(request) = self.requests.recv() => match self.answer(request).await? {
                    Then::GoOn => continue,
                    Then::BeginAgain => return Ok(()),
                },
                Some(event) = self.inbox.1.recv() => event,
                _ = look.tick() => {
                    self.told.tell(&self.holds.borrow(), clock::now());
                    if formed {
                        self.look_again();
                        continue;
                    }
                    let Some(event) = self.listed().await else { continue };
                    event
                }
                () = clock::sleep_until(self.former.deadline()) => Event::DeadlinePassed,
            };
            self.step(event, None).await?;
        }
    }

    async fn answer(&mut self, request: FormingRequest) -> Result<Then, FormingError> {
        match request {
            FormingRequest::Asked(ask, reply) => self.step(Event::Asked(ask), Some(reply)).await?,
            FormingRequest::Succeeded(news, reply) => {
                let (follows, then) = self.succeeded(news).await?;
                if let Some(reply) = reply {
                    let _ = reply.send(follows);
                }
                return Ok(then);
            }
            FormingRequest::Found(founding, reply) => {
                let (founded, then) = self.found(*founding).await;
                let _ = reply.send(founded);
                return Ok(then);
            }
            FormingRequest::Contacted(cluster, from, done) => {
                self.step(Event::Contacted { cluster: cluster.clone(), from }, None).await?;
                if self.former.cluster() == Some(&cluster) {
                    join::start(&self.handle, &cluster).await?;
                }
                // Whoever asked looks at the cell, and may be gone.
                let _ = done.send(());
            }
            FormingRequest::Bootstrap(without, reason, done) => {
                let effects = self.former.handle(Event::Bootstrap { without, reason }, clock::now());
                let refused = effects.iter().find_map(|effect| match effect {
                    Effect::Refuse(why) => Some(why.to_string()),
                    _ => None,
                });
                self.carry_out(effects, None).await?;
                let _ = done.send(refused.map_or(Ok(()), Err));
            }
        }
        Ok(Then::GoOn)
    }

    /// What the inventory says, unless it says it again.
    async fn listed(&mut self) -> Option<Event> {
        let context = self.handle.context();
        let listed = match context.inventory.list().await {
            Ok(listed) => listed,
            Err(error) => {
                warn!(error = %Chain(&error), "list the inventory");
                return None;
            }
        };
        if listed == self.listed {
            return None;
        }
        context.peers.listed(ports::inventory::present(&listed));
        self.listed.clone_from(&listed);
        let listings = listed.into_iter().map(|host| Listing {
            host: host.host,
            address: host.address,
            zone: host.zone,
            launched: host.launched,
            terminated: host.state == ListedState::Terminated,
        });
        Some(Event::Listed(listings.collect()))
    }

    async fn step(
        &mut self,
        event: Event,
        reply: Option<oneshot::Sender<Answer>>,
    ) -> Result<(), FormingError> {
        let effects = self.former.handle(event, clock::now());
        self.carry_out(effects, reply).await
    }

    async fn carry_out(
        &mut self,
        effects: Vec<Effect>,
        mut reply: Option<oneshot::Sender<Answer>>,
    ) -> Result<(), FormingError> {
        for effect in effects {
            match effect {
                Effect::Persist(record) => state_file::write(&self.file, &record)?,
                Effect::Reply(answer) => {
                    if let Some(reply) = reply.take() {
                        let _ = reply.send(answer);
                    }
                }
                Effect::Ask { to, address, ask } => self.ask(to, address, ask),
                Effect::Initialise(roster) => self.initialise(&roster).await?,
                Effect::Join { cluster, via } => self.join(cluster, via).await?,
                Effect::Refuse(why) => tracing::debug!(%why, "forming"),
            }
        }
        Ok(())
    }

    async fn initialise(&mut self, roster: &Roster) -> Result<(), FormingError> {
        let seats = roster.seats.iter().map(|seat| seat.address).collect();
        self.handle.context().peers.are(seats);
        let membership = join::start(&self.handle, &roster.cluster).await?;
        let voters: BTreeMap<_, _> = roster
            .voters()
            .filter_map(|seat| {
                let state = uuid::Uuid::from_u128(seat.identity.state.0).simple().to_string();
                Some((node_id(&seat.identity.host, &state).ok()?, seat.address))
            })
            .collect();
        info!(cluster = %roster.cluster, voters = voters.len(), hosts = roster.seats.len(), "forms the cluster");
        let event = match membership.link.node().bootstrap(voters).await {
            Ok(()) | Err(BootstrapError::Initialised) => {
                Event::Initialised { cluster: roster.cluster.clone() }
            }
            Err(error) => Event::InitialiseFailed { problem: Chain(&error).to_string() },
        };
        let _ = self.inbox.0.send(event);
        Ok(())
    }

    async fn join(
        &mut self,
        cluster: ClusterId,
        via: BTreeMap<HostId, SocketAddr>,
    ) -> Result<(), FormingError> {
        self.handle.context().peers.named(via.into_values());
        let membership = join::start(&self.handle, &cluster).await?;
        // The machine asks again until the group has taken this host; one wait for that is enough.
        if std::mem::replace(&mut self.joining, true) {
            return Ok(());
        }
        let (inbox, mut enrolled) = (self.inbox.0.clone(), membership.enrolled.clone());
        tokio::spawn(async move {
            if enrolled.wait_for(|enrolled| *enrolled).await.is_ok() {
                let _ = inbox.send(Event::Joined { cluster });
            }
        });
        Ok(())
    }
}
