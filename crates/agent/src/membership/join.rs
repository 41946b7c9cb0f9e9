//! Starts this host in a cluster: its Raft node, its services and its background tasks.

use std::{
    path::PathBuf,
    sync::{Arc, Mutex},
};

use model::{
    ClusterId, HostId, Revision,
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
        assignments,
        link::{Link, LinkDeps},
    },
    context::Context,
    distribution::{Distribution, spares},
    host_of, leader,
    membership::{
        address_changes::AddressChanges,
        checkpoints, enrolment,
        handle::{AgentHandle, Membership},
        recovery::{moved_data, outdated_voter, survey},
        status_reports,
    },
    node_id, notifications,
    services::{
        RunningServices, ServiceError, Services, data_stops, first_policy::FirstPolicies,
        host_termination, jobs, launch_hook,
    },
    trust::keys,
};

#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    /// The Raft file could not be opened.
    #[error("start the Raft node of cluster {cluster}")]
    Node { cluster: ClusterId, source: OpenError },
    /// The Raft file is damaged or missing. The node's votes are lost, so it must not restart under
    /// the same identity.
    #[error(
        "this host's Raft state for cluster {cluster} is lost; its services keep running. Run this on {host}, which keeps its services, secrets and data: `deployinatord reset-cluster --state-dir {}`",
        dir.display()
    )]
    Lost {
        cluster: ClusterId,
        host: HostId,
        /// The state directory.
        dir: PathBuf,
        source: Box<OpenError>,
    },
    /// The Raft file is of a cluster that this host never finished joining.
    #[error(
        "this host began to join cluster {ours}, but the other hosts are now in {theirs}. To join them, run this here, which keeps services, secrets and data: `deployinatord reset-cluster --state-dir {}`",
        dir.display()
    )]
    Abandoned { ours: ClusterId, theirs: ClusterId, dir: PathBuf },
    /// The host's saved state could not be read or written.
    #[error(transparent)]
    Service(#[from] ServiceError),
    #[error("this agent is in cluster {ours}, not in {theirs}")]
    AnotherCluster { ours: ClusterId, theirs: ClusterId },
}

/// Starts this host in `cluster`. Later calls return the existing membership.
pub(crate) async fn start(
    handle: &AgentHandle,
    cluster: &ClusterId,
) -> Result<Arc<Membership>, JoinError> {
    let context = handle.shared().clone();
    let membership =
        handle.get_or_start(async || start_membership(context, cluster.clone()).await).await?;
    if membership.link.cluster() != cluster {
        return Err(JoinError::AnotherCluster {
            ours: membership.link.cluster().clone(),
            theirs: cluster.clone(),
        });
    }
    Ok(membership)
}

