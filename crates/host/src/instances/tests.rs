//! Tests of `Balancers` and `Probers` over fakes.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use ports::{
    Balancer, ProbeSpec, Prober, Target, TargetHealth,
    balancer::fake::{Call, FakeBalancer},
    prober::fake::FakeProber,
};
use tempfile::TempDir;

use super::*;

fn first_target() -> Target {
    Target { host: "h1".parse().unwrap(), address: instance_address(0) }
}

fn instance_address(number: usize) -> SocketAddr {
    address_of("127.0.0.1:8080".parse().unwrap(), number)
}

fn target(number: usize) -> Target {
    Target { address: instance_address(number), ..first_target() }
}

/// Three instances were started, and `wanted` are configured now.
fn started_with_three(wanted: usize) -> (TempDir, Arc<Count>) {
    let dir = tempfile::tempdir().unwrap();
    Count::open(dir.path(), 3).unwrap().apply_wanted().unwrap();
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
    let balancers = Balancers::new(Arc::new(balancer.clone()), count.clone());
    balancers.join(&first_target()).await.unwrap();
    assert_eq!(count_registered(&balancer).await, 3);
    assert_eq!(balancers.leave(&first_target()).await.unwrap(), None);
    balancer.set_drain_time(Some(Duration::from_secs(4)));
    assert_eq!(balancers.leave(&first_target()).await.unwrap(), Some(Duration::from_secs(4)));
    assert_eq!(count_registered(&balancer).await, 0);
    assert_eq!(balancers.health(&first_target()).await.unwrap(), TargetHealth::Absent);

    // The next start has one instance, and so do the next join and drain.
    count.apply_wanted().unwrap();
    balancers.join(&first_target()).await.unwrap();
    assert_eq!(count_registered(&balancer).await, 1);
    // A target that another agent has registered meanwhile is deregistered too.
    balancer.join(&target(2)).await.unwrap();
    balancers.leave(&first_target()).await.unwrap();
    assert_eq!(count_registered(&balancer).await, 0);
}

#[tokio::test]
async fn the_balancer_is_checked_once_for_all_instances() {
    let (_dir, count) = started_with_three(3);
    let balancer = FakeBalancer::new();
    Balancers::new(Arc::new(balancer.clone()), count).check(&first_target()).await.unwrap();
    assert_eq!(balancer.calls(), [Call::Check(first_target())]);
}

#[tokio::test]
async fn after_a_reboot_with_fewer_instances_none_stays_registered() {
    let (dir, count) = started_with_three(1);
    let balancer = FakeBalancer::new();
    (0..3).for_each(|number| balancer.set_healthy(&target(number), true));
    Balancers::new(Arc::new(balancer.clone()), count.clone()).join(&first_target()).await.unwrap();
    // After a reboot nothing runs, nothing was drained, and the next start has one instance. The
    // balancer is throttling.
    count.apply_wanted().unwrap();
    let balancers = Balancers::new(Arc::new(balancer.clone()), count);
    balancer.outage(Some(ports::FaultKind::Throttled));
    balancers.health(&first_target()).await.unwrap_err();
    balancer.outage(None);
    assert_eq!(count_registered(&balancer).await, 3);
    // A restarted agent with the same configuration still knows the removed instances.
    let count = Count::open(dir.path(), 1).unwrap();
    let balancers = Balancers::new(Arc::new(balancer.clone()), count.clone());
    balancers.join(&first_target()).await.unwrap();
    assert_eq!(count_registered(&balancer).await, 1);
    assert_eq!(count.stale_targets(), 1..1);
    assert_eq!(Count::open(dir.path(), 1).unwrap().upper_bound(), 1);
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
    let probers = Probers::new(|_| fake.clone(), count.clone());
    let spec = ProbeSpec::Tcp { timeout: Duration::from_secs(1) };
    let probe = async || {
        probers.probe(&spec, instance_address(0)).await.map_err(|failure| failure.to_string())
    };
    (0..3).for_each(|number| fake.pass(instance_address(number)));
    assert_eq!(probe().await, Ok(()));
    fake.fail(instance_address(2), "GET / answered 503");
    assert_eq!(probe().await, Err("instance 2: GET / answered 503".to_owned()));
    fake.forget(instance_address(1));
    assert_eq!(probe().await, Err("instance 1: connect: connection refused".to_owned()));
}

#[tokio::test]
async fn service_times_out_only_if_no_instance_answers() {
    use ports::prober::ProbeFailure::{Failed, PartlyTimedOut, TimedOut};

    let (_dir, count) = started_with_three(3);
    let fake = FakeProber::new();
    let probers = Probers::new(|_| fake.clone(), count);
    let spec = ProbeSpec::Tcp { timeout: Duration::from_secs(1) };
    let probe = async || probers.probe(&spec, instance_address(0)).await;

    (0..3).for_each(|number| fake.time_out(instance_address(number)));
    assert!(matches!(probe().await, Err(TimedOut(_))));
    fake.pass(instance_address(1));
    assert!(matches!(probe().await, Err(PartlyTimedOut(_))));
    fake.forget(instance_address(2));
    assert!(matches!(probe().await, Err(Failed(_))));
}

#[test]
fn the_first_instance_has_the_services_port_and_directory() {
    let dir = Path::new("/state/services/web");
    assert_eq!(dir_of(dir, 0), dir);
    assert_eq!(dir_of(dir, 2), dir.join("instances/2"));
    assert_eq!((instance_address(0).port(), instance_address(3).port()), (8080, 8083));
}
