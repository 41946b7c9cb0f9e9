//! Calls whose answer does not come.

use std::sync::atomic::Ordering;

use model::fleet::{Act, Report};
use tokio::time::timeout;

use super::*;
use crate::cluster::test_cluster::{PATIENCE, two};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_taken_by_a_node_that_stopped_then_is_a_lost_answer_and_not_a_lost_majority() {
    let dir = tempfile::TempDir::new().unwrap();
    let (link, away) = two(dir.path()).await;
    let before = link.node().status().borrow().last_log;
    away.store(true, Ordering::Release);
    let command = link.command(Act::RaiseLevel { level: 1 });
    let (with, asked) = (link.clone(), command.clone());
    let asked = tokio::spawn(async move { with.submit(&asked, Duration::from_secs(4)).await });
    let mut group = link.node().status();
    let taken = timeout(PATIENCE, group.wait_for(|now| now.last_log > before)).await;
    drop(taken.expect("it was not taken").unwrap());
    link.node().halt().await;
    let lost = asked.await.unwrap().unwrap_err();
    assert!(matches!(lost, LinkError::AnswerLost { .. }), "{lost}");
    let late = link.submit(&command, Duration::from_secs(1)).await.unwrap_err();
    assert!(matches!(late, LinkError::NoLeader { .. }), "{late}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_many_hosts_leaves_the_voters_time_when_it_finds_no_leader() {
    let dir = tempfile::TempDir::new().unwrap();
    let (link, _away) = two(dir.path()).await;
    link.node().halt().await;
    let mut group = link.node().status();
    drop(timeout(PATIENCE, group.wait_for(|now| now.role == raft::Role::Stopped)).await.unwrap());
    // A node that has stopped takes no call of an agent.
    link.peers().are([link.me()].into());
    let report = Report::Runs { release: None };
    let report =
        link.command(Act::Report { host: link.host().clone(), service: "web".parse().unwrap(), report });
    link.set_large(true);
    let least = large_fleet::BACK_OFF.mul_f64(0.4);
    assert!(
        timeout(least, link.sight(b"{}", &crate::leader::HostProfile::new(String::new(), &[], None)))
            .await
            .is_err(),
        "a sighting is sent again at once"
    );
    let again = timeout(least, link.submit(&report, Duration::from_millis(50))).await;
    assert!(again.is_err(), "a report is offered again at once");

    let others = (1..=100).map(|number| SocketAddr::from(([127, 0, 1, number], 7100)));
    let all: Vec<SocketAddr> = [link.me()].into_iter().chain(others).collect();
    let round = link.round(all.clone());
    assert_eq!((round[0], round.len()), (link.me(), 3), "it is soon back at the members");
    link.set_large(false);
    assert_eq!(link.round(all.clone()), all);
}
