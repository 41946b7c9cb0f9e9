//! Kept streams against a peer that echoes.

use std::sync::Arc;

use tokio::{
    sync::{Notify, watch},
    task::JoinHandle,
    time::timeout,
};
use tonic::{
    Request,
    transport::{Endpoint, Server, server::TcpIncoming},
};

use super::*;
use crate::v1::peer_server::{Peer, PeerServer};

const PATIENCE: Duration = Duration::from_secs(30);

/// Answers with what it was told, but refuses "refuse" and holds "hold" back.
#[derive(Clone, Default)]
struct Echo {
    is_older: bool,
    /// The calls that it has got, by name.
    calls: Arc<Mutex<Vec<&'static str>>>,
    holds: Arc<Notify>,
    goes_on: Arc<Notify>,
    stop: watch::Sender<()>,
}

impl Echo {
    async fn answer(self, message: PeerRequest) -> Result<Response<PeerResponse>, Status> {
        if message.payload == b"refuse" {
            let mut refusal = Status::failed_precondition("not here");
            refusal.metadata_mut().insert("leader", "h2".parse().unwrap());
            return Err(refusal);
        }
        if message.payload == b"hold" {
            self.holds.notify_one();
            self.goes_on.notified().await;
        }
        Ok(Response::new(PeerResponse { payload: message.payload }))
    }

    fn stopped(&self) -> impl Future<Output = ()> + use<> {
        let mut stop = self.stop.subscribe();
        async move { drop(stop.changed().await) }
    }

    fn serve(&self) -> (KeptStreams<PeerRequest>, JoinHandle<()>) {
        let incoming = TcpIncoming::bind("127.0.0.1:0".parse().unwrap()).unwrap().with_nodelay(Some(true));
        let endpoint = Endpoint::from_shared(format!("http://{}", incoming.local_addr().unwrap())).unwrap();
        let server = Server::builder().add_service(PeerServer::new(self.clone()));
        let server = server.serve_with_incoming_shutdown(incoming, self.stopped());
        (KeptStreams::new(endpoint.connect_lazy()), tokio::spawn(async move { server.await.unwrap() }))
    }

    fn calls(&self) -> Vec<&'static str> {
        self.calls.lock().unwrap().clone()
    }
}

#[tonic::async_trait]
impl Peer for Echo {
    async fn exchange(&self, request: Request<PeerRequest>) -> Result<Response<PeerResponse>, Status> {
        self.calls.lock().unwrap().push("call");
        self.clone().answer(request.into_inner()).await
    }

    type ExchangeEachStream = Answers<PeerResponse>;

    async fn exchange_each(
        &self,
        request: Request<Streaming<PeerRequest>>,
    ) -> Result<Response<Self::ExchangeEachStream>, Status> {
        self.calls.lock().unwrap().push("stream");
        if self.is_older {
            return Err(Status::unimplemented(""));
        }
        let echo = self.clone();
        Ok(answer_each(request.into_inner(), self.stopped(), move |message| echo.clone().answer(message)))
    }
}

async fn say(streams: &KeptStreams<PeerRequest>, text: &str) -> Result<String, Status> {
    let answer = streams.call(PeerRequest { payload: text.into(), ..Default::default() });
    Ok(String::from_utf8(timeout(PATIENCE, answer).await.expect("no answer")?.payload).unwrap())
}

async fn is_echoed(streams: &KeptStreams<PeerRequest>, texts: &[&str]) {
    for text in texts {
        assert_eq!(say(streams, text).await.unwrap(), *text);
    }
}

#[tokio::test]
async fn small_messages_share_a_stream_and_a_large_one_has_its_own_call() {
    let echo = Echo::default();
    let (streams, _) = echo.serve();
    is_echoed(&streams, &["one", "two", &"x".repeat(SMALL_BYTES), "three"]).await;
    assert_eq!(echo.calls(), ["stream", "call"]);
}

#[tokio::test]
async fn a_call_alone_leaves_the_stream_open_and_one_that_is_not_wanted_ends() {
    let echo = Echo::default();
    let (streams, _) = echo.serve();
    is_echoed(&streams, &["one"]).await;
    streams.call_alone(PeerRequest::default()).await.unwrap();
    is_echoed(&streams, &["two"]).await;
    assert_eq!(echo.calls(), ["stream", "call"]);
    streams.keep(false);
    is_echoed(&streams, &["three"]).await;
    streams.keep(true);
    is_echoed(&streams, &["four"]).await;
    assert_eq!(echo.calls()[2..], ["call", "stream"]);
}

#[tokio::test]
async fn a_refusal_arrives_whole_on_a_new_stream_and_on_a_used_one() {
    let (streams, _) = Echo::default().serve();
    for _ in 0..2 {
        let refusal = say(&streams, "refuse").await.unwrap_err();
        assert_eq!((refusal.code(), refusal.message()), (Code::FailedPrecondition, "not here"));
        assert_eq!(refusal.metadata().get("leader").unwrap(), "h2");
        is_echoed(&streams, &["next"]).await;
    }
}

#[tokio::test]
async fn a_slow_answer_holds_up_nobody_and_goes_to_nobody_else_once_it_is_given_up() {
    let echo = Echo::default();
    let (streams, _) = echo.serve();
    is_echoed(&streams, &["first"]).await;
    let beside = async {
        echo.holds.notified().await;
        is_echoed(&streams, &["beside"]).await;
    };
    tokio::select! {
        held = say(&streams, "hold") => panic!("{held:?}"),
        () = beside => (),
    }
    echo.goes_on.notify_one();
    is_echoed(&streams, &["after", "and after"]).await;
}

#[tokio::test]
async fn an_older_agent_gets_calls_and_is_asked_for_a_stream_again_later() {
    let echo = Echo { is_older: true, ..Echo::default() };
    let (streams, _) = echo.serve();
    is_echoed(&streams, &["one", "two"]).await;
    assert_eq!(echo.calls(), ["stream", "call", "call"]);
    streams.known().ask_again = Some(Instant::now());
    is_echoed(&streams, &["three"]).await;
    assert_eq!(echo.calls()[3..], ["stream", "call"]);
}

#[tokio::test]
async fn an_idle_stream_keeps_no_agent_from_stopping() {
    let echo = Echo::default();
    let (streams, server) = echo.serve();
    is_echoed(&streams, &["one"]).await;
    echo.stop.send_replace(());
    timeout(PATIENCE, server).await.expect("it waits for the stream").unwrap();
    assert_eq!(say(&streams, "two").await.unwrap_err().code(), Code::Unavailable);
}
