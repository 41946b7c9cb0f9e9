//! Routing, draining and failure counting.

use std::{net::SocketAddr, time::Duration};

use crate::support::{
    Backend, FullResponse, GROUP, admit, get, send, start, wait_for, wait_for_health,
};
use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, StatusCode};
use localbalancer::{Client, Counters, Faults, GROUP_HEADER, TargetState};
use ports::{Balancer, FaultKind, TargetHealth};
use tokio::task::JoinHandle;

const LONG_DRAIN: Duration = Duration::from_secs(60);

/// Begins a request that stays in flight, and waits until the target has it.
async fn start_held_request(
    address: SocketAddr,
    path: &'static str,
    backend: &Backend,
) -> JoinHandle<Result<FullResponse, hyper::Error>> {
    let before = backend.requests();
    let in_flight = tokio::spawn(get(address, path));
    wait_for("the held request to arrive", || async { backend.requests() == before + 1 }).await;
    in_flight
}

#[tokio::test]
async fn only_targets_in_service_get_requests() {
    let (server, client) = start(LONG_DRAIN).await;
    let address = server.data_address();
    assert_eq!(get(address, "/").await.unwrap().status, StatusCode::SERVICE_UNAVAILABLE);
    let [good, also_good, unhealthy, unregistered] = [
        Backend::start("h1").await,
        Backend::start("h2").await,
        Backend::start("h3").await,
        Backend::start("h4").await,
    ];
    unhealthy.set_healthy(false);
    client.join(&unhealthy.target).await.unwrap();
    wait_for("h3 to be unhealthy", || async {
        client.health(&unhealthy.target).await.unwrap()
            == TargetHealth::Unhealthy { reason: "answered 503".to_owned() }
    })
    .await;
    assert_eq!(get(address, "/").await.unwrap().status, StatusCode::SERVICE_UNAVAILABLE);
    admit(&client, &good.target).await;
    admit(&client, &also_good.target).await;
    for _ in 0..20 {
        assert_eq!(get(address, "/").await.unwrap().status, StatusCode::OK);
    }
    let counts = [&good, &also_good, &unhealthy, &unregistered].map(Backend::requests);
    assert_eq!(counts, [10, 10, 0, 0]);
    server.shutdown().await;
}

#[tokio::test]
async fn draining_target_finishes_only_in_flight_requests() {
    let (server, client) = start(LONG_DRAIN).await;
    let address = server.data_address();
    let [leaving, staying] = [Backend::start("h1").await, Backend::start("h2").await];
    admit(&client, &leaving.target).await;
    let awaiting_headers = start_held_request(address, "/hold", &leaving).await;
    let streaming_body = start_held_request(address, "/hold-body", &leaving).await;
    admit(&client, &staying.target).await;
    client.leave(&leaving.target).await.unwrap();
    for _ in 0..10 {
        assert_eq!(get(address, "/").await.unwrap().text, "h2");
    }
    let view = client.describe(&leaving.target).await.unwrap();
    assert_eq!((view.state, view.in_flight), (TargetState::Draining, 2));
    leaving.release_one();
    leaving.release_one();
    assert_eq!(awaiting_headers.await.unwrap().unwrap().text, "h1");
    assert_eq!(streaming_body.await.unwrap().unwrap().text, "begin end");
    wait_for_health(&client, &leaving.target, &TargetHealth::Absent).await;
    let counters = client.counters().await.unwrap();
    assert_eq!((counters.requests, counters.completed, counters.failed()), (12, 12, 0));
    server.shutdown().await;
}

#[tokio::test]
async fn requests_abort_after_the_deregistration_delay() {
    let (server, client) = start(Duration::from_millis(200)).await;
    let address = server.data_address();
    let backend = Backend::start("h1").await;
    admit(&client, &backend.target).await;
    let awaiting_headers = start_held_request(address, "/hold", &backend).await;
    let streaming_body = start_held_request(address, "/hold-body", &backend).await;
    client.leave(&backend.target).await.unwrap();
    wait_for_health(&client, &backend.target, &TargetHealth::Absent).await;
    assert_eq!(awaiting_headers.await.unwrap().unwrap().status, StatusCode::BAD_GATEWAY);
    assert!(streaming_body.await.unwrap().is_err(), "a truncated response looked complete");
    let counters = client.counters().await.unwrap();
    assert_eq!((counters.cut, counters.failed()), (2, 2));
    server.shutdown().await;
}

#[tokio::test]
async fn leaving_without_drain_aborts_requests() {
    let (server, client) = start(LONG_DRAIN).await;
    let backend = Backend::start("h1").await;
    admit(&client, &backend.target).await;
    client.set_faults(&Faults { drain_off: true, ..Faults::default() }).await.unwrap();
    let in_flight = start_held_request(server.data_address(), "/hold", &backend).await;
    client.leave(&backend.target).await.unwrap();
    assert_eq!(client.health(&backend.target).await.unwrap(), TargetHealth::Absent);
    assert_eq!(in_flight.await.unwrap().unwrap().status, StatusCode::BAD_GATEWAY);
    server.shutdown().await;
}

