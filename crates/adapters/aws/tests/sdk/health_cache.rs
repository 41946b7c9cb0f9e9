//! The health cache, which serves all hosts from one request per group.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use aws::{Group, HealthCache};
use aws_sdk_elasticloadbalancingv2::{Client, types::TargetDescription};
use fakeaws::{Fault, FaultKind as Cause, GroupOptions, GroupView, Settings, TargetType};
use futures_util::future::join_all;
use ports::{Balancer as _, Fault as PortFault, FaultKind, Target, TargetHealth};

use crate::fixture::{
    DEADLINE, REGION, Service, TestAccount, balancer_and_target, fast_options, wait_for,
};

const HEALTH: &str = "elasticloadbalancing:DescribeTargetHealth";
/// Maximum age of a cached result for a steady host.
const MAX_AGE: Duration = Duration::from_secs(9);

async fn cached_health(
    health_cache: &HealthCache,
    group: &GroupView,
    target: &Target,
    age: Duration,
) -> Result<TargetHealth, PortFault> {
    let group = Group { arn: group.arn.clone(), name: group.name.clone(), port: 0 };
    health_cache.get(REGION, &group, target, age).await.map(|(health, _)| health)
}

/// Registers 100 targets on one IP address. Only the first one responds.
async fn register_hundred(
    account: &TestAccount,
    group: &GroupView,
    first: SocketAddr,
) -> Vec<Target> {
    let target = |offset| Target {
        host: format!("h{offset}").parse().expect("name should be valid"),
        address: SocketAddr::new(first.ip(), first.port() - offset),
    };
    let targets: Vec<Target> = (0..100).map(target).collect();
    let described = targets.iter().map(|target| {
        let id = target.address.ip().to_string();
        let port = target.address.port().into();
        TargetDescription::builder().id(id).port(port).build()
    });
    let call = Client::new(&account.config()).register_targets().target_group_arn(&group.arn);
    call.set_targets(Some(described.collect())).send().await.expect("register all");
    targets
}

#[tokio::test]
async fn hundred_steady_hosts_share_one_call() {
    // Use AWS's default rate limits.
    let account = TestAccount::with(Settings::default()).await;
    let service = Service::new(0).await;
    let slow =
        GroupOptions { health_interval: Duration::from_secs(600), ..fast_options(TargetType::Ip) };
    let (group, _) = account.group("web", &slow).await;
    let targets = register_hundred(&account, &group, service.address).await;
    let session = account.session();
    let (balancer, first) = balancer_and_target(&session, &[&group], "h0", service.address);
    wait_for("the first target to be healthy", async || {
        balancer.health(&first).await.expect("query health") == TargetHealth::InService
    })
    .await;
    account.control.reset_calls().await.unwrap();
    let health_cache = session.health_cache();
    for _ in 0..5 {
        let all = join_all(
            targets.iter().map(|target| cached_health(&health_cache, &group, target, MAX_AGE)),
        )
        .await;
        let all: Vec<TargetHealth> =
            all.into_iter().map(|health| health.expect("missing response")).collect();
        assert_eq!((&all[0], &all[1]), (&TargetHealth::InService, &TargetHealth::Initial));
    }
    let calls = account.control.calls().await.unwrap();
    assert!(calls.iter().all(|count| count.throttled == 0), "{calls:?}");
    assert_eq!(account.calls(HEALTH).await, 1, "{calls:?}");
}

#[tokio::test]
async fn cached_health_matches_direct_query() {
    let account = TestAccount::new().await;
    let service = Service::new(0).await;
    let id = account.instance(service.ip()).await;
    let (group, _) = account.group("web", &fast_options(TargetType::Instance)).await;
    let session = account.session();
    let (balancer, target) = balancer_and_target(&session, &[&group], &id, service.address);
    let health_cache = session.health_cache();
    let compare_health = async || {
        let direct = balancer.health(&target).await.expect("direct query");
        let cached = cached_health(&health_cache, &group, &target, Duration::ZERO)
            .await
            .expect("cached query");
        assert_eq!(cached, direct);
        direct
    };
    assert_eq!(compare_health().await, TargetHealth::Absent);
    balancer.join(&target).await.expect("join");
    wait_for("the target to be in service", async || {
        balancer.health(&target).await.expect("query health") == TargetHealth::InService
    })
    .await;
    assert_eq!(compare_health().await, TargetHealth::InService);
    let shifted_zones = vec![format!("{REGION}a")];
    let shifted = GroupOptions { shifted_zones, ..fast_options(TargetType::Instance) };
    account.control.put_group("web", &shifted).await.expect("start a zonal shift");
    let health = compare_health().await;
    assert_eq!(health, TargetHealth::Unused { reason: "healthy: zonal_shift_active".into() });
    account.control.detach("web").await.expect("detach the listener");
    let health = compare_health().await;
    assert!(
        matches!(&health, TargetHealth::Unused { reason } if reason.contains("Target.NotInUse"))
    );
    let other = Target { host: "h1".parse().expect("name should be valid"), ..target.clone() };
    let fault = cached_health(&health_cache, &group, &other, MAX_AGE)
        .await
        .expect_err("not an instance id");
    assert_eq!(fault.kind, FaultKind::Permanent);
}

