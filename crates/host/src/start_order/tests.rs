use std::sync::Arc;

use model::{
    Fence, Incarnation, Release, Revision,
    host::{Health, Instance, Probe},
};
use ports::supervisor::{FakeSupervisor, fake::launch};
use tokio::sync::Notify;

use super::*;

/// Timeout for an expected event.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Longer than any test.
const LONG: Duration = Duration::from_secs(3600);

fn sighting(availability: Availability, release: Option<&str>, probe: Option<bool>) -> Sighting {
    let probe = probe.map(|passed| Probe { passed, ago: Duration::ZERO, reason: String::new() });
    Sighting {
        revision: None,
        phase: PhaseKind::Steady,
        fence: None,
        release: release.map(|id| id.parse().unwrap()),
        since: Duration::ZERO,
        availability,
        problem: None,
        obstacle: None,
        obstacle_beside: None,
        waits_for: None,
        pid: None,
        restarts: 0,
        health: Health { instances: Vec::<Instance>::new(), probe, ..Health::default() },
        staged: Default::default(),
        staging: None,
        staging_progress: None,
        unanswered: 0,
    }
}

fn name(name: &str) -> ServiceName {
    name.parse().unwrap()
}

fn fence(revision: u64) -> Fence {
    Fence { incarnation: Incarnation(1), revision: Revision(revision) }
}

/// The ledger of a host that had a release in service.
fn serving() -> Ledger {
    let release = Release {
        id: "a".parse().unwrap(),
        source: "/a".into(),
        migrates: false,
        schema: None,
        definition: None,
        secrets: None,
    };
    Ledger { serving: Some(release), ..Ledger::default() }
}

type StatusSender = watch::Sender<Option<Sighting>>;

fn order_after(dependencies: &[&str], limit: Duration) -> (Order, Vec<StatusSender>) {
    let (senders, receivers): (Vec<_>, Vec<_>) =
        dependencies.iter().map(|_| watch::channel(None)).unzip();
    let dependencies = dependencies.iter().map(|other| name(other)).zip(receivers).collect();
    (Order { service: name("web"), dependencies, limit }, senders)
}

#[test]
fn dependency_is_satisfied_when_healthy_or_not_meant_to_run() {
    use Availability::{In, Out, Unknown};
    for (status, expected, why) in [
        (sighting(In, Some("a"), None), true, "it is in service"),
        (sighting(Out, Some("a"), Some(true)), true, "it is healthy, and on its way into service"),
        (sighting(Out, None, None), true, "the host should run nothing"),
        (sighting(Unknown, None, None), false, "it has not been observed yet"),
        (sighting(Unknown, Some("a"), None), false, "it was just found"),
        (sighting(Out, Some("a"), None), false, "it starts"),
        (sighting(Out, Some("a"), Some(false)), false, "it is unhealthy"),
        (
            Sighting { phase: PhaseKind::Parked, ..sighting(Out, Some("a"), None) },
            true,
            "maintenance",
        ),
    ] {
        assert_eq!(is_satisfied(&status), expected, "{why}");
    }
}

#[tokio::test]
async fn start_waits_for_and_lists_all_dependencies() {
    let (order, senders) = order_after(&["cache", "db"], LONG);
    let notify = Arc::new(Notify::new());
    let (messages, mut received) = watch::channel(String::new());
    let waiting = tokio::spawn({
        let notify = notify.clone();
        async move {
            let report = |text| {
                messages.send_replace(text);
                notify.notify_one();
            };
            order.wait(&serving(), &FakeSupervisor::new(), report).await;
        }
    });
    let both =
        received.wait_for(|text| text.starts_with("cache and db to be healthy, for at most 3"));
    timeout(TIMEOUT, both)
        .await
        .expect("both dependencies should be listed")
        .expect("the wait ended early");
    senders[0].send_replace(Some(sighting(Availability::In, Some("a"), None)));
    let one = received.wait_for(|text| text.starts_with("db to be healthy, for "));
    timeout(TIMEOUT, one)
        .await
        .expect("one dependency should remain")
        .expect("the wait ended early");
    assert!(!waiting.is_finished());
    senders[1].send_replace(Some(sighting(Availability::Out, Some("a"), Some(true))));
    timeout(TIMEOUT, waiting).await.expect("the wait should end").unwrap();
}

#[tokio::test]
async fn dependency_wait_times_out() {
    let (order, _senders) = order_after(&["db"], Duration::from_millis(30));
    let ledger = serving();
    let supervisor = FakeSupervisor::new();
    timeout(TIMEOUT, order.wait(&ledger, &supervisor, |_| ()))
        .await
        .expect("the wait should time out");
}

#[tokio::test]
async fn a_running_or_undeployed_service_does_not_wait() {
    let running = FakeSupervisor::new();
    running.start(&launch(fence(1), "a".parse().unwrap(), "/a/bin/serve".as_ref())).await.unwrap();
    let silent = FakeSupervisor::new();
    silent.fail(1);
    for (ledger, supervisor, why) in [
        (serving(), running, "it runs"),
        (Ledger::default(), FakeSupervisor::new(), "nothing is deployed"),
        (serving(), silent, "its keeper is unresponsive"),
    ] {
        let (order, _senders) = order_after(&["db"], LONG);
        let waited = order.wait(&ledger, &supervisor, |_| ());
        timeout(TIMEOUT, waited).await.unwrap_or_else(|_| panic!("still waiting although {why}"));
    }
    let (alone, _) = order_after(&[], LONG);
    timeout(TIMEOUT, alone.wait(&serving(), &FakeSupervisor::new(), |_| ()))
        .await
        .expect("no dependencies to wait for");
}
