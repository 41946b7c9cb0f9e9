//! The load generator reports no failures during a graceful rollout, and detects them otherwise.

use std::{net::SocketAddr, time::Duration};

use demo::{
    load::{Load, LoadOptions, Totals},
    service::{Options, STOP_GRACE, Service},
};
use localbalancer::{Client, Faults, GroupOptions, Options as BalancerOptions, Server};
use ports::{Balancer, Target, TargetHealth};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use crate::support::wait_for;

const HOSTS: [&str; 3] = ["h1", "h2", "h3"];

struct Fleet {
    server: Server,
    client: Client,
    services: Vec<Service>,
}

impl Fleet {
    async fn start(release: &str) -> Self {
        let groups =
            GroupOptions { health_interval: Duration::from_millis(20), ..GroupOptions::default() };
        let server =
            Server::start(BalancerOptions { groups, ..BalancerOptions::default() }).await.unwrap();
        let client = Client::new(&server.admin_url(), "web").unwrap();
        let mut services = Vec::new();
        for host in HOSTS {
            services.push(serve(release, host).await);
        }
        let fleet = Self { server, client, services };
        for index in 0..HOSTS.len() {
            fleet.admit(index).await;
        }
        fleet.server.reset_counters("web");
        fleet
    }

    fn target(&self, index: usize) -> Target {
        Target { host: HOSTS[index].parse().unwrap(), address: self.services[index].address() }
    }

    async fn wait_for_health(&self, index: usize, wanted: TargetHealth) {
        let target = self.target(index);
        wait_for(&format!("{} to be {wanted:?}", target.host), || async {
            (self.client.health(&target).await.unwrap() == wanted).then_some(())
        })
        .await;
    }

    async fn admit(&self, index: usize) {
        self.client.join(&self.target(index)).await.unwrap();
        self.wait_for_health(index, TargetHealth::InService).await;
    }

    /// Drains a host and replaces its release, as an agent does. The new release listens on a new
    /// port, because another test may have taken the old port by then.
    async fn change(&mut self, index: usize, release: &str) {
        self.client.leave(&self.target(index)).await.unwrap();
        self.wait_for_health(index, TargetHealth::Absent).await;
        self.services.remove(index).stop(STOP_GRACE).await;
        self.services.insert(index, serve(release, HOSTS[index]).await);
        self.admit(index).await;
    }

    /// Starts a load with `long_workers` concurrent long requests, plus short ones.
    async fn load(&self, long_workers: usize) -> Load {
        let target = self.server.data_address();
        let options = LoadOptions { long_workers, long_ms: 200..=400, ..LoadOptions::new(target) };
        let load = Load::start(options);
        wait_for_requests(&load, 4).await;
        load
    }
}

async fn serve(release: &str, host: &str) -> Service {
    let listen = ([127, 0, 0, 1], 0).into();
    let release = release.to_owned();
    let host = host.to_owned();
    Service::start(Options { listen, release, host, healthy: true, fails_requests: false })
        .await
        .unwrap()
}

/// Waits until `count` more long requests, and at least as many short ones, have finished.
async fn wait_for_requests(load: &Load, count: u64) {
    let before = load.snapshot();
    wait_for("more requests to finish", || async {
        let Totals { requests, long_requests, uploads, .. } = load.snapshot();
        let all = requests - before.requests;
        let long = long_requests - before.long_requests;
        let uploads = uploads - before.uploads;
        (long >= count && all - long - uploads >= count).then_some(())
    })
    .await;
}

