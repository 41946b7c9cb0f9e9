//! Starts this host as a member of a cluster: its Raft node, its host machines, and whatever it does beside them.

use std::{
    path::PathBuf,
    sync::{Arc, Mutex},
};

use model::{
    ClusterId, HostId,
    fleet::{Assignment, Fleet},
};
use raft::{Dial, Node, OpenError, Options, Role, Timers};
use tokio::{
    sync::{Notify, watch},
    task::JoinSet,
};
use tracing::info;

use crate::{
    cluster::{
        address_changes::AddressChanges,
        assignments, enrolment,
        link::{Link, LinkDeps},
        status_reports,
    },
    context::{AgentHandle, Context, Membership},
    host_of, leader, node_id,
    services::{RunningServices, ServiceError, Services, termination},
    trust::keys,
};

/// Why this host could not be started as a member of a cluster.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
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
/// See [`JoinError`].
pub(crate) async fn start(handle: &AgentHandle, cluster: &ClusterId) -> Result<Arc<Membership>, JoinError> {
    let context = handle.shared().clone();
    let membership = handle.get_or_start(async || begin(context, cluster.clone()).await).await?;
    if membership.link.cluster() != cluster {
        return Err(JoinError::AnotherCluster {
            ours: membership.link.cluster().clone(),
            theirs: cluster.clone(),
        });
    }
    Ok(membership)
}

async fn begin(context: Arc<Context>, cluster: ClusterId) -> Result<Membership, JoinError> {
    let Context { settings, peers, connections, leadership, tasks: runner, .. } = &*context;
    let host = &settings.agent.host;
    let node = open_node(&context, &cluster).await?;
    info!(%cluster, node = %node.status().borrow().node, "in the cluster");
    let deps = LinkDeps {
        me: settings.agent.advertise,
        peers: peers.clone(),
        connections: connections.clone(),
        requests: context.requests.clone(),
        leadership: leadership.clone(),
    };
    let link = Link::new(host.clone(), context.proposer.clone(), cluster, node.clone(), deps);
    let (assign, assigned) = watch::channel(Arc::new(Assignment::default()));
    let (knows, enrolled) = watch::channel(false);
    let mut tasks = JoinSet::new();
    let moved = Arc::new(Notify::new());
    let (roster, running) = watch::channel(RunningServices::new());
    let services = Services {
        context: context.clone(),
        link: link.clone(),
        assignments: assigned.clone(),
        moved: moved.clone(),
        roster,
    };
    let services = services.start()?;
    tasks.spawn(runner.run("services".into(), |_| services));
    tasks.spawn(runner.run("enrolment".into(), |task| {
        enrolment::enrol(task, context.clone(), link.clone(), running.clone(), assigned.clone(), knows)
    }));
    // A second host of the same name is refused. Until the fleet has accepted this one, it must not act or report under that name.
    tasks.spawn(runner.run("termination".into(), |task| {
        once(
            enrolled.clone(),
            termination::run(task, context.clone(), link.clone(), assigned, running.clone()),
        )
    }));
    tasks.spawn(runner.run("assignments".into(), |_| {
        once(enrolled.clone(), assignments::assignments(link.clone(), assign))
    }));
    tasks.spawn(runner.run("status reports".into(), |task| {
        once(enrolled.clone(), status_reports::send(task, context.clone(), link.clone(), running, moved))
    }));
    tasks.spawn(runner.run("raft watchdog".into(), |_| watch_node(node.clone(), context.failed.clone())));
    tasks.spawn(runner.run("leadership".into(), |_| leader::run(context.clone(), link.clone())));
    if let Some(trust) = &context.trust {
        tasks.spawn(runner.run("keys".into(), |_| keys::keep(trust.clone(), link.clone())));
    }
    let predecessors = context.predecessors.clone();
    Ok(Membership { peer: node.peer(), link, enrolled, predecessors, tasks: Mutex::new(tasks) })
}

async fn open_node(context: &Context, cluster: &ClusterId) -> Result<Node<Fleet>, JoinError> {
    let Context { settings, state, connections, .. } = context;
    let timers = &settings.timers;
    let node = node_id(&settings.agent.host, &state.state().simple().to_string());
    let node = node.expect("a host name and a UUID make a valid node id");
    let timers = Timers {
        heartbeat: timers.heartbeat,
        election_min: timers.election_min,
        election_max: timers.election_max,
        ..Timers::default()
    };
    let connections = connections.clone();
    let moves = AddressChanges::find(context).await;
    let dial: Dial = Arc::new(move |node, address, waits| {
        let host = host_of(node.as_str());
        Ok(connections.connect(moves.address(host.as_ref(), address), host, waits))
    });
    let had_file = state.had_raft(cluster);
    let options = Options {
        had_file,
        timers,
        dial,

        ..Options::new(node, cluster.clone(), state.raft(cluster, !context.predecessors.is_empty()))
    };
    let opened = Node::open(options).await.map_err(|source| {
        let (cluster, host) = (cluster.clone(), settings.agent.host.clone());
        match source {
            OpenError::Damaged { .. } | OpenError::Gone { .. } => {
                JoinError::Lost { cluster, host, dir: state.path().to_owned(), source: source.into() }
            }
            source => JoinError::Node { cluster, source },
        }
    })?;
    // Before it promises anything.
    state.note_raft(cluster).map_err(ServiceError::from)?;
    Ok(opened)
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

/// Does something once the fleet has taken this host.
async fn once(mut taken: watch::Receiver<bool>, then: impl Future<Output = ()>) {
    if taken.wait_for(|taken| *taken).await.is_ok() {
        then.await;
    }
}
