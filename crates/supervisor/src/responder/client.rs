//! The agent's client for a responder. It starts the responder, keeps it running and sends it
//! requests.

use std::{
    collections::BTreeSet,
    fs::{self, DirBuilder, OpenOptions},
    io,
    net::SocketAddr,
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Mutex,
    time::{Duration, Instant},
};

use ports::{Fault, FaultKind, ProbeSpec, fault::Chain};
use tokio::{
    io::AsyncReadExt,
    net::{TcpListener, UnixStream},
    time::{sleep, timeout},
};

use super::{
    SOCKET, process,
    protocol::{self, Action, Reply, Report, Request, Settings, TargetState},
};
use crate::{client::replace::runs_other_executable, socket::SocketPath};

const LOG: &str = "responder.log";
/// A file that marks an adoption: the responder was first started for a service that was already
/// running, so the balancer may still use its previous health check. Removed once the balancer
/// checks the responder.
const ADOPTION_MARKER: &str = "adopting";
const CALL_TIMEOUT: Duration = Duration::from_secs(8);
/// How long to wait for a responder that is exiting or being replaced to release its port.
const PORT_WAIT: Duration = Duration::from_secs(2);
/// The longest time by which a broken responder may delay the agent's probes.
const PROBE_DELAY: Duration = Duration::from_millis(200);
/// One handover can interrupt a request twice: first on an accepted connection, then in the listen
/// backlog.
const RETRIES: u32 = 2;
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// How often the notices are refreshed, and a failed start is retried.
const REFRESH: Duration = Duration::from_secs(2);

/// The options of a [`ResponderClient`].
#[derive(Debug, Clone)]
pub struct Options {
    /// The responder's directory.
    pub dir: PathBuf,
    /// The responder's executable, which is run with the arguments `responder --dir DIR`.
    pub program: PathBuf,
    pub settings: Settings,
    /// How long a drain waits for in-flight requests.
    pub drain: Duration,
    /// The ports that the balancer must already check before a rollout. Excludes the second ports
    /// used by `beside`.
    pub required: Vec<u16>,
    /// Whether instances are updated separately, which requires each check to name its target.
    pub needs_names: bool,
    /// Whether `setup` has configured the balancer, so that each address in `from` is a front host
    /// with Caddy.
    pub is_site: bool,
}

/// A client for one service's responder. The first request starts the responder.
#[derive(Debug)]
pub struct ResponderClient {
    pub(super) options: Options,
    starting: tokio::sync::Mutex<()>,
    notices: Mutex<Vec<String>>,
    silent_sources: Mutex<Vec<String>>,
    /// The current value of `Settings::serving`.
    serving: Mutex<BTreeSet<u16>>,
    default_probe: Mutex<Option<ProbeSpec>>,
    domain: Mutex<Option<String>>,
}

/// Stops the responder in `dir`, if any, and deletes its stored targets.
pub fn retire(dir: &Path) {
    match fs::symlink_metadata(dir).and_then(|_| atomicfile::remove_tree(dir)) {
        Ok(()) => tracing::info!(dir = %dir.display(), "stopped the check responder"),
        Err(error) if error.kind() == io::ErrorKind::NotFound => (),
        Err(error) => {
            tracing::warn!(dir = %dir.display(), %error, "cannot stop the check responder");
        }
    }
}

impl ResponderClient {
    /// Creates a client without starting the responder.
    #[must_use]
    pub fn new(options: Options) -> Self {
        Self {
            serving: Mutex::new(options.settings.serving.clone()),
            options,
            starting: tokio::sync::Mutex::default(),
            notices: Mutex::default(),
            silent_sources: Mutex::default(),
            default_probe: Mutex::default(),
            domain: Mutex::default(),
        }
    }

    /// Starts the responder if needed. Replaces a running responder whose address or executable is
    /// outdated.
    ///
    /// # Errors
    /// The responder could not be started, or did not respond.
    pub async fn start(&self) -> Result<(), Fault> {
        let attempted = "start the check responder";
        let Options { program, settings, .. } = &self.options;
        let report = self.call(attempted, Action::Report).await?;
        if report.listen != settings.listen {
            // Test the new address before stopping the working responder. `AddrInUse` is expected
            // if the old and new addresses share a port and either is a wildcard.
            let addresses_overlap = report.listen.port() == settings.listen.port()
                && [report.listen, settings.listen].iter().any(|it| it.ip().is_unspecified());
            if let Err(error) = TcpListener::bind(settings.listen).await
                && (error.kind() != io::ErrorKind::AddrInUse || !addresses_overlap)
            {
                return Err(Fault::new(
                    FaultKind::Transient,
                    attempted,
                    cannot_listen(settings.listen, &error),
                ));
            }
            self.call(attempted, Action::Exit).await?;
            self.wait_for_exit().await;
            self.call(attempted, Action::Report).await?;
        } else if runs_other_executable(Some(report.pid.cast_signed()), program, program) {
            // Open an idle connection first. It closes when the handover happens.
            let idle = self.connect().await;
            self.call(attempted, Action::Replace(program.clone())).await?;
            let _ = timeout(PORT_WAIT, closed(idle)).await;
            self.call(attempted, Action::Report).await?;
            tracing::info!(program = %program.display(), "replaced the check responder");
        }
        Ok(())
    }