#[tokio::test]
async fn graceful_rollout_fails_no_requests() {
    let mut fleet = Fleet::start("r1").await;
    let load = fleet.load(4).await;
    for index in 0..HOSTS.len() {
        fleet.change(index, "r2").await;
    }
    wait_for_requests(&load, 4).await;
    let totals = load.stop().await;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    assert!(totals.releases["r1"] > 0 && totals.releases["r2"] > 0, "{totals:?}");
    assert!(totals.uploads > 0, "{totals:?}");
    assert_eq!(totals.connections, 14, "clients keep their connections during a rollout");
    let counters = fleet.server.counters("web");
    assert_eq!(
        (counters.requests, counters.failed()),
        (totals.requests, 0),
        "client and balancer counts should match"
    );
    assert_eq!((counters.in_service_min, counters.in_service), (2, 3));
    fleet.server.shutdown().await;
}

#[tokio::test]
async fn rollout_without_drain_fails_requests() {
    let mut fleet = Fleet::start("r1").await;
    fleet.server.set_faults(Faults { drain_off: true, ..Faults::default() });
    // Enough workers that every host always has a long request in flight.
    let load = fleet.load(24).await;
    for index in 0..HOSTS.len() {
        wait_for_requests(&load, 2).await;
        fleet.change(index, "r2").await;
    }
    let totals = load.stop().await;
    assert!(totals.failed > 0, "no failure was detected: {totals:?}");
    assert_eq!(totals.failed, totals.reasons.values().sum::<u64>() + totals.other_reasons);
    fleet.server.shutdown().await;
}

#[tokio::test]
async fn killed_host_causes_failed_requests() {
    let mut fleet = Fleet::start("r1").await;
    let load = fleet.load(4).await;
    drop(fleet.services.remove(0));
    let failed = wait_for("a failed request", || async {
        let totals = load.snapshot();
        (totals.failed > 0).then_some(totals)
    })
    .await;
    assert!(!failed.reasons.is_empty());
    load.stop().await;
    fleet.server.shutdown().await;
}

/// Serves one connection at a time, and closes each after one response. Response number `bad` is
/// truncated.
async fn closing_server(bad: u32) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        for request in 1.. {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap());
            }
            let text = if request == bad { "ha" } else { "whole" };
            let answer = format!("HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\n{text}");
            stream.write_all(answer.as_bytes()).await.unwrap();
        }
    });
    address
}

#[tokio::test]
async fn connection_is_not_reused_after_max_age() {
    let service = serve("r1", "h1").await;
    let options = LoadOptions {
        short_workers: 1,
        long_workers: 0,
        upload_workers: 0,
        ..LoadOptions::new(service.address())
    };
    for (max_connection_age, is_reused) in [(None, true), (Some(Duration::ZERO), false)] {
        let load = Load::start(LoadOptions { max_connection_age, ..options.clone() });
        wait_for("ten requests", || async { (load.snapshot().requests >= 10).then_some(()) }).await;
        let totals = load.stop().await;
        assert_eq!(totals.failed, 0, "{totals:?}");
        assert_eq!(totals.connections, if is_reused { 1 } else { totals.requests }, "{totals:?}");
    }
}

#[tokio::test]
async fn truncated_response_fails_but_idle_close_does_not() {
    let address = closing_server(5).await;
    let think_time = Duration::from_millis(50);
    let load = Load::start(LoadOptions {
        short_workers: 1,
        long_workers: 0,
        upload_workers: 0,
        think_time,
        ..LoadOptions::new(address)
    });
    wait_for("ten requests", || async { (load.snapshot().requests >= 10).then_some(()) }).await;
    let totals = load.stop().await;
    assert_eq!((totals.failed, totals.connections), (1, totals.requests), "{totals:?}");
    let reason = totals.reasons.keys().next().unwrap();
    assert!(reason.starts_with("GET /: read the answer: "), "{reason}");
}

#[tokio::test]
async fn refused_connection_counts_as_failure() {
    // The socket refuses connections, and keeps other tests off its port.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let load = Load::start(LoadOptions::new(closed.local_addr().unwrap()));
    wait_for("failures", || async { (load.snapshot().failed > 20).then_some(()) }).await;
    let totals = load.stop().await;
    assert_eq!(totals.failed, totals.requests);
}
