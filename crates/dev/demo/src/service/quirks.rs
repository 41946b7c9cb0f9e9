//! Flags that make the service misbehave, and its `sd_notify` support.

use std::{
    env,
    fs::File,
    io,
    io::Write as _,
    os::{
        fd::AsFd as _,
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram},
    },
    process::{Command, Stdio},
    time::Duration,
};

use clap::{Args, builder::FalseyValueParser};

/// The variable with the address of the `sd_notify` socket.
const SOCKET: &str = "NOTIFY_SOCKET";
/// The flag and the variable that enable [`Quirks::fork`].
const FORK: (&str, &str) = ("--fork", "DEMO_FORK");

/// Optional misbehaviour, for tests.
#[derive(Debug, Clone, Default, Args)]
pub struct Quirks {
    /// Restart in the background, and exit with 0.
    #[arg(long, env = "DEMO_FORK", value_parser = FalseyValueParser::new())]
    pub fork: bool,
    /// Ignore SIGTERM.
    #[arg(long, env = "DEMO_IGNORE_TERM", value_parser = FalseyValueParser::new())]
    pub ignore_term: bool,
    /// Install no SIGTERM handler, so that the signal aborts in-flight requests.
    #[arg(long, env = "DEMO_DIE_ON_TERM", value_parser = FalseyValueParser::new())]
    pub die_on_term: bool,
    /// Number of long-running orphan processes to start. Every second one gets its own session.
    #[arg(long, env = "DEMO_GRANDCHILDREN", default_value_t = 0, value_name = "COUNT")]
    pub grandchildren: u32,
    /// Number of bytes to write to standard output as fast as possible.
    #[arg(long, env = "DEMO_SPEW_BYTES", default_value_t = 0, value_name = "BYTES")]
    pub spew_bytes: u64,
    /// Close the port after this delay, but keep running.
    #[arg(long, env = "DEMO_CLOSE_MS", value_name = "MS")]
    pub close_ms: Option<u64>,
    /// Delay between listening and sending READY=1, if NOTIFY_SOCKET is set.
    #[arg(long, env = "DEMO_READY_MS", default_value_t = 0, value_name = "MS")]
    pub ready_ms: u64,
}

impl Quirks {
    /// Spawns this program again without `--fork`. The caller must then exit.
    pub fn daemonize(&self) -> io::Result<()> {
        let arguments = env::args_os().skip(1).filter(|argument| argument != FORK.0);
        Command::new(env::current_exe()?).args(arguments).env_remove(FORK.1).spawn().map(drop)
    }

    /// Starts the orphan processes and the output flood, if requested.
    pub fn begin(&self) -> io::Result<()> {
        for number in 0..self.grandchildren {
            let session = if number % 2 == 0 { "" } else { "setsid " };
            let line = format!("({session}sleep 1000000 &)");
            Command::new("sh").args(["-c", &line]).stdin(Stdio::null()).status()?;
        }
        if self.spew_bytes > 0 {
            let bytes = self.spew_bytes;
            std::thread::spawn(move || spew(bytes));
        }
        Ok(())
    }

    /// Resolves after `close_ms`, or never if that is unset.
    pub async fn closing(&self) {
        match self.close_ms {
            Some(ms) => tokio::time::sleep(Duration::from_millis(ms)).await,
            None => std::future::pending().await,
        }
    }

    /// Reports readiness after `ready_ms`.
    pub async fn report_ready(&self) {
        notify("STATUS=warming up");
        tokio::time::sleep(Duration::from_millis(self.ready_ms)).await;
        notify("READY=1\nSTATUS=");
    }
}

/// Sends an `sd_notify` message. Does nothing if `NOTIFY_SOCKET` is unset.
pub fn notify(message: &str) {
    let Ok(address) = env::var(SOCKET) else { return };
    let send = || {
        let address = match address.strip_prefix('@') {
            Some(name) => SocketAddr::from_abstract_name(name)?,
            None => SocketAddr::from_pathname(&address)?,
        };
        UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address)
    };
    if let Err(error) = send() {
        eprintln!("send notification {message:?}: {error}");
    }
}

/// Writes numbered lines, so that a reader can detect gaps.
fn spew(bytes: u64) {
    // Use a duplicate descriptor, so that other threads do not wait for the stdout lock.
    let Ok(output) = io::stdout().as_fd().try_clone_to_owned() else { return };
    let mut output = io::BufWriter::with_capacity(1 << 16, File::from(output));
    let mut written = 0;
    let mut number = 0_u64;
    while written < bytes {
        let line = format!("{number:012} {:=<50}\n", "");
        if output.write_all(line.as_bytes()).is_err() {
            return;
        }
        written += line.len() as u64;
        number += 1;
    }
    // A failure means that the reader is gone.
    let _ = output.flush();
}
