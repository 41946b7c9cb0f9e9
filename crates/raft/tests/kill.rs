//! A process that is killed while it commits loses nothing that it acknowledged.

use std::{
    collections::BTreeMap,
    env,
    io::{BufRead as _, BufReader, Write as _},
    path::Path,
    process::{Child, Command, Stdio},
};

use crate::common::{CALL_TIMEOUT, Tally, TallyCommand, WAIT_TIMEOUT, id, wait_for};
use raft::{Compaction, Node, Options, Role};
use rand::RngExt as _;
use tempfile::TempDir;

/// The variable that passes the directory to the child process.
const DIRECTORY: &str = "RAFT_KILL_DIRECTORY";
const ROUNDS: usize = 10;

async fn open(dir: &Path) -> Node<Tally> {
    let mut options = Options::new(id("a"), "blue".parse().unwrap(), dir.to_owned());
    // Compact often, so that some kills hit a snapshot or a purge.
    options.compaction = Compaction { every: 25, keep: 5 };
    let node = Node::open(options).await.unwrap();
    if !node.is_initialised().await.unwrap() {
        node.bootstrap(BTreeMap::from([(id("a"), "127.0.0.1:9".parse().unwrap())])).await.unwrap();
    }
    wait_for(node.status(), "the only node leads", |status| status.role == Role::Leader).await;
    node
}

/// Commits until it is killed, and prints the sum after each commit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "helper process"]
async fn child_that_commits() {
    let Some(dir) = env::var_os(DIRECTORY) else { return };
    let node = open(Path::new(&dir)).await;
    loop {
        let (_, sum) = node.propose(TallyCommand::Add(1), CALL_TIMEOUT).await.unwrap();
        writeln!(std::io::stdout(), "sum {sum}").unwrap();
    }
}

/// Kills the child on drop, so that a failing test does not leak it.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Starts a child, kills it after `acknowledgements` commits, and returns the last sum that it
/// printed.
fn run_and_kill(dir: &Path, acknowledgements: usize) -> u64 {
    let mut command = Command::new(env::current_exe().unwrap());
    command
        .args(["--exact", "kill::child_that_commits", "--ignored", "--nocapture"])
        .env(DIRECTORY, dir);
    let mut child = KillOnDrop(command.stdout(Stdio::piped()).spawn().unwrap());
    let lines = BufReader::new(child.0.stdout.take().unwrap()).lines();
    let mut sums =
        lines.map_while(Result::ok).filter_map(|line| line.strip_prefix("sum ")?.parse().ok());
    let last_sum =
        sums.by_ref().take(acknowledgements).last().expect("the child acknowledged nothing");
    child.0.kill().unwrap();
    sums.last().unwrap_or(last_sum)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acknowledged_commit_is_lost_to_sigkill() {
    let dir = TempDir::new().unwrap();
    let mut before = 0;
    for round in 0..ROUNDS {
        let acknowledgements = rand::rng().random_range(1..120);
        let path = dir.path().to_owned();
        let killed = tokio::task::spawn_blocking(move || run_and_kill(&path, acknowledgements));
        let acknowledged =
            tokio::time::timeout(WAIT_TIMEOUT, killed).await.expect("the child hangs").unwrap();
        assert!(acknowledged > before, "round {round} started from an older state");

        let node = open(dir.path()).await;
        assert!(node.confirm_leader(CALL_TIMEOUT).await);
        let state = node.state().borrow().clone();
        assert!(
            state.sum >= acknowledged,
            "round {round}: {acknowledged} acknowledged, {} found",
            state.sum
        );
        assert_eq!(state.sum, state.applied, "round {round}: a commit was applied twice");
        before = state.sum;
        node.shutdown().await;
    }
}
