//! Validation of peer requests.

use std::time::Duration;

use crate::common::{CALL_TIMEOUT, Group, TallyCommand, WAIT_TIMEOUT, id, ids};
use api::v1::{PeerRequest, peer_client::PeerClient};
use raft::ChangeError;
use tonic::{Code, Status};

fn request() -> PeerRequest {
    PeerRequest {
        version: 1,
        cluster: "blue".to_owned(),
        from: "x".to_owned(),
        to: "a".to_owned(),
        kind: "vote".to_owned(),
        payload: b"{}".to_vec(),
        state: Vec::new(),
    }
}

async fn refusal(group: &Group, request: PeerRequest) -> Status {
    let address = format!("http://{}", group.host("a").address);
    let mut client = PeerClient::connect(address).await.unwrap();
    client.exchange(request).await.unwrap_err()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn misaddressed_or_invalid_messages_are_rejected() {
    let group = Group::bootstrapped(["a"]).await;
    let cases = [
        (
            PeerRequest { cluster: "green".to_owned(), ..request() },
            Code::FailedPrecondition,
            "node x is of cluster green, node a is of cluster blue",
        ),
        (
            PeerRequest { to: "b".to_owned(), ..request() },
            Code::FailedPrecondition,
            "node x called node b, this is node a",
        ),
        (PeerRequest { version: 2, ..request() }, Code::FailedPrecondition, "version 2"),
        (PeerRequest { kind: "gossip".to_owned(), ..request() }, Code::Unimplemented, "gossip"),
        (request(), Code::InvalidArgument, "the vote message of node x cannot be read"),
    ];
    for (request, code, text) in cases {
        let status = refusal(&group, request).await;
        assert_eq!(status.code(), code, "{status}");
        assert!(status.message().contains(text), "{status}");
    }
    group.commit(TallyCommand::Add(1)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_node_returns_unavailable() {
    let group = Group::bootstrapped(["a"]).await;
    group.leader().await;
    group.host("a").node.shutdown().await;
    let vote =
        r#"{"vote":{"leader_id":{"term":9,"node_id":"x"},"committed":false},"last_log_id":null}"#;
    let status =
        refusal(&group, PeerRequest { payload: vote.as_bytes().to_vec(), ..request() }).await;
    assert_eq!(status.code(), Code::Unavailable, "{status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_is_not_replicated_to_other_cluster() {
    let mut group = Group::bootstrapped(["a"]).await;
    group.commit(TallyCommand::Add(1)).await;
    group.cluster = "green".parse().unwrap();
    group.start("b").await;
    let host = group.host("a");
    let foreign = group.host("b");
    host.node.add_learner(id("b"), foreign.address, CALL_TIMEOUT).await.unwrap();
    let refused = host.node.set_voters(ids(["a", "b"]), Duration::from_secs(1)).await.unwrap_err();
    assert!(matches!(refused, ChangeError::NotCaughtUp { node, .. } if node == id("b")));
    assert!(!foreign.node.is_initialised().await.unwrap());
    assert_eq!(foreign.node.state().borrow().applied, 0);
}

const NEWER_VOTE: &str = r#"{"leader_id":{"term":9,"node_id":"x"},"committed":true}"#;
const OLDER_VOTE: &str = r#"{"leader_id":{"term":0,"node_id":"x"},"committed":true}"#;

/// A request with one part of an 8-byte snapshot.
fn part(vote: &str, offset: u64, state: &[u8]) -> PeerRequest {
    let payload =
        format!(r#"{{"vote":{vote},"upto":null,"offset_bytes":{offset},"state_bytes":8}}"#);
    let kind = "snapshot_part".to_owned();
    let payload = payload.into_bytes();
    PeerRequest { kind, payload, state: state.to_vec(), ..request() }
}

async fn send_part(group: &Group, part: PeerRequest) -> String {
    let address = format!("http://{}", group.host("a").address);
    let answer = PeerClient::connect(address).await.unwrap().exchange(part).await.unwrap();
    String::from_utf8(answer.into_inner().payload).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_parts_check_vote_size_and_checksum() {
    let mut group = Group::new();
    group.timers.snapshot = Duration::from_secs(1);
    group.bootstrap(["a"]).await;
    let revision = group.commit(TallyCommand::Add(7)).await;

    let deposed = send_part(&group, part(OLDER_VOTE, 0, b"half")).await;
    assert!(
        deposed.contains(r#""held_bytes":0"#) && deposed.contains(r#""node_id":"a""#),
        "{deposed}"
    );
    let huge = String::from_utf8(part(NEWER_VOTE, 0, b"half").payload).unwrap();
    let huge = huge.replace(r#""state_bytes":8"#, r#""state_bytes":99999999999"#).into_bytes();
    let status =
        refusal(&group, PeerRequest { payload: huge, ..part(NEWER_VOTE, 0, b"half") }).await;
    assert!(status.message().contains("larger than any"), "{status}");
    assert!(send_part(&group, part(NEWER_VOTE, 0, b"half")).await.contains(r#""held_bytes":4"#));
    let status = refusal(&group, part(NEWER_VOTE, 4, b"and more")).await;
    assert!(status.message().contains("than the 8 bytes"), "{status}");
    // An abandoned transfer expires.
    let deadline = tokio::time::Instant::now() + WAIT_TIMEOUT;
    while !send_part(&group, part(NEWER_VOTE, 4, b"")).await.contains(r#""held_bytes":0"#) {
        assert!(
            tokio::time::Instant::now() < deadline,
            "deadline has elapsed: the first half is still there"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    send_part(&group, part(NEWER_VOTE, 0, b"half")).await;
    let template = r#"{"vote":VOTE,"meta":{"last_log_id":null,"last_membership":{"log_id":null,"membership":{"configs":[],"nodes":{}}}},
        "before_bytes":4,"state_bytes":8,"state_checksum":"0123456789abcdef"}"#;
    let payload = template.replace("VOTE", NEWER_VOTE).into_bytes();
    let last_part =
        PeerRequest { kind: "snapshot".to_owned(), payload, state: b"half".to_vec(), ..request() };
    let status = refusal(&group, last_part.clone()).await;
    assert!(status.message().contains("not as it was sent: 8 bytes with checksum"), "{status}");
    let status = refusal(&group, last_part).await;
    assert!(status.message().contains("are not here"), "{status}");
    assert_eq!(
        group.wait_for_convergence(revision).await.sum,
        7,
        "snapshot should not be installed"
    );
    group.commit(TallyCommand::Add(1)).await;
}
