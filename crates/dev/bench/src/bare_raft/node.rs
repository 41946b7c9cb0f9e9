//! A bare Raft node that reads requests from stdin and writes responses to stdout.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::PathBuf,
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use clap::Args;
use model::Revision;
use raft::{Machine, Node, NodeId, Role};
use serde::{Deserialize, Serialize};
use tonic::transport::{Server, server::TcpIncoming};

/// The response of a node that is not the leader.
pub(super) const NOT_LEADER: &str = "follows";
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The size of each command, similar to that of a report or a plan.
const PAYLOAD_BYTES: usize = 400;

/// The arguments of a bare node.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// This node's name.
    #[arg(long)]
    name: String,
    /// All members, as NAME=ADDRESS.
    #[arg(long, value_delimiter = ',')]
    members: Vec<String>,
    /// The state directory.
    #[arg(long)]
    dir: PathBuf,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct NoopMachine;

impl Machine for NoopMachine {
    type Command = String;
    type Reply = ();
    fn apply(&mut self, _: Revision, _: &String) {}
}

/// Runs until its standard input ends.
pub(crate) fn run(options: &Options) -> ExitCode {
    match serve(options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bench: node {}: {error:#}", options.name);
            ExitCode::FAILURE
        }
    }
}

fn serve(options: &Options) -> Result<()> {
    // As many threads as an agent has.
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.context("start")?;
    let node = runtime.block_on(open(options))?;
    for line in std::io::stdin().lines() {
        let line = line.context("read a request")?;
        let (times, commits) = line.split_once(' ').context("expected TIMES COMMITS")?;
        let times = times.parse()?;
        let commits = commits.parse()?;
        // Run on a worker thread, as an agent's tasks do.
        let node = node.clone();
        let response = runtime.spawn(async move { time_commits(&node, times, commits).await });
        println!("{}", runtime.block_on(response)??);
    }
    runtime.block_on(node.halt());
    Ok(())
}

/// Starts the node and its server, and bootstraps the cluster.
async fn open(options: &Options) -> Result<Node<NoopMachine>> {
    let members = options.members.iter().map(|member| {
        let parts = member.split_once('=');
        let (name, address) =
            parts.with_context(|| format!("member {member} is not NAME=ADDRESS"))?;
        Ok((name.parse::<NodeId>()?, address.parse::<SocketAddr>()?))
    });
    let members: BTreeMap<NodeId, SocketAddr> = members.collect::<Result<_>>()?;
    let name: NodeId = options.name.parse().context("parse --name")?;
    let address = *members.get(&name).context("--members does not list this node")?;
    let node = raft::Options::new(
        name,
        "floor".parse().context("parse the cluster name")?,
        options.dir.clone(),
    );
    let node = Node::<NoopMachine>::open(node).await?;
    let incoming = TcpIncoming::bind(address).context("listen")?.with_nodelay(Some(true));
    tokio::spawn(Server::builder().add_service(node.peer_service()).serve_with_incoming(incoming));
    node.bootstrap(members).await?;
    Ok(node)
}

async fn time_commits(node: &Node<NoopMachine>, times: usize, commits: usize) -> Result<String> {
    if node.status().borrow().role != Role::Leader {
        return Ok(NOT_LEADER.to_owned());
    }
    let payload = "x".repeat(PAYLOAD_BYTES);
    let mut micros = Vec::new();
    for _ in 0..times {
        let began = Instant::now();
        for _ in 0..commits {
            node.propose(payload.clone(), COMMIT_TIMEOUT).await?;
        }
        micros.push(u64::try_from(began.elapsed().as_micros())?);
    }
    Ok(serde_json::to_string(&micros)?)
}
