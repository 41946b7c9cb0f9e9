//! Reads of many secrets, within Parameter Store's quota.

use std::{collections::BTreeSet, time::Duration};

use aws::Session;
use fakeaws::{Fault, FaultKind as Cause, Settings, TargetType};
use futures_util::future::join_all;
use ports::{Balancer as _, FaultKind, Secret};
use tokio::time::Instant;

use crate::fixture::{DEADLINE, Service, TestAccount, balancer_and_target, fast_options, wait_for};

const READ: &str = "ssm:GetParameter";

async fn parameters(account: &TestAccount, count: usize) -> BTreeSet<Secret> {
    let mut all = BTreeSet::new();
    for number in 0..count {
        account
            .control
            .put_object("ssm", &format!("/web/{number}"), b"value".to_vec())
            .await
            .expect("put");
        all.insert(format!("ssm:/web/{number}").parse().expect("address should be valid"));
    }
    all
}

#[tokio::test]
async fn load_balancer_calls_do_not_wait_behind_secrets() {
    let account = TestAccount::with(Settings::default()).await;
    let all = parameters(&account, 200).await;
    let service = Service::new(0).await;
    let (group, _) = account.group("web", &fast_options(TargetType::Ip)).await;
    let session = Session::new(account.config());
    let (balancer, target) = balancer_and_target(&session, &[&group], "h1", service.address);
    let secrets = session.secrets();
    let reads = join_all(all.iter().map(async |secret| {
        secrets.read(secret).await.expect("read should wait for the rate limit")
    }));
    let health = async {
        wait_for("the burst to be used up", async || account.calls(READ).await >= 26).await;
        balancer.health(&target).await.expect("health query should use a separate rate limit");
    };
    tokio::select! {
        _ = reads => panic!("the load balancer call came last"),
        () = health => (),
    }
}

#[tokio::test]
async fn throttling_delays_reads_of_all_services() {
    let account = TestAccount::new().await;
    let secret = parameters(&account, 1).await.pop_first().expect("missing parameter");
    account
        .control
        .add_fault(&Fault::new(READ, Cause::Throttle).calls(2))
        .await
        .expect("add a fault");
    let session = account.session();
    let started = Instant::now();
    for _ in 0..2 {
        assert_eq!(
            session.secrets().read(&secret).await.expect_err("throttled").kind,
            FaultKind::Throttled
        );
    }
    assert_eq!(session.secrets().read(&secret).await.expect("throttling has ended"), "value");
    assert!(started.elapsed() >= Duration::from_millis(750), "{:?}", started.elapsed());
}

#[tokio::test]
async fn check_reports_only_the_missing_secret() {
    let account = TestAccount::with(Settings::default()).await;
    let mut all = parameters(&account, 199).await;
    let missing: Secret = "ssm:/web/missing".parse().expect("address should be valid");
    all.insert(missing.clone());
    account
        .control
        .add_fault(&Fault::new(READ, Cause::Throttle).calls(3))
        .await
        .expect("add a fault");
    let found = account.session().check_secrets(&all, DEADLINE).await;
    assert_eq!(found, (vec![(missing, "read ssm:/web/missing: ParameterNotFound".to_owned())], 0));
}

#[tokio::test]
async fn check_counts_secrets_skipped_at_timeout() {
    let account = TestAccount::new().await;
    let all = parameters(&account, 3).await;
    account.control.add_fault(&Fault::new(READ, Cause::Throttle)).await.expect("add a fault");
    assert_eq!(
        account.session().check_secrets(&all, Duration::from_millis(300)).await,
        (vec![], 3)
    );
}
