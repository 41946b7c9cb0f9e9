//! Tests of `Balancers` and `Probers` over fakes.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use ports::{
    Balancer, ProbeSpec, Prober, Target, TargetHealth,
    balancer::fake::{Call, FakeBalancer},
    prober::fake::FakeProber,
};
use tempfile::TempDir;

use super::*;

fn first() -> Target {
    Target { host: "h1".parse().unwrap(), address: at(0) }
}

fn at(number: usize) -> SocketAddr {
    address_of("127.0.0.1:8080".parse().unwrap(), number)
}

fn target(number: usize) -> Target {
    Target { address: at(number), ..first() }
}

/// Three instances were started, and `wanted` are configured now.
fn started_with_three(wanted: usize) -> (TempDir, Arc<Count>) {
    let dir = tempfile::tempdir().unwrap();
    Count::open(dir.path(), 3).unwrap().renew().unwrap();
    let count = Count::open(dir.path(), wanted).unwrap();
    (dir, count)
}

#[tokio::test]
async fn all_instances_leave_despite_config_change() {
    let (_dir, count) = started_with_three(1);
    let balancer = FakeBalancer::new();
    for number in 0..3 {
        balancer.set_healthy(&target(number), true);
    }
    let all = Balancers::new(Arc::new(balancer.clone()), count.clone());
    all.join(&first()).await.unwrap();
    assert_eq!(count_registered(&balancer).await, 3);
    assert_eq!(all.leave(&first()).await.unwrap(), None);
    balancer.set_drain_time(Some(Duration::from_secs(4)));
    assert_eq!(all.leave(&first()).await.unwrap(), Some(Duration::from_secs(4)));
    assert_eq!(count_registered(&balancer).await, 0);
    assert_eq!(all.health(&first()).await.unwrap(), TargetHealth::Absent);

    // The next start has one instance, and so do the next join and drain.
    count.renew().unwrap();
    all.join(&first()).await.unwrap();
    assert_eq!(count_registered(&balancer).await, 1);
    // A target that another agent has registered meanwhile is deregistered too.
    balancer.join(&target(2)).await.unwrap();
    all.leave(&first()).await.unwrap();
    assert_eq!(count_registered(&balancer).await, 0);
}

#[tokio::test]
async fn the_balancer_is_checked_once_for_all_instances() {
    let (_dir, count) = started_with_three(3);
    let balancer = FakeBalancer::new();
    Balancers::new(Arc::new(balancer.clone()), count).check(&first()).await.unwrap();
    assert_eq!(balancer.calls(), [Call::Check(first())]);
}

#[tokio::test]
async fn after_a_reboot_with_fewer_instances_none_stays_registered() {
    let (dir, count) = started_with_three(1);
    let balancer = FakeBalancer::new();
    (0..3).for_each(|number| balancer.set_healthy(&target(number), true));
    Balancers::new(Arc::new(balancer.clone()), count.clone()).join(&first()).await.unwrap();
    // After a reboot nothing runs, nothing was drained, and the next start has one instance. The balancer is throttling.
    count.renew().unwrap();
    let all = Balancers::new(Arc::new(balancer.clone()), count);
    balancer.outage(Some(ports::FaultKind::Throttled));
    all.health(&first()).await.unwrap_err();
    balancer.outage(None);
    assert_eq!(count_registered(&balancer).await, 3);
    // A restarted agent with the same configuration still knows the removed instances.
    let count = Count::open(dir.path(), 1).unwrap();
    let all = Balancers::new(Arc::new(balancer.clone()), count.clone());
    all.join(&first()).await.unwrap();
    assert_eq!(count_registered(&balancer).await, 1);
    assert_eq!(count.left_behind(), 1..1);
    assert_eq!(Count::open(dir.path(), 1).unwrap().reach(), 1);
}

/// The number of targets that are registered and not draining.
async fn count_registered(balancer: &FakeBalancer) -> usize {
    let mut registered = 0;
    for number in 0..4 {
        let health = balancer.health(&target(number)).await.unwrap();
        registered += usize::from(!matches!(health, TargetHealth::Absent | TargetHealth::Draining));
    }
    registered
}

#[tokio::test]
async fn probe_requires_all_instances_and_names_failure() {
    let (_dir, count) = started_with_three(3);
    let fake = FakeProber::new();
    let all = Probers::new(|_| fake.clone(), count.clone());
    let spec = ProbeSpec::Tcp { timeout: Duration::from_secs(1) };
    let probe = async || all.probe(&spec, at(0)).await.map_err(|failure| failure.to_string());
    (0..3).for_each(|number| fake.pass(at(number)));
    assert_eq!(probe().await, Ok(()));
    fake.fail(at(2), "GET / answered 503");
    assert_eq!(probe().await, Err("instance 2: GET / answered 503".to_owned()));
    fake.forget(at(1));
    assert_eq!(probe().await, Err("instance 1: connect: connection refused".to_owned()));
}

#[test]
fn the_first_instance_has_the_services_port_and_directory() {
    let dir = Path::new("/state/services/web");
    assert_eq!(dir_of(dir, 0), dir);
    assert_eq!(dir_of(dir, 2), dir.join("instances/2"));
    assert_eq!((at(0).port(), at(3).port()), (8080, 8083));
}
