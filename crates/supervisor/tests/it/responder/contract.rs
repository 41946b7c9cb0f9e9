//! Runs the `Balancer` contract tests. A proxy in front of the responder's socket injects the faults.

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

use super::rig::{INTERVAL, Rig, eventually};

enum Trouble {
    Fail(FaultKind),
    LoseAnswer,
}

struct Fixture {
    rig: Rig,
    client: ResponderClient,
    trouble: Arc<Mutex<Option<Trouble>>>,
    request: Mutex<Option<TcpStream>>,
}

impl contract::Fixture for Fixture {
    type Balancer = ResponderClient;
    const FAULTS: &[FaultKind] = &[FaultKind::Transient, FaultKind::Permanent];
    const LEAVES_LATE: bool = true;

    fn balancer(&self) -> &ResponderClient {
        &self.client
    }

    fn targets(&self) -> [Target; 2] {
        self.rig.targets()
    }

    async fn set_healthy(&self, target: &Target, healthy: bool) {
        self.rig.set_healthy(target, healthy);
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
        *self.trouble.lock().unwrap() = Some(Trouble::Fail(kind));
    }

    async fn lose_next_answer(&self) {
        *self.trouble.lock().unwrap() = Some(Trouble::LoseAnswer);
    }

    async fn pass_time(&self) {
        tokio::time::sleep(INTERVAL / 4).await;
    }
}

async fn relay(listener: UnixListener, responder: PathBuf, trouble: Arc<Mutex<Option<Trouble>>>) {
    while let Ok((stream, _)) = listener.accept().await {
        let mut agent = BufReader::new(stream);
        let mut request = String::new();
        let mut reply = String::new();
        agent.read_line(&mut request).await.unwrap();
        let trouble = trouble.lock().unwrap().take();
        if let Some(Trouble::Fail(kind)) = trouble {
            let failure =
                serde_json::json!({ "Err": { "permanent": kind == FaultKind::Permanent, "text": "no" } });
            reply = format!("{failure}\n");
        } else {
            let mut responder = UnixStream::connect(&responder).await.unwrap();
            responder.write_all(request.as_bytes()).await.unwrap();
            responder.read_to_string(&mut reply).await.unwrap();
        }
        if !matches!(trouble, Some(Trouble::LoseAnswer)) {
            agent.write_all(reply.as_bytes()).await.unwrap();
        }
    }
}

#[tokio::test]
async fn the_responder_keeps_the_balancer_contract() {
    let rig = Rig::new().await;
    let _checker = rig.checker([127, 0, 0, 1], true);
    eventually("checks arrive", async || rig.client().check(&rig.targets()[0]).await.is_ok()).await;
    // An unchecked port is a permanent fault only after the responder's warm-up.
    let strict = ResponderClient::new(Options { required: [1].into(), ..rig.options.clone() });
    let is_warm =
        async || strict.check(&rig.targets()[0]).await.is_err_and(|it| it.kind == FaultKind::Permanent);
    eventually("the warm-up has ended", is_warm).await;
    let dir = tempfile::tempdir().unwrap();
    let trouble = Arc::default();
    let listener = UnixListener::bind(dir.path().join("responder.sock")).unwrap();
    let _relay =
        JoinSet::from_iter([relay(listener, rig.options.dir.join("responder.sock"), Arc::clone(&trouble))]);
    let client = ResponderClient::new(Options { dir: dir.path().to_owned(), ..rig.options.clone() });
    contract::check(&Fixture { rig, client, trouble, request: Mutex::default() }).await;
}
