//! Tests of the planner loop on real Raft nodes.

use std::sync::atomic::Ordering;

use futures_util::FutureExt as _;
use model::{
    HostId,
    fleet::{Availability, Declaration, Enrolment, SUPPORTED_LEVEL},
};
use tokio::time::timeout;

use super::*;
use crate::{
    cluster::{
        leadership::{HostProfile, ServiceReports},
        test_cluster::{TEST_TIMEOUT, two_nodes},
    },
    tasks::Tasks,
};

async fn enrol(link: &Link, host: &HostId) {
    let declared = Declaration {
        port: 8100,
        probe: None,
        balancer: None,
        channel: None,
        notifies: false,
        beside_fallback: false,
        declines_jobs: false,
        backs_up: false,
    };
    let enrolment = Enrolment {
        host: host.clone(),
        state: host.to_string(),
        address: link.own_address(),
        zone: None,
        declares: BTreeMap::from([("web".parse().unwrap(), declared)]),
        level: SUPPORTED_LEVEL,
        former_states: Vec::new(),
        ledger_incarnation: None,
        migrated: Default::default(),
        migrated_before: Default::default(),
        holdings: Default::default(),
        kept_data: Default::default(),
        system: None,
    };
    link.propose(Mutation::Enrol(enrolment), TEST_TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn host_that_reports_before_the_proposal_is_not_marked_silent() {
    let dir = tempfile::TempDir::new().unwrap();
    let (link, _offline) = two_nodes(dir.path()).await;
    let [silent_host, live_host]: [HostId; 2] = ["h1", "h2"].map(|host| host.parse().unwrap());
    enrol(&link, &silent_host).await;
    enrol(&link, &live_host).await;
    let mut state = link.node().state();
    // The silence timeout is one second less than the machine's uptime, and both hosts were last
    // seen at boot. So both count as silent now, while a host that reports stays live for the
    // rest of the test.
    let mut sightings = Sightings::new(clock::now().since(Timestamp(1000)), Timestamp(0));
    sightings.observe(&state.borrow(), Timestamp(0));
    let leadership = Leadership::default();
    leadership.begin(sightings);

    let planning = Tasks::new(watch::Sender::default())
        .run("planner".into(), |task| plan(task, &link, &leadership));
    tokio::pin!(planning);
    assert!(
        (&mut planning).now_or_never().is_none(),
        "the plan's first mutation should be in flight"
    );
    leadership.record_report(
        &live_host,
        ServiceReports::new(),
        HostProfile::new(String::new(), &[], None),
    );
    // The planner raises the fleet level after all `Silent` mutations, so the new level shows that
    // they are done.
    let raised = timeout(TEST_TIMEOUT, state.wait_for(|fleet| fleet.level == SUPPORTED_LEVEL));
    let fleet = tokio::select! {
        raised = raised => raised.unwrap().unwrap().clone(),
        () = &mut planning => panic!("the node lost leadership"),
    };
    let is_silent = |host| {
        fleet.hosts[host]
            .services
            .values()
            .all(|service| service.availability == Availability::Unknown)
    };
    assert_eq!((is_silent(&silent_host), is_silent(&live_host)), (true, false));
    link.node().halt().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_uncommitted_plan_is_retried_without_a_state_change() {
    let dir = tempfile::TempDir::new().unwrap();
    let (link, offline) = two_nodes(dir.path()).await;
    let web: ServiceName = "web".parse().unwrap();
    enrol(&link, link.host()).await;

    // The host sends no reports, so the planner proposes `Silent`. By then there is no quorum to
    // commit it.
    offline.store(true, Ordering::Release);
    // Wait for the leader's lease to expire. A proposal accepted during the lease would be
    // committed once the quorum returns, and this test needs the state to stay unchanged.
    let status = link.node().status();
    let lease = Duration::from_secs(1);
    let lease_expired = async {
        while status.borrow().quorum_contact.is_none_or(|at| at.elapsed() < lease) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TEST_TIMEOUT, lease_expired).await.expect("the lease did not expire");
    let leadership = Leadership::default();
    let sightings = Sightings::new(Duration::from_millis(1), clock::now());
    leadership.begin(sightings);
    let planning = Tasks::new(watch::Sender::default())
        .run("planner".into(), |task| plan(task, &link, &leadership));
    tokio::pin!(planning);
    let without_quorum = timeout(UNCOMMITTED_PAUSE, &mut planning).await;
    assert!(without_quorum.is_err(), "the node should still consider itself the leader");
    offline.store(false, Ordering::Release);

    let mut state = link.node().state();
    let marked_silent = state.wait_for(|fleet| {
        let service = fleet.hosts.get(link.host()).and_then(|host| host.services.get(&web));
        service.is_some_and(|service| service.availability == Availability::Unknown)
    });
    tokio::select! {
        marked_silent = timeout(TEST_TIMEOUT, marked_silent) => drop(marked_silent.expect("the uncommitted plan was not retried").unwrap()),
        () = &mut planning => panic!("the node lost leadership"),
    }
    link.node().halt().await;
}
