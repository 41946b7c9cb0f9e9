//! Starts this host as a member of a cluster: its Raft node, its host machines, and whatever it does beside them.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use model::{
    ClusterId, HostId, ServiceName,
    fleet::{Act, Assignment, Declaration, Enrolment, Fleet, Outgrown, Refusal, Reply, supported_level},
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
    durable::FileError,
    feed, host_of, keys,
    leader::{self, Seen, Setup},
    leaving,
    link::{Link, LinkDeps},
    moved::{self, Moves},
    node_id, people,
    recovery::spread,
    services::{self, Roster, Running, ServiceError, Services},
    shell, state,
};

/// Pause between two tries to enrol.
const ENROL_PAUSE: Duration = Duration::from_millis(500);

/// Time between two comparisons of this host with its configuration files.
const NOTICES_INTERVAL: Duration = Duration::from_secs(2);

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
    let Parts { settings, members, channels, leadership, stop, .. } = &*parts;
    let host = &settings.agent.host;
    let node = open_node(&parts, &cluster).await?;
    info!(%cluster, node = %node.status().borrow().node, "in the cluster");
    let deps = LinkDeps {
        me: settings.agent.advertise,
        members: members.clone(),
        channels: channels.clone(),
        requests: parts.requests.clone(),
        leadership: leadership.clone(),
    };
    let link = Link::new(host.clone(), parts.proposer.clone(), cluster, node.clone(), deps);
    let (assign, assigned) = watch::channel(Arc::new(Assignment::default()));
    let (knows, enrolled) = watch::channel(false);
    let mut tasks = JoinSet::new();
    let moved = Arc::new(Notify::new());
    let (roster, running) = watch::channel(Roster::new());
    let services = Services {
        parts: parts.clone(),
        link: link.clone(),
        assignments: assigned.clone(),
        moved: moved.clone(),
        roster,
    };
    tasks.spawn(services.start()?);
    // A second host of the same name is refused; until the fleet has taken this one, it neither acts nor speaks in that name.
    let leaving = leaving::run(parts.clone(), link.clone(), assigned.clone(), running.clone());
    tasks.spawn(once(enrolled.clone(), leaving));
    let (taken, with) = (enrolled.clone(), link.clone());
    tasks.spawn(once(taken, async move { feed::assignments(with, assign).await }));
    tasks.spawn(once(enrolled.clone(), send_sightings(parts.clone(), link.clone(), running.clone(), moved)));
    tasks.spawn(enrol(parts.clone(), link.clone(), running, assigned, knows));
    tasks.spawn(watch_node(node.clone(), parts.failed.clone()));
    let inventory = parts.inventory.clone();
    let deps = leader::PollerDeps {
        configuration: parts.configuration.clone(),
        store: parts.store.clone(),
        aws: parts.aws.clone(),
    };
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
    let moves = Moves::find(parts).await;
    let dial: Dial = Arc::new(move |node, address, waits| {
        let host = host_of(node.as_str());
        Ok(channels.connect(moves.address(host.as_ref(), address), host, waits))
    });
    let had_file = state.had_raft(cluster);
    let options = Options {
        had_file,
        timers,
        dial,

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

fn enrolment(parts: &Parts, declares: BTreeMap<ServiceName, Declaration>) -> Result<Enrolment, FileError> {
    let Parts { settings, state, .. } = parts;
    let read =
        |name: &ServiceName| Ok((name.clone(), shell::remembered(&state::ledger_of(&state.place_of(name)))?));
    let ledgers: BTreeMap<ServiceName, Ledger> =
        declares.keys().map(read).collect::<Result<_, FileError>>()?;
    let before = ledgers.iter().filter(|(_, ledger)| !ledger.migrated_before.is_empty());
    let before =
        before.map(|(name, ledger)| (name.clone(), ledger.migrated_before.iter().cloned().collect()));
    let migrated = ledgers.iter().filter_map(|(name, ledger)| Some((name.clone(), ledger.migrated()?)));
    Ok(Enrolment {
        host: settings.agent.host.clone(),
        state: state.state().simple().to_string(),
        address: settings.agent.advertise,
        zone: settings.agent.zone.clone(),
        declares,
        level: supported_level(),
        obeyed: ledgers.values().filter_map(Ledger::obeyed).max(),
        migrated: migrated.collect(),
        migrated_before: before.collect(),
    })
}

/// Tells the fleet who this host is: at each start, when its services change, and whenever the fleet does not know it, or goes by what an
/// earlier run of the agent said, which has come late.
async fn enrol(
    parts: Arc<Parts>,
    link: Link,
    mut running: watch::Receiver<Roster>,
    mut assigned: watch::Receiver<Arc<Assignment>>,
    knows: watch::Sender<bool>,
) {
    let failed = &parts.failed;
    loop {
        let declares = services::declarations(&running.borrow_and_update());
        let enrolment = match enrolment(&parts, declares.clone()) {
            Ok(enrolment) => enrolment,
            Err(error) => return drop(failed.send_replace(Some(Chain(&error).to_string()))),
        };
        match link.propose(Act::Enrol(enrolment), Duration::from_secs(5)).await {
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
                moved::note_enrolled(&parts);
                let goes_on = tokio::select! {
                    asked = async { assigned.wait_for(again).await.is_ok() } => asked,
                    changed = async { running.wait_for(|now| services::declarations(now) != declares).await.is_ok() } => changed,
                };
                if !goes_on {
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

fn own_setup(parts: &Parts, roster: &Roster) -> Setup {
    let (settings, credentials) =
        (parts.configuration.settings(), parts.trust.as_ref().map(|trust| &trust.credentials));
    let signed = settings.services.iter().filter(|(_, service)| service.signatures.is_some());
    Setup {
        roles: credentials.map(|_| people::digest(&settings)).unwrap_or_default(),
        notices: services::notices(parts, roster),
        ahead_ms: Some(0),
        keys: credentials.map(tls::Credentials::keys).unwrap_or_default(),
        expiries: credentials.map(tls::Credentials::expiries).unwrap_or_default(),
        signed_services: signed.map(|(name, _)| name.to_string()).collect(),
    }
}

async fn send_sightings(parts: Arc<Parts>, link: Link, running: watch::Receiver<Roster>, moved: Arc<Notify>) {
    let (interval, mut reloads) = (parts.settings.timers.sighting, parts.configuration.reloads());
    let (mut setup, mut looked) = (Setup::default(), None);
    loop {
        let is_reloaded = reloads.borrow_and_update().has_changed();
        if is_reloaded || looked.is_none_or(|at| NOTICES_INTERVAL <= clock::now().since(at)) {
            looked = Some(clock::now());
            setup = own_setup(&parts, &running.borrow().clone());
        }
        let seen = |(service, it): (&ServiceName, &Running)| {
            let mut seen = it.exit.seen.borrow().clone()?;
            seen.health.status =
                seen.health.status.map(|status| parts.masks.of(service).known().excerpt(&status));
            Some((service.clone(), seen.into()))
        };
        let now: Seen = running.borrow().iter().filter_map(seen).collect();
        // A leader needs no connection to itself.
        if parts.leadership.hear(link.host(), now.clone(), setup.clone()) {
            link.channels().give_up_unused();
        } else {
            match serde_json::to_vec(&now) {
                Ok(sightings) => {
                    if let Err(redirect) = link.sight(&sightings, &setup).await {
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