async fn start_membership(
    context: Arc<Context>,
    cluster: ClusterId,
) -> Result<Membership, JoinError> {
    let Context { settings, peers, connections, leadership, tasks: runner, .. } = &*context;
    let host = &settings.agent.host;
    let is_restart = context.state.had_raft(&cluster);
    if is_restart {
        checkpoints::record_cluster(&context, &cluster);
    } else {
        checkpoints::prepare_to_join(&context).map_err(ServiceError::from)?;
    }
    let node = open_node(&context, &cluster).await?;
    info!(%cluster, node = %node.status().borrow().node, "started in the cluster");
    let deps = LinkDeps {
        own_address: settings.agent.advertise,
        peers: peers.clone(),
        connections: connections.clone(),
        on_successor: context.on_successor.clone(),
        leadership: leadership.clone(),
    };
    let link = Link::new(host.clone(), context.proposer.clone(), cluster, node.clone(), deps);
    let (assignment_sender, received) = watch::channel(Arc::new(Assignment::default()));
    let (obeyed, assignment_receiver) = watch::channel(Arc::new(Assignment::default()));
    let (set_enrolled, enrolled) = watch::channel(None);
    let mut tasks = JoinSet::new();
    // In a fleet of two, this host may be the only voter, and could commit on its own even if the
    // other host has rebuilt the cluster in the meantime, or has a newer log. Block proposals until
    // that has been checked.
    if is_restart && peers.members().len() == 2 {
        let guard = link.block_proposals().await;
        let context = context.clone();
        let link = link.clone();
        tasks.spawn(async move {
            survey::wait_if_replaced(context.clone(), link.cluster().clone()).await;
            outdated_voter::compare_logs(&context, &link).await;
            drop(guard);
        });
    }
    tasks
        .spawn(runner.run("log comparison".into(), |_| {
            outdated_voter::watch(context.clone(), link.clone())
        }));
    tasks.spawn(runner.run("moved data".into(), |_| {
        moved_data::watch(
            context.clone(),
            link.clone(),
            enrolled.clone(),
            assignment_receiver.clone(),
        )
    }));
    tasks.spawn(runner.run("checkpoints".into(), |task| {
        checkpoints::run(task, context.clone(), link.clone(), received, obeyed)
    }));
    let status_changed = Arc::new(Notify::new());
    let (running_sender, running) = watch::channel(RunningServices::new());
    let distribution = Distribution::new(context.clone(), link.clone());
    tasks.spawn(runner.run("spare releases".into(), |task| {
        spares::run(task, distribution.clone(), assignment_receiver.clone())
    }));
    tasks.spawn(runner.run("secrets".into(), |task| {
        crate::secrets::run(task, context.clone(), link.clone(), assignment_receiver.clone())
    }));
    let services = Services {
        distribution: distribution.clone(),
        context: context.clone(),
        link: link.clone(),
        assignments: assignment_receiver.clone(),
        status_changed: status_changed.clone(),
        running_services: running_sender,
    };
    let started = services.clone().start()?;
    tasks.spawn(runner.run("services".into(), |_| started));
    tasks.spawn(runner.run("jobs".into(), |task| jobs::run(task, services.clone())));
    tasks.spawn(runner.run("system".into(), |_| crate::system::run(services.clone())));
    tasks.spawn(
        runner.run("data transfers".into(), |task| {
            data_stops::admit_abandoned(task, services.clone())
        }),
    );
    tasks.spawn(runner.run("enrolment".into(), |task| {
        enrolment::enrol(
            task,
            context.clone(),
            link.clone(),
            running.clone(),
            assignment_receiver.clone(),
            set_enrolled,
        )
    }));
    tasks.spawn(notifications::warn_below_level(context.clone(), assignment_receiver.clone()));
    // The fleet rejects a second host with the same name, so this host must not act or report until
    // it is enrolled.
    tasks.spawn(runner.run("launch hook".into(), |_| {
        after_enrolment(
            enrolled.clone(),
            launch_hook::run(context.clone(), distribution.clone(), assignment_receiver.clone()),
        )
    }));
    tasks.spawn(runner.repeat(FirstPolicies::new(context.clone(), link.clone())));
    tasks.spawn(runner.run("termination".into(), |task| {
        after_enrolment(
            enrolled.clone(),
            host_termination::run(
                task,
                context.clone(),
                link.clone(),
                distribution.clone(),
                assignment_receiver.clone(),
                running.clone(),
                |settings, message| Box::pin(notifications::send_from_host(settings, message)),
            ),
        )
    }));
    tasks.spawn(runner.run("assignments".into(), |_| {
        let failed = context.failed.clone();
        assignments::assignments(link.clone(), enrolled.clone(), assignment_sender, failed)
    }));
    tasks.spawn(runner.run(status_reports::TASK.into(), |task| {
        after_enrolment(
            enrolled.clone(),
            status_reports::send(
                task,
                context.clone(),
                link.clone(),
                running.clone(),
                assignment_receiver.clone(),
                status_changed,
            ),
        )
    }));
    tasks.spawn(
        runner.run("raft watchdog".into(), |_| watch_node(node.clone(), context.failed.clone())),
    );
    tasks.spawn(runner.run("leadership".into(), |_| {
        leader::run(context.clone(), link.clone(), distribution.clone())
    }));
    if let Some(trust) = &context.trust {
        tasks.spawn(runner.run("keys".into(), |_| keys::maintain(trust.clone(), link.clone())));
    }
    let predecessors = context.predecessors.clone();
    Ok(Membership {
        peer: node.peer(),
        link,
        distribution,
        services: running,
        runners: services,
        enrolled,
        predecessors,
        context: context.clone(),
        tasks: Mutex::new(tasks),
    })
}

async fn open_node(context: &Context, cluster: &ClusterId) -> Result<Node<Fleet>, JoinError> {
    let Context { settings, state, connections, .. } = context;
    let timers = &settings.timers;
    let node = node_id(&settings.agent.host, &state.uuid().simple().to_string());
    let node = node.expect("a host name and a UUID make a valid node id");
    let timers = Timers {
        heartbeat: timers.heartbeat,
        election_min: timers.election_min,
        election_max: timers.election_max,
        ..Timers::default()
    };
    let connections = connections.clone();
    let address_changes = AddressChanges::find(context).await;
    let dial: Dial = Arc::new(move |node, address, configure| {
        let host = host_of(node.as_str());
        Ok(connections.connect(address_changes.address(host.as_ref(), address), host, configure))
    });
    let had_file = state.had_raft(cluster);
    let options = Options {
        had_file,
        restarted_at: had_file.then(host::clock::wall),
        timers,
        dial,

        ..Options::new(node, cluster.clone(), state.raft(cluster, !context.predecessors.is_empty()))
    };
    let opened = Node::open(options).await.map_err(|source| {
        let cluster = cluster.clone();
        let host = settings.agent.host.clone();
        match source {
            OpenError::Damaged { .. } | OpenError::Gone { .. } => JoinError::Lost {
                cluster,
                host,
                dir: state.path().to_owned(),
                source: source.into(),
            },
            OpenError::OtherCluster { found, .. } if !had_file => {
                JoinError::Abandoned { ours: found, theirs: cluster, dir: state.path().to_owned() }
            }
            source => JoinError::Node { cluster, source },
        }
    })?;
    // Record that the file exists before the node votes or accepts entries.
    state.record_raft(cluster).map_err(ServiceError::from)?;
    Ok(opened)
}

/// Stops the agent when the Raft node stops. A node whose store failed never recovers, and the
/// agent would only appear healthy.
async fn watch_node(node: Node<Fleet>, failed: watch::Sender<Option<String>>) {
    let mut status = node.status();
    let stopped = status.wait_for(|status| status.role == Role::Stopped).await;
    let why = stopped.ok().and_then(|status| status.failure.clone());
    let why = why.map(|why| format!("the Raft node stopped: {why}"));
    if let Some(why) = node.unsupported_reason().map(str::to_owned).or(why) {
        failed.send_replace(Some(why));
    }
}

/// Runs `then` once the fleet has accepted this host.
async fn after_enrolment(
    mut enrolled: watch::Receiver<Option<Revision>>,
    then: impl Future<Output = ()>,
) {
    if enrolled.wait_for(Option::is_some).await.is_ok() {
        then.await;
    }
}
