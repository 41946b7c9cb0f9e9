//! The leader's loop, on real nodes.

use std::sync::atomic::Ordering;

use crate::tasks::Tasks;
use futures_util::FutureExt as _;
use model::fleet::{Availability, Declaration, Enrolment, SUPPORTED_LEVEL};
use tokio::time::timeout;

use super::*;
use crate::cluster::test_cluster::{PATIENCE, two};

async fn enrol(link: &Link, host: &HostId) {
    let declared = Declaration { port: 8100, probe: None, balancer: None, channel: None };
    let enrolment = Enrolment {
        host: host.clone(),
        state: host.to_string(),
        address: link.me(),
        zone: None,
        declares: BTreeMap::from([("web".parse().unwrap(), declared)]),
        level: SUPPORTED_LEVEL,
        obeyed: None,
        migrated: Default::default(),
        migrated_before: Default::default(),
    };
    link.propose(Act::Enrol(enrolment), PATIENCE).await.unwrap();
}

#[tokio::test]
async fn a_host_that_is_heard_before_its_silence_is_proposed_is_not_called_silent() {
    let dir = tempfile::TempDir::new().unwrap();
    let (link, _away) = two(dir.path()).await;
    let [gone, back]: [HostId; 2] = ["h1", "h2"].map(|host| host.parse().unwrap());
    enrol(&link, &gone).await;
    enrol(&link, &back).await;
    let mut state = link.node().state();
    // Both are silent by now, and one that is heard now is not for as long as this machine has run.
    let mut sightings = Sightings::new(clock::now().since(Timestamp(1000)), Timestamp(0));
    sightings.observe(&state.borrow(), Timestamp(0));
    let leadership = Leadership::default();
    *leadership.lock() = Some(Now::with(sightings));

    let planning =
        Tasks::new(watch::Sender::default()).run("planner".into(), |task| plan(task, &link, &leadership));
    tokio::pin!(planning);
    assert!((&mut planning).now_or_never().is_none(), "the plan is made, and its first act is on its way");
    leadership.hear(&back, ServiceReports::new(), HostProfile::new(String::new(), &[], None));
    // Planned after all silences.
    let raised = timeout(PATIENCE, state.wait_for(|fleet| fleet.level == SUPPORTED_LEVEL));
    let fleet = tokio::select! {
        raised = raised => raised.unwrap().unwrap().clone(),
        () = &mut planning => panic!("it does not lead any more"),
    };
    let is_silent =
        |host| fleet.hosts[host].services.values().all(|here| here.availability == Availability::Unknown);
    assert_eq!((is_silent(&gone), is_silent(&back)), (true, false));
    link.node().halt().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_that_was_not_committed_is_made_again_although_nothing_has_changed() {
    let dir = tempfile::TempDir::new().unwrap();
    let (link, away) = two(dir.path()).await;
    let web: ServiceName = "web".parse().unwrap();
    enrol(&link, link.host()).await;

    // The host says nothing, so that its silence is to be proposed; by then nobody is there to commit it.
    away.store(true, Ordering::Release);
    // Its lease has to end first: what it took before would be committed later, and that is a change.
    let group = link.node().status();
    let lease = Duration::from_secs(1);
    let missed = async {
        while group.borrow().quorum_contact.is_none_or(|at| at.elapsed() < lease) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, missed).await.expect("the other one is not missed");
    let leadership = Leadership::default();
    let sightings = Sightings::new(Duration::from_millis(1), clock::now());
    *leadership.lock() = Some(Now::with(sightings));
    let planning =
        Tasks::new(watch::Sender::default()).run("planner".into(), |task| plan(task, &link, &leadership));
    tokio::pin!(planning);
    let in_vain = timeout(LOST_PAUSE, &mut planning).await;
    assert!(in_vain.is_err(), "it leads, as far as it knows");
    away.store(false, Ordering::Release);

    let mut state = link.node().state();
    let told = state.wait_for(|fleet| {
        let here = fleet.hosts.get(link.host()).and_then(|host| host.services.get(&web));
        here.is_some_and(|here| here.availability == Availability::Unknown)
    });
    tokio::select! {
        told = timeout(PATIENCE, told) => drop(told.expect("what was not committed was never proposed again").unwrap()),
        () = &mut planning => panic!("it does not lead any more"),
    }
    link.node().halt().await;
}
