//! The responder's process: its sockets, the agent's requests, and the handover to a newer program.

use std::{
    fs, io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::{fs::MetadataExt, process::CommandExt},
    },
    path::Path,
    process::Command,
    time::Duration,
};

use tokio::{
    net::{TcpListener, UnixListener, UnixStream},
    sync::mpsc,
    task::JoinSet,
    time::{interval, timeout},
};

use super::{
    SOCKET,
    http::Shared,
    protocol::{self, Action, Reply, Request},
    state::State,
};
use crate::socket::SocketPath;

/// The variable in which a responder passes its state to the program that replaces it.
const HANDOVER: &str = "DEPLOYINATOR_RESPONDER_STATE";
/// The kernel limits a variable to 128 KiB. A larger state is dropped, and the successor restarts
/// its counts.
const HANDOVER_LIMIT_BYTES: usize = 120 << 10;
/// How long in-flight checks may take to finish before a handover. New checks wait in the listen
/// backlog.
const HANDOVER_GRACE: Duration = Duration::from_millis(500);
/// How often the responder checks that its directory still exists.
const RETIREMENT_POLL: Duration = Duration::from_secs(1);

/// Runs the responder in `dir`, with the listening socket on standard input. Returns when the agent
/// tells it to exit, or when its directory is removed.
///
/// # Errors
/// Standard input is not a socket, or the control socket cannot be created.
pub fn run(dir: &Path) -> io::Result<()> {
    // This fails only if the process already leads a session, as it does after a handover.
    let _ = rustix::process::setsid();
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(serve(dir))
}

async fn serve(dir: &Path) -> io::Result<()> {
    let listener = std::net::TcpListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    let listen = listener.local_addr()?;
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    let (control, inode) = bind_control(dir)?;
    let handed_over =
        std::env::var(HANDOVER).ok().and_then(|state| serde_json::from_str(&state).ok());
    let mut shared = handed_over.map(Shared::new);
    let (sender, mut requests) = mpsc::unbounded_channel();
    let mut checks = JoinSet::new();
    let mut retirement = interval(RETIREMENT_POLL);
    loop {
        let accept = async {
            match &shared {
                Some(shared) => Shared::accept(shared, &listener, &mut checks).await,
                // Do not accept checks until the agent's first request has delivered the settings.
                None => std::future::pending().await,
            }
        };
        let (Request { settings, action }, mut stream) = tokio::select! {
            () = accept => continue,
            Ok((stream, _)) = control.accept() => {
                tokio::spawn(read_request(stream, sender.clone()));
                continue;
            }
            _ = retirement.tick() => match fs::metadata(dir.join(SOCKET)) {
                Ok(socket) if socket.ino() != inode => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                _ => continue,
            },
            Some(request) = requests.recv() => request,
        };
        let shared =
            shared.get_or_insert_with(|| Shared::new(State::open(dir, listen, settings.clone())));
        shared.state().settings = settings;
        let reply = apply(shared, &action);
        // If the agent has exited, it repeats the request after its restart.
        let _ = protocol::send(&mut stream, &reply).await;
        match action {
            Action::Exit => return fs::remove_file(dir.join(SOCKET)),
            Action::Replace(program) => {
                let _ =
                    timeout(HANDOVER_GRACE, async { while checks.join_next().await.is_some() {} })
                        .await;
                let error = hand_over(shared, &program, dir, &listener);
                eprintln!(
                    "cannot run {}, so this program keeps answering: {error}",
                    program.display()
                );
            }
            _ => (),
        }
    }
}

/// Binds the control socket, and returns it with its inode. Any existing socket is stale, because
/// this process holds the check port.
fn bind_control(dir: &Path) -> io::Result<(UnixListener, u64)> {
    let _ = fs::remove_file(dir.join(SOCKET));
    let bind = || UnixListener::bind(SocketPath::named(dir, SOCKET)?.path());
    let control = atomicfile::reserve::retry(&dir.join(SOCKET), bind)?;
    Ok((control, fs::metadata(dir.join(SOCKET))?.ino()))
}

/// Reads a request without a timeout, because the agent keeps an idle connection open to detect
/// this process's exit.
async fn read_request(
    mut stream: UnixStream,
    requests: mpsc::UnboundedSender<(Request, UnixStream)>,
) {
    if let Ok(request) = protocol::receive(&mut stream).await {
        let _ = requests.send((request, stream));
    }
}

fn apply(shared: &Shared, action: &Action) -> Reply {
    let mut state = shared.state();
    match action {
        Action::Admit(port) => {
            state.admit(*port);
            shared.probes.discard_success(*port);
        }
        Action::Drain(port) => state.drain(*port)?,
        Action::Forget(port) => state.forget(*port),
        Action::Probed { port, failure } => state.record_probe(*port, failure.clone()),
        Action::TimedOut(port) => state.record_timeout(*port),
        Action::Outage { others_serve } => state.record_outage(*others_serve),
        Action::Report | Action::Replace(_) | Action::Exit => (),
    }
    state.save();
    Ok(state.report())
}

/// Replaces this process with `program`, passing on the state. Returns only on failure.
fn hand_over(shared: &Shared, program: &Path, dir: &Path, listener: &TcpListener) -> io::Error {
    let socket: OwnedFd = match listener.as_fd().try_clone_to_owned() {
        Ok(socket) => socket,
        Err(error) => return error,
    };
    let state = serde_json::to_string(&*shared.state())
        .ok()
        .filter(|state| state.len() < HANDOVER_LIMIT_BYTES);
    command(program, dir, socket).envs(state.map(|state| (HANDOVER, state))).exec()
}

/// The command that runs a responder.
pub(super) fn command(program: &Path, dir: &Path, listener: OwnedFd) -> Command {
    let mut command = Command::new(program);
    command.args(["responder", "--dir"]).arg(dir).env_clear().current_dir("/").stdin(listener);
    command
}
