//! Probes of gRPC's health service, against real servers.

use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic_health::{ServingStatus, server::HealthReporter};

use super::*;

/// A gRPC server that ends with the test.
struct TestServer {
    address: SocketAddr,
    reporter: HealthReporter,
    task: JoinHandle<()>,
}

impl Drop for TestServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn start_server() -> TestServer {
    let (reporter, service) = tonic_health::server::health_reporter();
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind a loopback port");
    let address = listener.local_addr().expect("get the local address");
    let serving = Server::builder().add_service(service);
    let task = tokio::spawn(async move {
        serving
            .serve_with_incoming(TcpListenerStream::new(listener))
            .await
            .expect("server should keep running");
    });
    TestServer { address, reporter, task }
}

fn grpc(service: Option<&str>, timeout: Duration) -> ProbeSpec {
    ProbeSpec::Grpc { service: service.map(str::to_owned), timeout }
}

#[tokio::test]
async fn serving_status_passes_for_server_and_service() {
    let server = start_server().await;
    assert_eq!(probe(&grpc(None, TEST_TIMEOUT), server.address).await, Ok(()));
    server.reporter.set_service_status("shop.Cart", ServingStatus::Serving).await;
    assert_eq!(probe(&grpc(Some("shop.Cart"), TEST_TIMEOUT), server.address).await, Ok(()));
}

#[tokio::test]
async fn not_serving_status_fails() {
    let server = start_server().await;
    server.reporter.set_service_status("", ServingStatus::NotServing).await;
    let expected = Err("gRPC health: not serving".to_owned());
    assert_eq!(probe(&grpc(None, TEST_TIMEOUT), server.address).await, expected);
    server.reporter.set_service_status("shop.Cart", ServingStatus::NotServing).await;
    let expected = Err("gRPC health of shop.Cart: not serving".to_owned());
    assert_eq!(probe(&grpc(Some("shop.Cart"), TEST_TIMEOUT), server.address).await, expected);
    server.reporter.set_service_status("shop.Cart", ServingStatus::Serving).await;
    assert_eq!(probe(&grpc(Some("shop.Cart"), TEST_TIMEOUT), server.address).await, Ok(()));
}

#[tokio::test]
async fn unknown_service_fails() {
    let server = start_server().await;
    let expected = Err("gRPC health of shop.Crat: no such service".to_owned());
    assert_eq!(probe(&grpc(Some("shop.Crat"), TEST_TIMEOUT), server.address).await, expected);
}

#[tokio::test]
async fn missing_health_service_is_reported() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind a loopback port");
    let address = listener.local_addr().expect("get the local address");
    let task = tokio::spawn(async move {
        let empty = Server::builder().add_optional_service(None::<NoService>);
        empty
            .serve_with_incoming(TcpListenerStream::new(listener))
            .await
            .expect("server should keep running");
    });
    let expected = Err("gRPC health: the server does not offer grpc.health.v1.Health".to_owned());
    let probed = probe(&grpc(None, TEST_TIMEOUT), address).await;
    task.abort();
    assert_eq!(probed, expected);
}

type NoService = tonic_health::pb::health_server::HealthServer<tonic_health::server::HealthService>;

#[tokio::test]
async fn closed_port_or_http1_server_fails() {
    let address = unused_address().await;
    let expected = Err(format!("connect to {address}: connection refused"));
    assert_eq!(probe(&grpc(None, TEST_TIMEOUT), address).await, expected);
    let service = service(Some("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")).await;
    let failure =
        probe(&grpc(None, TEST_TIMEOUT), service.address).await.expect_err("not a gRPC server");
    assert!(failure.starts_with("gRPC health: "), "{failure}");
}

#[tokio::test]
async fn unresponsive_server_times_out() {
    // The kernel accepts connections, but the server never responds.
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind a loopback port");
    let address = listener.local_addr().expect("get the local address");
    let timeout = Duration::from_millis(100);
    let failure = probe(&grpc(None, timeout), address).await.expect_err("no response");
    assert!(failure.ends_with("within 100 ms"), "{failure}");
}
