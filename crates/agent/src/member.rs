//! Starts this host as a member of a cluster: its Raft node, its host machines, and whatever it does beside them.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use config::Settings;
use model::{
    ClusterId, HostId,
    fleet::{Act, Assignment, Enrolment, Fleet, Outgrown, Refusal, Reply, supported_level},
    host::Ledger,
};
use ports::fault::Chain;
use raft::{Dial, Node, OpenError, Options, Role, Timers};
use tokio::{
    sync::{Notify, watch},
    task::JoinSet,
};
use tracing::{error, info};

use crate::{
    clock,
    core::{Cell, Core, Parts},
    declarations, feed, host_of, keys,
    leader::{self, Leadership, Seen, Setup},
    leaving,
    link::{Link, LinkDeps},
    node_id,
    order::{Order, Sights},
    people,
    recovery::spread,
    services::{self, ServiceError},
    shell,
    state::StateDir,
};

/// Pause between two tries to enrol.
const ENROL_PAUSE: Duration = Duration::from_millis(500);

/// Why this host could not be started as a member of a cluster.
#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    /// The Raft node's file.
    #[error("start the node of {cluster}")]
    Node {
        /// The cluster.
        cluster: ClusterId,
        /// Why.
        source: OpenError,
    },
    /// What the Raft node promised is lost. It must not begin anew under the same identity.
    #[error(
        "what this host remembers of {cluster} is lost, and what it serves runs on. Have it join as a new node: `deployinator hosts remove {host} --reason WHY`, delete identity.json, forming.json, peers.json and raft in {}, and start its agent. Where no majority of the voters is left without it, that is refused until the cluster is rebuilt: with `deployinator cluster recover --lost {host} --reason WHY` as long as a voter is left; when none is, as this was the only one, delete the same files, start the agent, and rebuild it with `deployinator cluster recover --from BACKUP --lost {host} --reason WHY`",
        dir.display()
    )]
    Lost {
        /// The cluster.
        cluster: ClusterId,
        /// This host.
        host: HostId,
        /// The state directory.
        dir: PathBuf,
        /// What is wrong with the file.
        source: Box<OpenError>,
    },
    /// What it remembers.
    #[error(transparent)]
    Service(#[from] ServiceError),
    /// This agent is in another cluster.
    #[error("this agent is in cluster {ours}, not in {theirs}")]
    AnotherCluster {
        /// Its cluster.
        ours: ClusterId,
        /// The one asked for.
        theirs: ClusterId,
    },
}

/// Starts this host in `cluster`; the second call finds what the first one started.
///
/// # Errors
/// See [`MemberError`].
pub async fn start(cell: &Cell, cluster: &ClusterId) -> Result<Arc<Core>, MemberError> {
    let parts = cell.shared().clone();
    let core = cell.get_or_start(async || begin(parts, cluster.clone()).await).await?;
    if core.link.cluster() != cluster {
        return Err(MemberError::AnotherCluster {
            ours: core.link.cluster().clone(),
            theirs: cluster.clone(),
        });
    }
    Ok(core)
}

