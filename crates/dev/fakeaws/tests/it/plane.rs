//! Tests the data plane's routing and request counters.

use std::{sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use fakeaws::{BalancerKind, CheckProtocol, GroupOptions, GroupView, NewBalancer, NewListener};
use http_body_util::{BodyExt, Empty};
use hyper::Request;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

use crate::fixture::{Fixture, Service, get, request, wait_for};

fn fast_options() -> GroupOptions {
    GroupOptions {
        health_interval: Duration::from_millis(20),
        deregistration_delay: Duration::from_millis(300),
        ..GroupOptions::default()
    }
}

/// A service that is registered and healthy.
async fn start_target(fixture: &Fixture, group: &GroupView, ip: [u8; 4]) -> (Service, String) {
    let service = Service::start(ip).await;
    let id = fixture.launch_instance(service.address).await.id;
    let port = service.address.port();
    fixture.change_target("RegisterTargets", group, &id, Some(port)).await;
    fixture.wait_for_state(group, &id, port, "healthy").await;
    (service, id)
}

#[tokio::test]
async fn round_robin_uses_healthy_targets_and_counts_requests() {
    let fixture = Fixture::new().await;
    let (group, frontend) = fixture.create_group("web", fast_options()).await;
    assert_eq!(get(frontend.address, "/").await.unwrap().status, 503);
    let (one, _) = start_target(&fixture, &group, [127, 0, 0, 2]).await;
    let (two, id) = start_target(&fixture, &group, [127, 0, 0, 3]).await;
    for _ in 0..10 {
        assert_eq!(get(frontend.address, "/").await.unwrap().status, 200);
    }
    assert_eq!((one.requests.load(Ordering::SeqCst), two.requests.load(Ordering::SeqCst)), (5, 5));
    let upload =
        request(&frontend.address.to_string(), "POST", "/upload", &[], "x".repeat(300_000))
            .await
            .unwrap();
    assert_eq!(upload.body, "300000");
    assert_eq!(get(frontend.address, "/error").await.unwrap().status, 500);
    let counters = fixture.control.counters("web").await.unwrap();
    assert_eq!(
        (counters.requests, counters.completed, counters.no_target, counters.target_5xx),
        (13, 12, 1, 1)
    );
    assert_eq!(counters.failed(), 2);
    fixture.control.reset("web").await.unwrap();

    // A dead target gets requests until its health checks fail, and the balancer does not retry
    // them.
    let port = two.address.port();
    two.kill();
    let mut failed = 0;
    while fixture.health(&group, &id, port).await.0 == "healthy" {
        failed += u64::from(get(frontend.address, "/").await.unwrap().status == 502);
    }
    let counters = fixture.control.counters("web").await.unwrap();
    assert_eq!(counters.unreachable + counters.no_answer, failed);
    assert_eq!(fixture.health(&group, &id, port).await.1, "Target.FailedHealthChecks");
}

#[tokio::test]
async fn in_flight_requests_are_aborted_only_after_the_drain() {
    let fixture = Fixture::new().await;
    let slow = GroupOptions { deregistration_delay: Duration::from_secs(1), ..fast_options() };
    let (group, frontend) = fixture.create_group("web", slow).await;
    let (service, id) = start_target(&fixture, &group, [127, 0, 0, 2]).await;
    for (delay_ms, succeeds) in [(150, true), (60_000, false)] {
        service.slow_ms.store(delay_ms, Ordering::SeqCst);
        fixture.change_target("RegisterTargets", &group, &id, Some(service.address.port())).await;
        fixture.wait_for_state(&group, &id, service.address.port(), "healthy").await;
        fixture.control.reset("web").await.unwrap();
        let slow = tokio::spawn(get(frontend.address, "/slow"));
        wait_for("the request to be in flight", async || {
            fixture.control.targets("web").await.unwrap().iter().any(|target| target.in_flight == 1)
        })
        .await;
        fixture.change_target("DeregisterTargets", &group, &id, Some(service.address.port())).await;
        assert_eq!(
            get(frontend.address, "/").await.unwrap().status,
            503,
            "a draining target got a request"
        );
        let response = slow.await.unwrap();
        assert_eq!(response.as_ref().is_ok_and(|raw| raw.status == 200), succeeds, "{response:?}");
        let counters = fixture.control.counters("web").await.unwrap();
        assert_eq!(
            (counters.completed, counters.cut, counters.no_target),
            (succeeds.into(), (!succeeds).into(), 1)
        );
    }
}

#[tokio::test]
async fn idle_target_times_out_with_504() {
    let fixture = Fixture::new().await;
    let group = fixture.control.put_group("web", &fast_options()).await.unwrap();
    let balancer =
        NewBalancer { name: "b".to_owned(), idle_timeout_ms: Some(100), ..NewBalancer::default() };
    fixture.control.make_balancer(&balancer).await.unwrap();
    let listener = NewListener { address: ([127, 0, 0, 1], 0).into(), group: "web".to_owned() };
    let frontend = fixture.control.listen("b", &listener).await.unwrap();
    let (service, _) = start_target(&fixture, &group, [127, 0, 0, 2]).await;
    service.slow_ms.store(60_000, Ordering::SeqCst);
    assert_eq!(get(frontend.address, "/slow").await.unwrap().status, 504);
    let counters = fixture.control.counters("web").await.unwrap();
    assert_eq!((counters.requests, counters.timed_out, counters.failed()), (1, 1, 1));
    assert_eq!(fixture.control.targets("web").await.unwrap()[0].in_flight, 0);
}

#[tokio::test]
async fn client_connection_is_kept_alive() {
    let fixture = Fixture::new().await;
    let (group, frontend) = fixture.create_group("web", fast_options()).await;
    let (_service, _) = start_target(&fixture, &group, [127, 0, 0, 2]).await;
    let stream = TcpStream::connect(frontend.address).await.unwrap();
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake::<_, Empty<Bytes>>(TokioIo::new(stream))
            .await
            .unwrap();
    let connection = tokio::spawn(connection);
    for _ in 0..3 {
        let request = Request::get("/").header("host", "web").body(Empty::new()).unwrap();
        let response = sender.send_request(request).await.unwrap();
        assert_eq!(response.status(), 200);
        response.into_body().collect().await.unwrap();
    }
    assert_eq!(fixture.control.counters("web").await.unwrap().completed, 3);
    connection.abort();
}

#[tokio::test]
async fn nlb_connections_outlive_the_deregistration_delay() {
    let fixture = Fixture::new().await;
    let options = GroupOptions { check_by: CheckProtocol::Tcp, ..fast_options() };
    let group = fixture.control.put_group("web", &options).await.unwrap();
    let balancer =
        NewBalancer { name: "n".to_owned(), kind: BalancerKind::Network, ..NewBalancer::default() };
    assert!(
        fixture
            .control
            .make_balancer(&balancer)
            .await
            .unwrap()
            .arn
            .contains(":loadbalancer/net/n/")
    );
    let listener = NewListener { address: ([127, 0, 0, 1], 0).into(), group: "web".to_owned() };
    let frontend = fixture.control.listen("n", &listener).await.unwrap();
    assert!(get(frontend.address, "/").await.is_err(), "no target is registered");
    let (service, id) = start_target(&fixture, &group, [127, 0, 0, 2]).await;
    fixture.control.reset("web").await.unwrap();

    let stream = TcpStream::connect(frontend.address).await.unwrap();
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake::<_, Empty<Bytes>>(TokioIo::new(stream))
            .await
            .unwrap();
    let connection = tokio::spawn(connection);
    let mut assert_responds = async || {
        let request = Request::get("/").header("host", "web").body(Empty::new()).unwrap();
        let response = sender.send_request(request).await.unwrap();
        assert_eq!(response.status(), 200);
        response.into_body().collect().await.unwrap();
    };
    assert_responds().await;
    fixture.change_target("DeregisterTargets", &group, &id, Some(service.address.port())).await;
    fixture.wait_for_state(&group, &id, service.address.port(), "unused").await;
    assert_responds().await;
    assert_eq!(
        fixture.control.counters("web").await.unwrap().requests,
        1,
        "an NLB should count connections as requests"
    );
    service.kill();
    wait_for("the connection to close", async || {
        fixture.control.counters("web").await.unwrap().completed == 1
    })
    .await;
    connection.await.unwrap().unwrap();
    let groups = fixture.elb("Action=DescribeTargetGroups&Names.member.1=web").await;
    assert_eq!(
        (groups.text("Protocol"), groups.text("HealthCheckProtocol")),
        (Some("TCP"), Some("TCP"))
    );
}

#[tokio::test]
async fn group_without_healthy_targets_fails_open() {
    let fixture = Fixture::new().await;
    let (group, frontend) = fixture.create_group("web", fast_options()).await;
    let (service, id) = start_target(&fixture, &group, [127, 0, 0, 2]).await;
    service.health.store(500, Ordering::SeqCst);
    fixture.wait_for_state(&group, &id, service.address.port(), "unhealthy").await;
    assert_eq!(get(frontend.address, "/").await.unwrap().status, 200);
    assert_eq!(fixture.control.counters("web").await.unwrap().failed_open, 1);
}

#[tokio::test]
async fn routing_changes_after_the_propagation_delay() {
    let fixture = Fixture::new().await;
    let slow = GroupOptions { propagation: Duration::from_secs(600), ..fast_options() };
    let (group, frontend) = fixture.create_group("web", fast_options()).await;
    let (service, id) = start_target(&fixture, &group, [127, 0, 0, 2]).await;
    fixture.change_target("DeregisterTargets", &group, &id, Some(service.address.port())).await;
    assert_eq!(get(frontend.address, "/").await.unwrap().status, 503);
    fixture.control.put_group("web", &slow).await.unwrap();
    assert_eq!(
        get(frontend.address, "/").await.unwrap().status,
        200,
        "the change has not propagated yet"
    );
}

#[tokio::test]
async fn samples_record_every_target_state_change() {
    let fixture = Fixture::new().await;
    let (group, _) = fixture.create_group("web", fast_options()).await;
    let (one, id) = start_target(&fixture, &group, [127, 0, 0, 2]).await;
    let (_two, _) = start_target(&fixture, &group, [127, 0, 0, 3]).await;
    fixture.change_target("DeregisterTargets", &group, &id, Some(one.address.port())).await;
    fixture.wait_for_state(&group, &id, one.address.port(), "unused").await;
    wait_for("the last sample", async || {
        fixture.control.samples("web").await.unwrap().last().unwrap().draining == 0
    })
    .await;
    let samples = fixture.control.samples("web").await.unwrap();
    let healthy: Vec<_> =
        samples.iter().map(|sample| (sample.initial, sample.healthy, sample.draining)).collect();
    assert_eq!(
        healthy,
        [(0, 0, 0), (1, 0, 0), (0, 1, 0), (1, 1, 0), (0, 2, 0), (0, 1, 1), (0, 1, 0)]
    );
    assert!(samples.is_sorted_by_key(|sample| sample.at_ms));
    assert!(
        u128::from(samples.last().unwrap().at_ms)
            <= fixture.control.now().await.unwrap().as_millis()
    );
}