    /// Restarts the responder whenever it exits, and refreshes the [notices](Self::notices). Never
    /// returns.
    pub async fn keep_running(&self) {
        let mut is_started = false;
        loop {
            let started_at = Instant::now();
            let refreshed = async {
                if !is_started {
                    self.start().await?;
                    is_started = true;
                }
                self.call("start the check responder", Action::Report).await
            };
            let refreshed = refreshed.await;
            let silences = refreshed.iter().flat_map(|report| &report.silences);
            // Report a source that has never checked only if `setup` configured it. A `from` that
            // the user wrote may list networks that no balancer uses.
            let expected = silences.filter(|it| it.has_checked || self.options.is_site);
            *self.silent_sources.lock().expect("no panic under this lock") =
                expected.map(|it| it.source.clone()).collect();
            let (notices, is_running) = match refreshed {
                Ok(report) => (self.notices_of(&report), true),
                Err(fault) => (vec![format!("cannot {}", Chain(&fault))], false),
            };
            let before = std::mem::replace(
                &mut *self.notices.lock().expect("no panic under this lock"),
                notices.clone(),
            );
            if notices.len() != before.len() {
                notices.iter().for_each(|notice| tracing::warn!("this host {notice}"));
            }
            if is_running {
                self.wait_for_exit().await;
            }
            // A responder that keeps exiting must not be started in a tight loop.
            sleep(
                if is_running { RETRY_PAUSE * 5 } else { REFRESH }
                    .saturating_sub(started_at.elapsed()),
            )
            .await;
        }
    }

    /// Problems to show in `status`. Each is a phrase to append to the host's name.
    ///
    /// # Panics
    /// Only if the lock is poisoned, which cannot happen because no holder panics.
    pub fn notices(&self) -> Vec<String> {
        self.notices.lock().expect("no panic under this lock").clone()
    }

    /// The addresses and networks of the balancers whose checks are missing.
    ///
    /// # Panics
    /// Only if the lock is poisoned.
    pub fn silent_sources(&self) -> Vec<String> {
        self.silent_sources.lock().expect("no panic under this lock").clone()
    }

    /// The addresses and networks of all balancers that should send checks.
    pub fn sources(&self) -> Vec<String> {
        super::silent_sources::sources(&self.options.settings, &[].into()).into_keys().collect()
    }

    /// See [`Options::is_site`].
    pub fn is_site(&self) -> bool {
        self.options.is_site
    }

    /// Sets the probe for targets that are admitted from now on, unless the settings have one.
    pub fn set_default_probe(&self, probe: Option<ProbeSpec>) {
        *self.default_probe.lock().expect("no panic under this lock") = probe;
    }

    /// Sets the domain for a probe with `visitor`, for targets that are admitted from now on.
    pub fn set_domain(&self, domain: Option<String>) {
        *self.domain.lock().expect("no panic under this lock") = domain;
    }

    fn probe(&self) -> Option<ProbeSpec> {
        let default = self.default_probe.lock().expect("no panic under this lock").clone();
        let probe = self.options.settings.probe.clone().or(default)?;
        match &*self.domain.lock().expect("no panic under this lock") {
            Some(domain) if probe.is_visitor(false) => Some(probe.for_domain(domain)),
            _ => Some(probe),
        }
    }

    /// Sends the result of a probe that the responder cannot run itself. Delivery failures appear
    /// in the notices.
    pub async fn report_probe(&self, port: u16, failure: Option<String>) {
        let _ =
            timeout(PROBE_DELAY, self.call("pass on a probe", Action::Probed { port, failure }))
                .await;
    }

    /// Like [`Self::report_probe`], for a probe that has timed out.
    pub async fn report_timeout(&self, port: u16) {
        let _ = timeout(PROBE_DELAY, self.call("pass on a probe", Action::TimedOut(port))).await;
    }

    /// Reports that the fleet counts this host as out. Repeat it while that is so.
    pub async fn report_outage(&self, others_serve: bool) {
        let _ = self.call("pass on an outage", Action::Outage { others_serve }).await;
    }

    /// Whether the balancer still routes by its previous health check. Ends the adoption once the
    /// balancer checks every target through the responder, so that missing checks count as an
    /// outage from then on.
    pub(super) fn is_adopting(&self, report: &Report) -> bool {
        let has_balancer = !report.coverage.ports.is_empty() || !report.coverage.unnamed.is_empty();
        if has_balancer && !report.targets.values().any(TargetState::awaits_checks) {
            self.end_adoption();
        }
        self.options.dir.join(ADOPTION_MARKER).exists()
    }