async fn begin(parts: Arc<Parts>, cluster: ClusterId) -> Result<Core, MemberError> {
    let Parts { settings, state, members, channels, leadership, stop, .. } = &*parts;
    let host = &settings.agent.host;
    let node = open_node(&parts, &cluster).await?;
    info!(%cluster, node = %node.status().borrow().node, "in the cluster");
    let deps = LinkDeps {
        me: settings.agent.advertise,
        members: members.clone(),
        channels: channels.clone(),
        requests: parts.requests.clone(),
    };
    let link = Link::new(host.clone(), parts.proposer.clone(), cluster, node.clone(), deps);
    let (assign, assigned) = watch::channel(Arc::new(Assignment::default()));
    let (knows, enrolled) = watch::channel(false);
    let mut tasks = JoinSet::new();
    let moved = Arc::new(Notify::new());
    let eyes: BTreeMap<_, _> =
        settings.services.keys().map(|service| (service.clone(), watch::channel(None))).collect();
    let sights: Sights = eyes.iter().map(|(service, (_, seen))| (service.clone(), seen.clone())).collect();
    let mut exits = Vec::new();
    for (service, (sighting, _)) in eyes {
        let mine = &settings.services[&service];
        let deps = services::ServiceDeps {
            link: link.clone(),
            assignments: assigned.clone(),
            sighting,
            moved: moved.clone(),
            order: Order::new(&service, mine, &sights),
        };
        let (run, exit) = services::run(&parts, &service, mine, deps)?;
        tasks.spawn(run);
        exits.push(exit);
    }
    // A second host of the same name is refused; until the fleet has taken this one, it neither acts nor speaks in that name.
    let leaving = leaving::run(parts.clone(), link.clone(), assigned.clone(), exits);
    tasks.spawn(once(enrolled.clone(), leaving));
    let (taken, with) = (enrolled.clone(), link.clone());
    tasks.spawn(once(taken, async move { feed::assignments(with, assign).await }));
    let (taken, with, interval) = (enrolled.clone(), link.clone(), settings.timers.sighting);
    let roles = parts.trust.as_ref().map(|_| people::digest(&settings.people)).unwrap_or_default();
    tasks.spawn(once(taken, send_sightings(with, leadership.clone(), sights, roles, moved, interval)));
    tasks.spawn(enrol(link.clone(), enrolment(settings, state)?, assigned, knows, parts.failed.clone()));
    tasks.spawn(watch_node(node.clone(), parts.failed.clone()));
    let inventory = parts.inventory.clone();
    let deps =
        leader::PollerDeps { settings: settings.clone(), store: parts.store.clone(), aws: parts.aws.clone() };
    tasks.spawn(leader::run(
        link.clone(),
        leadership.clone(),
        inventory,
        deps,
        settings.timers.silent_after,
        stop.clone(),
    ));
    if let Some(trust) = &parts.trust {
        tasks.spawn(keys::keep(trust.clone(), link.clone()));
    }
    tasks.spawn(spread::run(parts.clone(), link.clone()));
    let tasks = tokio::spawn(watch_tasks(tasks, parts.failed.clone()));
    let predecessors = parts.predecessors.clone();
    Ok(Core { peer: node.peer(), link, enrolled, predecessors, tasks: Mutex::new(Some(tasks)) })
}

async fn open_node(parts: &Parts, cluster: &ClusterId) -> Result<Node<Fleet>, MemberError> {
    let Parts { settings, state, channels, .. } = parts;
    let timers = &settings.timers;
    let node = node_id(&settings.agent.host, &state.state().simple().to_string());
    let node = node.expect("a host name and a UUID make a valid node id");
    let timers = Timers {
        heartbeat: timers.heartbeat,
        election_min: timers.election_min,
        election_max: timers.election_max,
        ..Timers::default()
    };
    let channels = channels.clone();
    let dial: Dial =
        Arc::new(move |node, address, waits| Ok(channels.connect(address, host_of(node.as_str()), waits)));
    let had_file = state.had_raft(cluster);
    let options = Options {
        had_file,
        timers,
        dial,
        next_beat: clock::next_tick,
        ..Options::new(node, cluster.clone(), state.raft(cluster, !parts.predecessors.is_empty()))
    };
    let opened = Node::open(options).await.map_err(|source| {
        let (cluster, host) = (cluster.clone(), settings.agent.host.clone());
        match source {
            OpenError::Damaged { .. } | OpenError::Gone { .. } => {
                MemberError::Lost { cluster, host, dir: state.path().to_owned(), source: source.into() }
            }
            source => MemberError::Node { cluster, source },
        }
    })?;
    // Before it promises anything.
    state.note_raft(cluster).map_err(ServiceError::from)?;
    Ok(opened)
}

