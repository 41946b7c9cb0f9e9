//! Drives the forming state machine: exchanges questions with other hosts, and starts the
//! [`Membership`](super::handle::Membership) once there is a cluster.

pub(super) mod messages;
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
        self, Effect, Event, FormingHold, FormingMachine, Identity, Listing, Options, Record,
        ResponseMessage, Roster, StateUuid,
    },
};
use ports::{ListedHost, ListedState, fault::Chain};
use raft::BootstrapError;
use tokio::sync::{mpsc, oneshot, watch};
use tracing::{info, warn};

use self::{messages::EncodedQuestion, request::FormingRequest};
use crate::{
    membership::{
        handle::AgentHandle,
        join::{self, JoinError},
    },
    node_id,
    state_dir::StateError,
};
use host::{
    clock,
    state_file::{self, FileError},
};

/// How often to list the inventory, and to repeat a question to a host that has not given the
/// required answer.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How often to list the inventory once the cluster exists. The list then matters only if all known
/// members are gone.
const PEER_REFRESH_INTERVAL: Duration = Duration::from_secs(180);
/// How long hosts that were launched later wait, so that the oldest host can begin forming the
/// cluster.
const HEAD_START: Duration = Duration::from_millis(1500);
/// How long to wait for an unresponsive host if enough others answer. Hosts launched together come
/// up within this time.
const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_secs(30);
/// Hosts launched within this many seconds of each other count as launched together.
const LAUNCH_WINDOW_SECS: u64 = 300;
/// A hold is logged only after lasting this long, because most end immediately.
const LOG_HOLD_AFTER: Duration = Duration::from_secs(2);

