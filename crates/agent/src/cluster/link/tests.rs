//! Tests of calls that get no answer.

use std::sync::atomic::Ordering;

use model::fleet::{Mutation, Reply, Report};
use tokio::time::timeout;

use super::*;
use crate::cluster::test_cluster::{TEST_TIMEOUT, two_nodes};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn halt_after_append_returns_answer_lost() {
    let dir = tempfile::TempDir::new().unwrap();
    let (link, offline) = two_nodes(dir.path()).await;
    let before = link.node().status().borrow().last_log;
    offline.store(true, Ordering::Release);
    let command = link.command(Mutation::RaiseLevel { level: 1 });
    let proposer = link.clone();
    let proposal = command.clone();
    let proposal =
        tokio::spawn(async move { proposer.submit(&proposal, Duration::from_secs(4)).await });
    let mut status = link.node().status();
    let appended = timeout(TEST_TIMEOUT, status.wait_for(|status| status.last_log > before)).await;
    drop(appended.expect("the proposal was not appended").unwrap());
    link.node().halt().await;
    let lost = proposal.await.unwrap().unwrap_err();
    assert!(matches!(lost, LinkError::AnswerLost { .. }), "{lost}");
    let late = link.submit(&command, Duration::from_secs(1)).await.unwrap_err();
    assert!(matches!(late, LinkError::NoLeader { .. }), "{late}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_of_a_forgotten_proposal_returns_answer_lost() {
    let dir = tempfile::TempDir::new().unwrap();
    let (link, offline) = two_nodes(dir.path()).await;
    let mutation = Mutation::RaiseLevel { level: 1 };
    let command = link.command(mutation.clone());
    for _ in 0..200 {
        link.propose(mutation.clone(), TEST_TIMEOUT).await.unwrap();
    }
    let (_, reply) = link.submit(&command, TEST_TIMEOUT).await.unwrap();
    assert!(matches!(reply, Reply::Refused(_)), "a first attempt is refused: {reply:?}");

    let before = link.node().status().borrow().last_log;
    offline.store(true, Ordering::Release);
    let end_outage = async {
        let mut status = link.node().status();
        let appended = timeout(TEST_TIMEOUT, status.wait_for(|status| status.last_log > before));
        drop(appended.await.expect("the proposal was not appended").unwrap());
        tokio::time::sleep(CALL_TIMEOUT).await;
        offline.store(false, Ordering::Release);
    };
    // The first attempt has the earlier deadline and is polled first, so it has always timed out
    // when the outage ends.
    let (result, ()) = tokio::join!(biased; link.submit(&command, TEST_TIMEOUT), end_outage);
    assert!(matches!(result, Err(LinkError::AnswerLost { .. })), "{result:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_in_a_large_fleet_backs_off_without_a_leader() {
    let dir = tempfile::TempDir::new().unwrap();
    let (link, _offline) = two_nodes(dir.path()).await;
    link.node().halt().await;
    let mut status = link.node().status();
    drop(
        timeout(TEST_TIMEOUT, status.wait_for(|status| status.role == raft::Role::Stopped))
            .await
            .unwrap(),
    );
    // A stopped node accepts no calls from agents.
    link.peers().set_members([link.own_address()].into());
    let report = Report::CurrentRelease { release: None };
    let report = link.command(Mutation::Report {
        host: link.host().clone(),
        service: "web".parse().unwrap(),
        report,
    });
    link.set_large(true);
    let min_pause = large_fleet::MEAN_BACKOFF.mul_f64(0.4);
    assert!(
        timeout(
            min_pause,
            link.send_status(
                b"{}",
                &crate::cluster::leadership::HostProfile::new(String::new(), &[], None)
            )
        )
        .await
        .is_err(),
        "the status report was retried without a pause"
    );
    let again = timeout(min_pause, link.submit(&report, Duration::from_millis(50))).await;
    assert!(again.is_err(), "the report was retried without a pause");

    let others = (1..=100).map(|number| SocketAddr::from(([127, 0, 1, number], 7100)));
    let all: Vec<SocketAddr> = [link.own_address()].into_iter().chain(others).collect();
    let round = link.round_addresses(all.clone());
    assert_eq!(
        (round[0], round.len()),
        (link.own_address(), 3),
        "a round includes only two non-members"
    );
    link.set_large(false);
    assert_eq!(link.round_addresses(all.clone()), all);
}