fn enrolment(settings: &Settings, state: &StateDir) -> Result<Enrolment, ServiceError> {
    let ledgers = shell::ledgers(settings, state)?;
    let before = ledgers.iter().filter(|(_, ledger)| !ledger.migrated_before.is_empty());
    let before =
        before.map(|(name, ledger)| (name.clone(), ledger.migrated_before.iter().cloned().collect()));
    let migrated = ledgers.iter().filter_map(|(name, ledger)| Some((name.clone(), ledger.migrated()?)));
    Ok(Enrolment {
        host: settings.agent.host.clone(),
        state: state.state().simple().to_string(),
        address: settings.agent.advertise,
        zone: settings.agent.zone.clone(),
        declares: declarations(settings),
        level: supported_level(),
        obeyed: ledgers.values().filter_map(Ledger::obeyed).max(),
        migrated: migrated.collect(),
        migrated_before: before.collect(),
    })
}

/// Tells the fleet who this host is, at each start, and again whenever the fleet does not know it, or goes by what an earlier run of the agent said,
/// which has come late.
async fn enrol(
    link: Link,
    enrolment: Enrolment,
    mut assigned: watch::Receiver<Arc<Assignment>>,
    knows: watch::Sender<bool>,
    failed: watch::Sender<Option<String>>,
) {
    loop {
        match link.propose(Act::Enrol(enrolment.clone()), Duration::from_secs(5)).await {
            Ok((_, Reply::Refused(Refusal::AgentTooOld { knows, at, .. }))) => {
                failed.send_replace(Some(Outgrown { knows, at }.to_string()));
                return;
            }
            Ok((_, Reply::Refused(refusal))) => {
                error!(%refusal, "the fleet does not take this host; remove the old one with `deployinator hosts remove HOST --reason WHY`, or give this one another name");
                tokio::time::sleep(Duration::from_secs(5)).await;
                continue;
            }
            Ok((revision, _)) => {
                knows.send_replace(true);
                let again = |now: &Arc<Assignment>| now.asks_who(link.proposer(), revision);
                if assigned.wait_for(again).await.is_err() {
                    return;
                }
            }
            Err(error) => tracing::debug!(error = %Chain(&error), "enrol"),
        }
        tokio::time::sleep(ENROL_PAUSE).await;
    }
}

/// A node whose store failed never comes back; an agent without one would only look well.
async fn watch_node(node: Node<Fleet>, failed: watch::Sender<Option<String>>) {
    let mut group = node.status();
    let stopped = group.wait_for(|now| now.role == Role::Stopped).await;
    let why = stopped.ok().and_then(|now| now.failure.clone());
    let why = why.map(|why| format!("the Raft node stopped: {why}"));
    if let Some(why) = node.outgrown().map(str::to_owned).or(why) {
        failed.send_replace(Some(why));
    }
}

/// Ends the agent when one of its tasks panics: started again it goes on from what it wrote down, which is better than half an agent.
async fn watch_tasks(mut tasks: JoinSet<()>, failed: watch::Sender<Option<String>>) {
    while let Some(ended) = tasks.join_next().await {
        if let Err(error) = ended
            && error.is_panic()
        {
            failed.send_replace(Some(format!("a task of the agent panicked: {error}")));
        }
    }
}

/// Does something once the fleet has taken this host.
async fn once(mut taken: watch::Receiver<bool>, then: impl Future<Output = ()>) {
    if taken.wait_for(|taken| *taken).await.is_ok() {
        then.await;
    }
}

async fn send_sightings(
    link: Link,
    leadership: Leadership,
    seen: Sights,
    roles: String,
    moved: Arc<Notify>,
    interval: Duration,
) {
    loop {
        let now =
            seen.iter().filter_map(|(service, seen)| Some((service.clone(), seen.borrow().clone()?.into())));
        let now: Seen = now.collect();
        // A leader needs no connection to itself.
        if leadership.hear(link.host(), now.clone(), Setup { roles: roles.clone(), ahead_ms: Some(0) }) {
            link.channels().give_up_unused();
        } else {
            match serde_json::to_vec(&now) {
                Ok(sightings) => {
                    if let Err(redirect) = link.sight(&sightings, &roles).await {
                        tracing::trace!(why = redirect.why, "sighting not delivered");
                    }
                }
                Err(error) => error!(%error, "write down a sighting"),
            }
        }
        tokio::select! {
            () = clock::tick(interval) => (),
            () = moved.notified() => (),
        }
    }
}