#[tokio::test]
async fn throttled_call_is_not_repeated_per_host() {
    let account = TestAccount::new().await;
    let service = Service::new(0).await;
    let (group, _) = account.group("web", &fast_options(TargetType::Ip)).await;
    account.control.add_fault(&Fault::new(HEALTH, Cause::Throttle)).await.unwrap();
    let health_cache = account.session().health_cache();
    let (_, target) = balancer_and_target(&account.session(), &[&group], "h1", service.address);
    for cached in
        join_all((0..50).map(|_| cached_health(&health_cache, &group, &target, MAX_AGE))).await
    {
        assert_eq!(cached.expect_err("throttled").kind, FaultKind::Throttled);
    }
    assert_eq!(account.calls(HEALTH).await, 1);
    account.control.clear_faults().await.unwrap();
    wait_for("the call to be retried", async || {
        cached_health(&health_cache, &group, &target, MAX_AGE).await.is_ok()
    })
    .await;
}

#[tokio::test]
async fn thousand_changing_hosts_share_ten_calls_a_second() {
    // Use AWS's default rate limits.
    let account = TestAccount::with(Settings::default()).await;
    let service = Service::new(0).await;
    let (group, _) = account.group("web", &fast_options(TargetType::Ip)).await;
    let (_, target) = balancer_and_target(&account.session(), &[&group], "h1", service.address);
    let health_cache = account.session().health_cache();

    let began = Instant::now();
    let poll = async |host: u64| {
        tokio::time::sleep(Duration::from_millis(host)).await;
        for _ in 0..5 {
            cached_health(&health_cache, &group, &target, Duration::ZERO)
                .await
                .expect("query health");
        }
    };
    tokio::time::timeout(DEADLINE, join_all((0..1_000).map(poll))).await.expect("answer all hosts");
    let took = began.elapsed();

    let calls = account.calls(HEALTH).await;
    println!("{calls} calls in {took:?}");
    assert!(u128::from(calls) <= took.as_millis() / 100 + 1, "{calls} calls in {took:?}");
}

#[tokio::test]
async fn fresh_query_ignores_a_request_in_flight() {
    let account = TestAccount::new().await;
    let service = Service::new(0).await;
    let (group, _) = account.group("web", &fast_options(TargetType::Ip)).await;
    let (_, target) = balancer_and_target(&account.session(), &[&group], "h1", service.address);
    let health_cache = account.session().health_cache();
    let slow = Fault::new(HEALTH, Cause::Slow { ms: 1_000 }).calls(1);
    account.control.add_fault(&slow).await.unwrap();

    let query = async || {
        cached_health(&health_cache, &group, &target, Duration::ZERO).await.expect("query health")
    };
    tokio::join!(query(), async {
        wait_for("the first request", async || account.calls(HEALTH).await == 1).await;
        query().await
    });
    assert_eq!(account.calls(HEALTH).await, 2);
}

#[tokio::test]
async fn ten_changing_groups_share_one_rate_limit() {
    let account = TestAccount::new().await;
    let service = Service::new(0).await;
    let health_cache = account.session().health_cache();

    let began = Instant::now();
    let poll = async |number: u32| {
        let (group, _) =
            account.group(&format!("web-{number}"), &fast_options(TargetType::Ip)).await;
        let (_, target) = balancer_and_target(&account.session(), &[&group], "h1", service.address);
        for _ in 0..10 {
            cached_health(&health_cache, &group, &target, Duration::ZERO)
                .await
                .expect("query health");
        }
    };
    join_all((0..10).map(poll)).await;
    assert!(began.elapsed() >= Duration::from_secs(3), "100 reads in {:?}", began.elapsed());
}