/// A fatal error while forming or joining a cluster. The agent exits.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FormingError {
    #[error("save the cluster's forming state")]
    Record(#[from] FileError),
    /// The directory for the recovered cluster's log could not be created.
    #[error("switch to the recovered cluster")]
    RaftDir(#[source] StateError),
    #[error("start in the cluster")]
    Member(#[from] JoinError),
}

/// The driver's next step after a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    Continue,
    /// This host switched to another cluster, or tried to. The agent restarts from its state on
    /// disk.
    Restart,
}

/// The current reasons why the cluster has not formed.
pub(crate) type FormingHolds = watch::Receiver<Vec<FormingHold>>;

/// Drives the forming machine for the agent's lifetime, since members must still answer hosts that
/// have no cluster.
pub(crate) struct Driver {
    machine: FormingMachine,
    handle: AgentHandle,
    file: PathBuf,
    requests: mpsc::Receiver<FormingRequest>,
    inbox: (mpsc::UnboundedSender<Event>, mpsc::UnboundedReceiver<Event>),
    holds: watch::Sender<Vec<FormingHold>>,
    joining: bool,
    hold_log: HoldLog,
    /// The hash of the unanswered question to each host, to avoid sending it twice.
    in_flight: Arc<Mutex<BTreeMap<HostId, u64>>>,
    /// The last question, cached because many hosts get the same one.
    last_question: Option<EncodedQuestion>,
    /// The inventory's last list.
    listed: Vec<ListedHost>,
    /// The inventory's last logged error. Cleared when listing succeeds.
    list_error: Option<String>,
    /// The last logged refusal of each host.
    refusals: Arc<Mutex<BTreeMap<HostId, String>>>,
    /// The last logged rival: a cluster recovered from the same predecessor as this host's own.
    rival: Option<ClusterId>,
    /// The last logged cluster that peers reported while this host was joining another.
    reported: Option<ClusterId>,
}

/// Logs each hold once, after it has lasted for `LOG_HOLD_AFTER`. Maps a hold's text to its start
/// time and whether it was logged.
#[derive(Default)]
struct HoldLog(BTreeMap<String, (Timestamp, bool)>);

impl HoldLog {
    fn update(&mut self, holds: &[FormingHold], now: Timestamp) {
        let texts: BTreeMap<String, &FormingHold> =
            forming::format_holds(holds).into_iter().collect();
        self.0.retain(|text, _| texts.contains_key(text));
        for (text, hold) in texts {
            let (since, logged) = self.0.entry(text).or_insert((now, false));
            if !*logged && now.since(*since) >= LOG_HOLD_AFTER {
                *logged = true;
                warn!(
                    "not in a cluster yet: {hold}; waiting until {}",
                    api::render_advice(&hold.ends_when())
                );
            }
        }
    }
}

impl Driver {
    /// Loads the forming record of an earlier run.
    ///
    /// Fails if the record is damaged.
    pub(crate) fn open(
        handle: AgentHandle,
        requests: mpsc::Receiver<FormingRequest>,
    ) -> Result<(Self, FormingHolds), FileError> {
        let context = handle.context();
        let file = context.state.forming();
        let record: Record = state_file::read(&file)?.unwrap_or_default();
        let me = Identity {
            host: context.settings.agent.host.clone(),
            state: StateUuid(context.state.uuid().as_u128()),
        };
        let expected = NonZeroUsize::new(context.settings.cluster.bootstrap_expect)
            .unwrap_or(NonZeroUsize::MIN);
        // A host that has begun to join a cluster knows that one exists, so it never gives up on
        // unresponsive hosts.
        let unresponsive_timeout = (!context.state.had_any_raft()).then_some(UNRESPONSIVE_TIMEOUT);
        let launch_window = context.inventory.has_launch_times().then_some(LAUNCH_WINDOW_SECS);
        let options = Options {
            expected,
            retry: RETRY_INTERVAL,
            head_start: HEAD_START,
            peer_timeout: unresponsive_timeout,
            launch_window,
        };
        let machine = FormingMachine::new(me, options, record, clock::now());
        let (holds, receiver) = watch::channel(Vec::new());
        let (hold_log, refusals, in_flight) = Default::default();
        let inbox = mpsc::unbounded_channel();
        Ok((
            Self {
                machine,
                handle,
                file,
                requests,
                inbox,
                holds,
                joining: false,
                hold_log,
                in_flight,
                last_question: None,
                listed: Vec::new(),
                list_error: None,
                refusals,
                rival: None,
                reported: None,
            },
            receiver,
        ))
    }

    /// Starts the membership if this host already has a cluster. Until this has run, the agent
    /// tells callers that it has no cluster.
    pub(crate) async fn resume(&self) -> Result<(), FormingError> {
        if let Some(cluster) = self.machine.cluster() {
            join::start(&self.handle, cluster).await?;
            // After a crash between saving "initialising" and the first Raft entry, the machine
            // retries by itself.
        }
        Ok(())
    }

    /// Runs until the agent stops, or must restart because this host switched to another cluster.
    pub(crate) async fn run(mut self) -> Result<(), FormingError> {
        let mut ticker = tokio::time::interval(RETRY_INTERVAL);
        self.check_for_recovery();
        loop {
            self.holds.send_replace(self.machine.holds());
            let formed = self.machine.cluster().is_some();
            if formed && ticker.period() != PEER_REFRESH_INTERVAL {
                ticker = tokio::time::interval(PEER_REFRESH_INTERVAL);
            }
            let event = tokio::select! {
                Some(request) = self.requests.recv() => match self.answer(request).await? {
                    Next::Continue => continue,
                    Next::Restart => return Ok(()),
                },
                Some(event) = self.inbox.1.recv() => event,
                _ = ticker.tick() => {
                    self.hold_log.update(&self.holds.borrow(), clock::now());
                    if formed {
                        self.refresh_peers();
                        continue;
                    }
                    let Some(event) = self.list_inventory().await else { continue };
                    event
                }
                () = clock::sleep_until(self.machine.deadline()) => Event::DeadlinePassed,
            };
            self.step(event, None).await?;
        }
    }

    async fn answer(&mut self, request: FormingRequest) -> Result<Next, FormingError> {
        match request {
            FormingRequest::Question(question, reply) => {
                self.step(Event::Request(question), Some(reply)).await?;
            }
            FormingRequest::Successor(successor, reply) => {
                let (follows, next) = self.handle_successor(successor).await?;
                if let Some(reply) = reply {
                    let _ = reply.send(follows);
                }
                return Ok(next);
            }
            FormingRequest::Recover(recovery, reply) => {
                let (recovered, next) = self.recover(*recovery).await;
                let _ = reply.send(recovered);
                return Ok(next);
            }
            FormingRequest::RaftContact(cluster, from, done) => {
                self.step(Event::RaftMessage { cluster: cluster.clone(), from }, None).await?;
                if self.machine.cluster() == Some(&cluster) {
                    join::start(&self.handle, &cluster).await?;
                }
                // The requester reads the result from `AgentHandle`, and may have stopped waiting.
                let _ = done.send(());
            }
            FormingRequest::Bootstrap(without, reason, done) => {
                let effects =
                    self.machine.handle(Event::Bootstrap { without, reason }, clock::now());
                let refused = effects.iter().find_map(|effect| match effect {
                    Effect::Refuse(why) => Some(why.to_string()),
                    _ => None,
                });
                self.apply_effects(effects, None).await?;
                let _ = done.send(refused.map_or(Ok(()), Err));
            }
        }
        Ok(Next::Continue)
    }

    /// Lists the inventory. Returns `None` if that fails or the list is unchanged.
    async fn list_inventory(&mut self) -> Option<Event> {
        let context = self.handle.context();
        let listed = match context.inventory.list().await {
            Ok(listed) => listed,
            Err(error) => {
                let error = Chain(&error).to_string();
                if self.list_error.replace(error.clone()).as_ref() != Some(&error) {
                    warn!(%error, "cannot list the inventory");
                }
                return None;
            }
        };
        self.list_error = None;
        if listed == self.listed {
            return None;
        }
        context.peers.record_inventory(ports::inventory::present(&listed));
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
        reply: Option<oneshot::Sender<ResponseMessage>>,
    ) -> Result<(), FormingError> {
        let effects = self.machine.handle(event, clock::now());
        self.apply_effects(effects, reply).await
    }

    async fn apply_effects(
        &mut self,
        effects: Vec<Effect>,
        mut reply: Option<oneshot::Sender<ResponseMessage>>,
    ) -> Result<(), FormingError> {
        for effect in effects {
            match effect {
                Effect::Persist(record) => state_file::write(&self.file, &record)?,
                Effect::Reply(answer) => {
                    if let Some(reply) = reply.take() {
                        let _ = reply.send(answer);
                    }
                }
                Effect::Send { to, address, request: question } => self.ask(to, address, question),
                Effect::Initialise(roster) => self.initialise(&roster).await?,
                Effect::Join { cluster, via } => self.join(cluster, via).await?,
                Effect::Refuse(why) => tracing::debug!(%why, "forming request refused"),
            }
        }
        Ok(())
    }

    async fn initialise(&mut self, roster: &Roster) -> Result<(), FormingError> {
        let addresses = roster.members.iter().map(|member| member.address).collect();
        self.handle.context().peers.set_members(addresses);
        let membership = join::start(&self.handle, &roster.cluster).await?;
        let voters: BTreeMap<_, _> = roster
            .voters()
            .filter_map(|member| {
                let state = uuid::Uuid::from_u128(member.identity.state.0).simple().to_string();
                Some((node_id(&member.identity.host, &state).ok()?, member.address))
            })
            .collect();
        info!(cluster = %roster.cluster, voters = voters.len(), hosts = roster.members.len(), "forming the cluster");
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
        self.handle.context().peers.add_referred(via.into_values());
        let membership = match join::start(&self.handle, &cluster).await {
            // Peers can report a recovered cluster before this host learns that it succeeds the
            // one that it is joining. Only `handle_successor` can switch to it.
            Err(JoinError::AnotherCluster { ours, theirs }) => {
                if self.reported.replace(theirs.clone()).as_ref() != Some(&theirs) {
                    warn!(
                        %ours, %theirs,
                        "the other hosts changed their cluster while this host was joining; it \
                         follows only if theirs was recovered from ours. Otherwise stop this agent, run \
                         `deployinatord reset-cluster --state-dir {}`, and start it; that keeps its \
                         services, secrets and data",
                        self.handle.context().state.path().display()
                    );
                }
                return Ok(());
            }
            started => started?,
        };

        // The machine repeats this effect until the host is enrolled; one waiting task is enough.
        if std::mem::replace(&mut self.joining, true) {
            return Ok(());
        }
        let inbox = self.inbox.0.clone();
        let mut enrolled = membership.enrolled.clone();
        tokio::spawn(async move {
            if enrolled.wait_for(Option::is_some).await.is_ok() {
                let _ = inbox.send(Event::Joined { cluster });
            }
        });
        Ok(())
    }
}
