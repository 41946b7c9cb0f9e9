//! Shared fixtures: a fake AWS account, sessions for it, and stub services.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};

use aws::{Group, Session, TargetGroups, rate_limit::Bucket};
use aws_config::{BehaviorVersion, Region, SdkConfig};
use aws_credential_types::{Credentials, provider::SharedCredentialsProvider};
use fakeaws::{
    CheckProtocol, Control, GroupOptions, GroupView, NewBalancer, NewInstance, NewListener,
    Options, Server, Settings, TargetType,
};
use ports::Target;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::Notify,
};

/// Timeout for expected events.
pub(crate) const DEADLINE: Duration = Duration::from_secs(30);
pub(crate) const REGION: &str = "eu-central-1";
pub(crate) const TAG: (&str, &str) = ("deployinator:cluster", "prod");

/// A `fakeaws` server and its control client.
pub(crate) struct TestAccount {
    pub(crate) server: Server,
    pub(crate) control: Control,
}

impl TestAccount {
    /// Disables AWS's rate limits, which polling tests would exceed.
    pub(crate) async fn new() -> Self {
        Self::with(Settings { rates: vec![], ..Settings::default() }).await
    }

    /// Uses `settings`, except that instances skip the pending state.
    pub(crate) async fn with(settings: Settings) -> Self {
        let settings = Settings { pending: Duration::ZERO, ..settings };
        let server =
            Server::start(Options { settings, ..Options::default() }).await.expect("start fakeaws");
        let control = server.control();
        Self { server, control }
    }

    /// An SDK configuration with the fake endpoint and dummy credentials.
    pub(crate) fn config(&self) -> SdkConfig {
        let credentials = Credentials::new("AKIDTEST", "secret", None, None, "test");
        SdkConfig::builder()
            .behavior_version(BehaviorVersion::v2026_01_12())
            .region(Region::new(REGION))
            .endpoint_url(self.server.api_url())
            .credentials_provider(SharedCredentialsProvider::new(credentials))
            .build()
    }

    /// A session with practically no rate limit, to keep up with the fake's short timers.
    pub(crate) fn session(&self) -> Session {
        Session::new(self.config()).with_rate_limit(Bucket::new(1_000_000, 1_000_000))
    }

    /// Creates a target group behind a load balancer. Also returns the listener's address.
    pub(crate) async fn group(
        &self,
        name: &str,
        options: &GroupOptions,
    ) -> (GroupView, SocketAddr) {
        let group = self.control.put_group(name, options).await.expect("make a group");
        let balancer = NewBalancer { name: format!("lb-{name}"), ..NewBalancer::default() };
        self.control.make_balancer(&balancer).await.expect("make a load balancer");
        let listener = NewListener { address: ([127, 0, 0, 1], 0).into(), group: name.to_owned() };
        let listener = self.control.listen(&balancer.name, &listener).await.expect("listen");
        (group, listener.address)
    }

    /// Launches an instance with the fleet's tag, and returns its id.
    pub(crate) async fn instance(&self, ip: Ipv4Addr) -> String {
        self.instance_in(None, ip).await
    }

    pub(crate) async fn instance_in(&self, zone: Option<&str>, ip: Ipv4Addr) -> String {
        let tags = [(TAG.0.to_owned(), TAG.1.to_owned())].into();
        let zone = zone.map(str::to_owned);
        let new = NewInstance { private_ipv4: Some(ip), zone, tags, ..NewInstance::default() };
        self.control.launch(&new).await.expect("launch an instance").id
    }

    /// The number of calls to `action` since the counters were reset.
    pub(crate) async fn calls(&self, action: &str) -> u64 {
        let calls = self.control.calls().await.expect("count the calls");
        calls.iter().filter(|count| count.action == action).map(|count| count.calls).sum()
    }
}