    pub(super) fn end_adoption(&self) {
        // The file is usually gone already. After another error, the next report tries again.
        let _ = fs::remove_file(self.options.dir.join(ADOPTION_MARKER));
    }

    pub(super) async fn call(&self, attempted: &str, action: Action) -> Result<Report, Fault> {
        let serving = {
            let mut serving = self.serving.lock().expect("no panic under this lock");
            match action {
                Action::Admit(port) => drop(serving.insert(port)),
                Action::Drain(port) => drop(serving.remove(&port)),
                _ => (),
            }
            serving.clone()
        };
        let settings = Settings { serving, probe: self.probe(), ..self.options.settings.clone() };
        let request = Request { settings, action };
        let no_answer =
            || io::Error::new(io::ErrorKind::TimedOut, "the check responder does not answer");
        let kind = |permanent| if permanent { FaultKind::Permanent } else { FaultKind::Transient };
        match timeout(CALL_TIMEOUT, self.exchange(&request))
            .await
            .unwrap_or_else(|_| Err(no_answer()))
        {
            Ok(Ok(report)) => Ok(report),
            Ok(Err(failure)) => Err(Fault::new(kind(failure.permanent), attempted, failure.text)),
            Err(error) => Err(Fault::new(FaultKind::Transient, attempted, error)),
        }
    }

    /// Sends a request, and retries if it was never read. That happens when a responder exits or is
    /// replaced: it closes its sockets in no fixed order, so a request can still reach the old
    /// listener. The retry goes to the successor.
    async fn exchange(&self, request: &Request) -> io::Result<Reply> {
        let mut retries = RETRIES;
        loop {
            let mut stream = self.connect_or_start().await?;
            let reply = async {
                protocol::send(&mut stream, request).await?;
                protocol::receive(&mut stream).await
            };
            match reply.await {
                Err(error) if retries > 0 && is_unread(&error) => retries -= 1,
                result => return result,
            }
        }
    }

    async fn connect(&self) -> io::Result<UnixStream> {
        UnixStream::connect(SocketPath::named(&self.options.dir, SOCKET)?.path()).await
    }

    /// Waits until the responder exits or the next refresh is due.
    async fn wait_for_exit(&self) {
        let _ = timeout(REFRESH, closed(self.connect().await)).await;
    }

    async fn connect_or_start(&self) -> io::Result<UnixStream> {
        let _one_at_a_time = self.starting.lock().await;
        let listen = self.options.settings.listen;
        let started_at = Instant::now();
        let mut child: Option<tokio::process::Child> = None;
        loop {
            if let Ok(stream) = self.connect().await {
                // Tokio reaps the child if it exits before this process does.
                return Ok(stream);
            }
            if let Some(child) = &mut child {
                if let Some(status) = child.try_wait()? {
                    let log = fs::read_to_string(self.options.dir.join(LOG)).unwrap_or_default();
                    return Err(io::Error::other(format!("it exited ({status}): {}", log.trim())));
                }
            } else {
                match TcpListener::bind(listen).await {
                    Ok(listener) => child = Some(self.spawn(listener)?),
                    Err(error)
                        if error.kind() == io::ErrorKind::AddrInUse
                            && started_at.elapsed() < PORT_WAIT => {}
                    Err(error) => return Err(cannot_listen(listen, &error)),
                }
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    fn spawn(&self, listener: TcpListener) -> io::Result<tokio::process::Child> {
        let Options { dir, program, .. } = &self.options;
        let is_adopting = !dir.exists() && !self.options.settings.serving.is_empty();
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        if is_adopting {
            fs::write(dir.join(ADOPTION_MARKER), "")?;
        }
        let log = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(dir.join(LOG))?;
        let mut command = process::command(program, dir, listener.into_std()?.into());
        command.stdout(log.try_clone()?).stderr(log);
        let spawned = tokio::process::Command::from(command).spawn();
        spawned.map_err(|error| {
            io::Error::new(error.kind(), format!("run {}: {error}", program.display()))
        })
    }
}

/// Whether the peer closed the socket without reading the request. Had it read the request, the
/// error would be EOF.
fn is_unread(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset)
}

fn cannot_listen(address: SocketAddr, error: &io::Error) -> io::Error {
    io::Error::new(
        error.kind(),
        format!("listen on {address}: {error}; set another balancer.port or balancer.address"),
    )
}

/// Waits until the idle connection closes, which happens only when the responder exits or is
/// replaced.
async fn closed(connection: io::Result<UnixStream>) {
    if let Ok(mut stream) = connection {
        let _ = stream.read(&mut [0]).await;
    }
}
