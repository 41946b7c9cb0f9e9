//! Runs the `Balancer` contract tests. A proxy in front of the responder's socket injects the
//! faults.

use std::{
    path::PathBuf,
    sync::{Arc, Mutex},
};

use ports::{Balancer, FaultKind, Target, balancer::contract};
use supervisor::responder::{Options, ResponderClient};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpStream, UnixListener, UnixStream},
    task::JoinSet,
};

use super::fixture::{Fixture, INTERVAL, eventually};

enum InjectedFault {
    Fail(FaultKind),
    LoseAnswer,
}

struct ContractFixture {
    fixture: Fixture,
    client: ResponderClient,
    fault: Arc<Mutex<Option<InjectedFault>>>,
    request: Mutex<Option<TcpStream>>,
}

impl contract::Fixture for ContractFixture {
    type Balancer = ResponderClient;
    const FAULTS: &[FaultKind] = &[FaultKind::Transient, FaultKind::Permanent];
    const LEAVES_LATE: bool = true;

    fn balancer(&self) -> &ResponderClient {
        &self.client
    }

    fn targets(&self) -> [Target; 2] {
        self.fixture.targets()
    }

    async fn set_healthy(&self, target: &Target, healthy: bool) {
        self.fixture.set_healthy(target, healthy);
    }

    async fn begin_request(&self, target: &Target) {
        let stream = TcpStream::connect(target.address).await.unwrap();
        *self.request.lock().unwrap() = Some(stream);
    }

    async fn end_request(&self, _: &Target) {
        let mut stream = self.request.lock().unwrap().take().unwrap();
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.0 200"), "{response}");
    }

    async fn fail_next(&self, kind: FaultKind) {
        *self.fault.lock().unwrap() = Some(InjectedFault::Fail(kind));
    }

    async fn lose_next_answer(&self) {
        *self.fault.lock().unwrap() = Some(InjectedFault::LoseAnswer);
    }

    async fn pass_time(&self) {
        tokio::time::sleep(INTERVAL / 4).await;
    }
}

async fn relay(
    listener: UnixListener,
    responder: PathBuf,
    fault: Arc<Mutex<Option<InjectedFault>>>,
) {
    while let Ok((stream, _)) = listener.accept().await {
        let mut agent = BufReader::new(stream);
        let mut request = String::new();
        let mut reply = String::new();
        agent.read_line(&mut request).await.unwrap();
        let fault = fault.lock().unwrap().take();
        if let Some(InjectedFault::Fail(kind)) = fault {
            let failure = serde_json::json!({ "Err": { "permanent": kind == FaultKind::Permanent, "text": "no" } });
            reply = format!("{failure}\n");
        } else {
            let mut responder = UnixStream::connect(&responder).await.unwrap();
            responder.write_all(request.as_bytes()).await.unwrap();
            responder.read_to_string(&mut reply).await.unwrap();
        }
        if !matches!(fault, Some(InjectedFault::LoseAnswer)) {
            agent.write_all(reply.as_bytes()).await.unwrap();
        }
    }
}

#[tokio::test]
async fn responder_satisfies_balancer_contract() {
    let fixture = Fixture::new().await;
    let _checker = fixture.spawn_checker([127, 0, 0, 1], true);
    eventually("checks arrive", async || {
        fixture.client().check(&fixture.targets()[0]).await.is_ok()
    })
    .await;
    // Wait for the responder's warm-up to end. To detect that, require port 1, which no balancer
    // checks: an unchecked port is a permanent fault only after the warm-up.
    let strict = ResponderClient::new(Options { required: [1].into(), ..fixture.options.clone() });
    let is_warm = async || {
        strict.check(&fixture.targets()[0]).await.is_err_and(|it| it.kind == FaultKind::Permanent)
    };
    eventually("the warm-up has ended", is_warm).await;
    let dir = tempfile::tempdir().unwrap();
    let fault = Arc::default();
    let listener = UnixListener::bind(dir.path().join("responder.sock")).unwrap();
    let _relay = JoinSet::from_iter([relay(
        listener,
        fixture.options.dir.join("responder.sock"),
        Arc::clone(&fault),
    )]);
    let client =
        ResponderClient::new(Options { dir: dir.path().to_owned(), ..fixture.options.clone() });
    contract::check(&ContractFixture { fixture, client, fault, request: Mutex::default() }).await;
}