/// A stub service that passes health checks while `healthy` is set, and holds requests for `/hold`.
pub(crate) struct Service {
    pub(crate) address: SocketAddr,
    pub(crate) healthy: Arc<AtomicBool>,
    pub(crate) in_flight: Arc<AtomicU32>,
    /// Lets a pending request for `/hold` finish.
    pub(crate) release: Arc<Notify>,
}

impl Service {
    /// Listens on an address that no other test uses.
    pub(crate) async fn new(port: u16) -> Self {
        let address = SocketAddr::new(unique_ip().into(), port);
        let listener = TcpListener::bind(address).await.expect("bind a service");
        let address = listener.local_addr().expect("local address");
        let healthy = Arc::new(AtomicBool::new(true));
        let in_flight = Arc::new(AtomicU32::new(0));
        let release = Arc::new(Notify::new());
        let service = Self {
            address,
            healthy: healthy.clone(),
            in_flight: in_flight.clone(),
            release: release.clone(),
        };
        tokio::spawn(async move {
            while let Ok((connection, _)) = listener.accept().await {
                tokio::spawn(respond(
                    connection,
                    healthy.clone(),
                    in_flight.clone(),
                    release.clone(),
                ));
            }
        });
        service
    }

    pub(crate) fn ip(&self) -> Ipv4Addr {
        match self.address.ip() {
            std::net::IpAddr::V4(ip) => ip,
            std::net::IpAddr::V6(ip) => panic!("unexpected IPv6 address {ip}"),
        }
    }
}

async fn respond(
    mut connection: TcpStream,
    healthy: Arc<AtomicBool>,
    in_flight: Arc<AtomicU32>,
    release: Arc<Notify>,
) {
    let mut head = Vec::new();
    let mut byte = [0; 1];
    while !head.ends_with(b"\r\n\r\n") {
        match connection.read(&mut byte).await {
            Ok(1) => head.push(byte[0]),
            _ => return,
        }
    }
    if head.starts_with(b"GET /hold ") {
        in_flight.fetch_add(1, Ordering::AcqRel);
        release.notified().await;
        in_flight.fetch_sub(1, Ordering::AcqRel);
    }
    let status = if healthy.load(Ordering::Acquire) { "200 OK" } else { "503 Service Unavailable" };
    let text = format!("HTTP/1.1 {status}\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok");
    let _ = connection.write_all(text.as_bytes()).await;
    let _ = connection.shutdown().await;
}

/// A loopback address that is unique within this process.
pub(crate) fn unique_ip() -> Ipv4Addr {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let [a, b] =
        u16::try_from(std::process::id() % 60_000).expect("value should fit in u16").to_be_bytes();
    let next = u8::try_from(NEXT.fetch_add(1, Ordering::Relaxed)).expect("too many test addresses");
    Ipv4Addr::new(127, 16 + a % 100, b, next + 2)
}

/// Polls until the condition holds. Panics after [`DEADLINE`].
pub(crate) async fn wait_for(description: &str, mut condition: impl AsyncFnMut() -> bool) {
    let until = Instant::now() + DEADLINE;
    while !condition().await {
        assert!(
            Instant::now() < until,
            "deadline has elapsed: waited {DEADLINE:?} for {description}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Group options with fast health checks and a short drain.
pub(crate) fn fast_options(target_type: TargetType) -> GroupOptions {
    GroupOptions {
        target_type,
        check_by: CheckProtocol::Http,
        health_interval: Duration::from_millis(30),
        deregistration_delay: Duration::from_millis(600),
        ..GroupOptions::default()
    }
}

/// A balancer for `groups`, and the target for `host`.
pub(crate) fn balancer_and_target(
    session: &Session,
    groups: &[&GroupView],
    host: &str,
    service: SocketAddr,
) -> (TargetGroups, Target) {
    let to_group = |group: &&GroupView| Group {
        arn: group.arn.clone(),
        name: group.name.clone(),
        port: service.port(),
    };
    let balancer =
        session.target_groups(REGION, groups.iter().map(to_group).collect(), service.port());
    (balancer, Target { host: host.parse().expect("name should be valid"), address: service })
}