#[tokio::test]
async fn killed_target_failures_are_counted() {
    // Keep the target in service despite failed health checks, so that requests hit the failure.
    let (server, client) = start(LONG_DRAIN).await;
    let address = server.data_address();
    let backend = Backend::start("h1").await;
    admit(&client, &backend.target).await;
    let options =
        localbalancer::GroupOptions { unhealthy_threshold: u32::MAX, ..Default::default() };
    client.configure(&options).await.unwrap();
    let awaiting_headers = start_held_request(address, "/hold", &backend).await;
    let streaming_body = start_held_request(address, "/hold-body", &backend).await;
    backend.kill();
    assert_eq!(awaiting_headers.await.unwrap().unwrap().status, StatusCode::BAD_GATEWAY);
    assert!(streaming_body.await.unwrap().is_err(), "a truncated response looked complete");
    assert_eq!(get(address, "/").await.unwrap().status, StatusCode::BAD_GATEWAY);
    wait_for("all three failures to be counted", || async {
        let Counters { no_answer, broken_answer, unreachable, .. } =
            client.counters().await.unwrap();
        (no_answer, broken_answer, unreachable) == (1, 1, 1)
    })
    .await;
    server.shutdown().await;
}

#[tokio::test]
async fn caller_disconnect_completes_drain() {
    let (server, client) = start(LONG_DRAIN).await;
    let backend = Backend::start("h1").await;
    admit(&client, &backend.target).await;
    let in_flight = start_held_request(server.data_address(), "/hold", &backend).await;
    client.leave(&backend.target).await.unwrap();
    assert_eq!(client.health(&backend.target).await.unwrap(), TargetHealth::Draining);
    // Aborting the request also ends its connection task, which closes the socket.
    in_flight.abort();
    wait_for_health(&client, &backend.target, &TargetHealth::Absent).await;
    let counters = client.counters().await.unwrap();
    assert_eq!((counters.caller_gone, counters.failed()), (1, 0));
    server.shutdown().await;
}

#[tokio::test]
async fn bodies_of_any_length_are_forwarded() {
    let (server, client) = start(LONG_DRAIN).await;
    let backend = Backend::start("h1").await;
    admit(&client, &backend.target).await;
    for length in [0, 1, 3_000_000] {
        let body = Full::new(Bytes::from(vec![7; length]));
        let request = Request::post("/count?x=1").header("host", "test").body(body).unwrap();
        let response = send(server.data_address(), request).await.unwrap();
        assert_eq!(response.text, length.to_string());
    }
    server.shutdown().await;
}

#[tokio::test]
async fn requests_are_routed_by_group_header() {
    let (server, web) = start(LONG_DRAIN).await;
    let other = Client::new(&server.admin_url(), "other").unwrap();
    let [one, two] = [Backend::start("h1").await, Backend::start("h2").await];
    admit(&web, &one.target).await;
    admit(&other, &two.target).await;
    for (group, host) in [
        (None, "h1"),
        (Some("web"), "h1"),
        (Some("other"), "h2"),
        (Some("none"), "no target in service\n"),
    ] {
        let mut request = Request::get("/").header("host", "test");
        if let Some(group) = group {
            request = request.header(GROUP_HEADER, group);
        }
        let request = request.body(Full::default()).unwrap();
        assert_eq!(
            send(server.data_address(), request).await.unwrap().text,
            host,
            "group {group:?}"
        );
    }
    server.shutdown().await;
}

#[tokio::test]
async fn minimum_in_service_records_brief_outage() {
    let (server, client) = start(LONG_DRAIN).await;
    let [one, two] = [Backend::start("h1").await, Backend::start("h2").await];
    admit(&client, &one.target).await;
    admit(&client, &two.target).await;
    client.reset_counters().await.unwrap();
    client.leave(&two.target).await.unwrap();
    admit(&client, &two.target).await;
    let counters = client.counters().await.unwrap();
    assert_eq!((counters.in_service, counters.in_service_min), (2, 1));
    assert_eq!(server.targets(GROUP).len(), 2);
    server.shutdown().await;
}

#[tokio::test]
async fn slow_or_missing_admin_api_is_a_transient_error() {
    let (server, client) = start(LONG_DRAIN).await;
    let backend = Backend::start("h1").await;
    server.set_faults(Faults { slow_ms: 60_000, ..Faults::default() });
    let started = std::time::Instant::now();
    let fault = client.join(&backend.target).await.unwrap_err();
    assert_eq!(fault.kind, FaultKind::Transient, "{fault}: {}", fault.source);
    assert!(
        started.elapsed() < Duration::from_secs(10),
        "deadline has elapsed: the call waited {:?}",
        started.elapsed()
    );
    server.set_faults(Faults::default());
    server.shutdown().await;
    let fault = client.join(&backend.target).await.unwrap_err();
    assert_eq!(fault.kind, FaultKind::Transient, "{fault}: {}", fault.source);
}
