//! The test fixture: a responder with two targets, on a unique loopback address.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering},
    },
    time::Duration,
};

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use ports::{ProbeSpec, Target};
use rustix::process::Pid;
use supervisor::responder::{Options, ResponderClient, Settings};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpSocket, UnixStream},
    task::JoinSet,
    time::{sleep, timeout},
};

pub(crate) const INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct Fixture {
    pub(crate) options: Options,
    services: [(SocketAddr, Arc<AtomicBool>); 2],
    rounds: Arc<AtomicUsize>,
    _tasks: JoinSet<()>,
    _dir: tempfile::TempDir,
}

pub(crate) async fn eventually(description: &str, condition: impl AsyncFn() -> bool) {
    let wait = async {
        while !condition().await {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(30), wait)
        .await
        .unwrap_or_else(|_| panic!("timed out: {description}"));
}

/// A loopback address that is unique across tests and processes.
fn unique_address() -> IpAddr {
    static TESTS: AtomicU8 = AtomicU8::new(0);
    let [.., middle, low] = std::process::id().to_be_bytes();
    let number = TESTS.fetch_add(1, Ordering::Relaxed);
    IpAddr::from([127, 64 + number, middle, low])
}

impl Fixture {
    pub(crate) async fn new() -> Self {
        let ip = unique_address();
        let dir = tempfile::tempdir().unwrap();
        let mut tasks = JoinSet::new();
        let mut services = Vec::new();
        for _ in 0..2 {
            let listener = TcpListener::bind((ip, 0)).await.unwrap();
            let healthy = Arc::new(AtomicBool::new(true));
            services.push((listener.local_addr().unwrap(), healthy.clone()));
            tasks.spawn(serve(listener, healthy));
        }
        let ports: BTreeSet<u16> = services.iter().map(|(address, _)| address.port()).collect();
        let probe = ProbeSpec::Http {
            path: "/".into(),
            status: 200,
            lenient: false,
            visitor: false,
            headers: [].into(),
            timeout: Duration::from_secs(2),
        };
        let settings = Settings {
            listen: SocketAddr::new(ip, 18079),
            service_ip: ip,
            ports: ports.clone(),
            serving: BTreeSet::new(),
            probe: Some(probe),
            interval: INTERVAL,
            // High enough that the responder does not consider the checker gone if the test stalls.
            fall: 8,
            rise: 2,
            from: Vec::new(),
        };
        let options = Options {
            dir: dir.path().join("responder"),
            program: env!("CARGO_BIN_EXE_deployinatord-keeper").into(),
            settings,
            drain: Duration::from_secs(600),
            required: ports.into_iter().collect(),
            needs_names: false,
            is_site: false,
        };
        Self {
            options,
            services: services.try_into().unwrap(),
            rounds: Arc::default(),
            _tasks: tasks,
            _dir: dir,
        }
    }

    pub(crate) fn client(&self) -> ResponderClient {
        ResponderClient::new(self.options.clone())
    }

    pub(crate) fn targets(&self) -> [Target; 2] {
        self.services
            .each_ref()
            .map(|(address, _)| Target { host: "h1".parse().unwrap(), address: *address })
    }

    pub(crate) fn set_healthy(&self, target: &Target, healthy: bool) {
        let (_, flag) =
            self.services.iter().find(|(address, _)| *address == target.address).unwrap();
        flag.store(healthy, Ordering::Relaxed);
    }

    /// Sends one check from an address that no checker uses, and returns the HTTP status.
    pub(crate) async fn check_once(&self, target: Option<&Target>) -> Option<u16> {
        check(
            [127, 0, 0, 99].into(),
            self.options.settings.listen,
            target.map(|target| target.address),
        )
        .await
    }

    /// Sends `bytes` from `source`, and returns what arrives until the responder closes the
    /// connection.
    pub(crate) async fn send(&self, source: [u8; 4], bytes: &[u8]) -> String {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((source, 0).into()).unwrap();
        let mut stream = socket.connect(self.options.settings.listen).await.unwrap();
        let mut response = String::new();
        // The responder resets a connection that it has not read to its end.
        let _ = stream.write_all(bytes).await;
        let _ = stream.shutdown().await;
        let _ = stream.read_to_string(&mut response).await;
        response
    }

    /// Checks both targets repeatedly from `source`, until the returned handle is dropped.
    pub(crate) fn spawn_checker(&self, source: [u8; 4], names_targets: bool) -> JoinSet<()> {
        let listen = self.options.settings.listen;
        let targets = self.targets();
        let rounds = self.rounds.clone();
        JoinSet::from_iter([async move {
            loop {
                for target in &targets {
                    check(source.into(), listen, names_targets.then_some(target.address)).await;
                }
                rounds.fetch_add(1, Ordering::Relaxed);
                sleep(INTERVAL).await;
            }
        }])
    }

    /// The number of rounds that checkers have made.
    pub(crate) fn rounds(&self) -> usize {
        self.rounds.load(Ordering::Relaxed)
    }

    pub(crate) async fn pid(&self) -> Pid {
        let stream = UnixStream::connect(self.options.dir.join("responder.sock")).await.unwrap();
        Pid::from_raw(stream.peer_cred().unwrap().pid().unwrap()).unwrap()
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        let stream =
            std::os::unix::net::UnixStream::connect(self.options.dir.join("responder.sock"));
        let peer = stream.ok().and_then(|stream| getsockopt(&stream, PeerCredentials).ok());
        if let Some(pid) = peer.and_then(|peer| Pid::from_raw(peer.pid())) {
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
        }
    }
}

/// Answers each request with the target's health. A connection without a request stays open until
/// its client closes it.
async fn serve(listener: TcpListener, healthy: Arc<AtomicBool>) {
    let mut connections = JoinSet::new();
    while let Ok((mut stream, _)) = listener.accept().await {
        let healthy = healthy.clone();
        connections.spawn(async move {
            let _ = stream.read(&mut [0; 1024]).await;
            let status = if healthy.load(Ordering::Relaxed) { 200 } else { 500 };
            let _ = stream.write_all(format!("HTTP/1.0 {status} X\r\n\r\n").as_bytes()).await;
        });
    }
}

async fn check(source: IpAddr, listen: SocketAddr, target: Option<SocketAddr>) -> Option<u16> {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::new(source, 0)).unwrap();
    let mut stream = socket.connect(listen).await.ok()?;
    let header = target.map(|target| format!("Target: {target}\r\n")).unwrap_or_default();
    stream.write_all(format!("GET / HTTP/1.0\r\n{header}\r\n").as_bytes()).await.ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await.ok()?;
    response.split(' ').nth(1)?.parse().ok()
}
