//! Reads of many secrets, within Parameter Store's quota.

use std::{collections::BTreeSet, time::Duration};

use aws::Session;
use fakeaws::{Fault, FaultKind as Cause, Settings, TargetType};
use futures_util::future::join_all;
use ports::{Balancer as _, FaultKind, Secret};
use tokio::time::Instant;

use crate::stage::{DEADLINE, Service, TestAccount, fast_options, target_of, wait_for};

const READ: &str = "ssm:GetParameter";

async fn parameters(stage: &TestAccount, count: usize) -> BTreeSet<Secret> {
    let mut all = BTreeSet::new();
    for number in 0..count {
        stage.control.put_object("ssm", &format!("/web/{number}"), b"value".to_vec()).await.expect("put");
        all.insert(format!("ssm:/web/{number}").parse().expect("an address"));
    }
    all
}

#[tokio::test]
async fn load_balancer_calls_do_not_wait_behind_secrets() {
    let stage = TestAccount::with(Settings::default()).await;
    let all = parameters(&stage, 200).await;
    let service = Service::new(0).await;
    let (group, _) = stage.group("web", &fast_options(TargetType::Ip)).await;
    let session = Session::new(stage.config());
    let (balancer, target) = target_of(&session, &[&group], "h1", service.address);
    let secrets = session.secrets();
    let reads =
        join_all(all.iter().map(async |secret| secrets.read(secret).await.expect("it waits its turn")));
    let health = async {
        wait_for("the burst to be used up", async || stage.calls(READ).await >= 26).await;
        balancer.health(&target).await.expect("it has its own rate limit");
    };
    tokio::select! {
        _ = reads => panic!("the load balancer call came last"),
        () = health => (),
    }
}

#[tokio::test]
async fn a_throttled_read_delays_the_next_ones_of_all_services() {
    let stage = TestAccount::new().await;
    let secret = parameters(&stage, 1).await.pop_first().expect("one");
    stage.control.add_fault(&Fault::of(READ, Cause::Throttle).calls(2)).await.expect("add a fault");
    let session = stage.session();
    let began = Instant::now();
    for _ in 0..2 {
        assert_eq!(session.secrets().read(&secret).await.expect_err("throttled").kind, FaultKind::Throttled);
    }
    assert_eq!(session.secrets().read(&secret).await.expect("it is over"), "value");
    assert!(began.elapsed() >= Duration::from_millis(750), "{:?}", began.elapsed());
}

#[tokio::test]
async fn a_check_of_two_hundred_reports_only_the_missing_one() {
    let stage = TestAccount::with(Settings::default()).await;
    let mut all = parameters(&stage, 199).await;
    let missing: Secret = "ssm:/web/missing".parse().expect("an address");
    all.insert(missing.clone());
    stage.control.add_fault(&Fault::of(READ, Cause::Throttle).calls(3)).await.expect("add a fault");
    let found = stage.session().check_secrets(&all, DEADLINE).await;
    assert_eq!(found, (vec![(missing, "read ssm:/web/missing: ParameterNotFound".to_owned())], 0));
}

#[tokio::test]
async fn a_check_counts_the_secrets_that_it_has_no_time_for() {
    let stage = TestAccount::new().await;
    let all = parameters(&stage, 3).await;
    stage.control.add_fault(&Fault::of(READ, Cause::Throttle)).await.expect("add a fault");
    assert_eq!(stage.session().check_secrets(&all, Duration::from_millis(300)).await, (vec![], 3));
}
