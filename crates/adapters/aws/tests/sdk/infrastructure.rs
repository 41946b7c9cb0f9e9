//! Load balancer and AWS conditions that are not caused by a release.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};

use aws::{SavedState, Session};
use aws_credential_types::{
    Credentials,
    provider::{ProvideCredentials, SharedCredentialsProvider, future},
};
use aws_sdk_elasticloadbalancingv2::{Client, types::TargetDescription};
use fakeaws::{
    BalancerKind, Fault, FaultKind as Cause, GroupOptions, GroupView, NewBalancer, NewListener,
    TargetType,
};
use ports::{Balancer as _, FaultKind, TargetHealth, fault::Chain};

use crate::fixture::{REGION, Service, TestAccount, balancer_and_target, fast_options, wait_for};

#[tokio::test]
async fn target_without_traffic_is_unused() {
    let account = TestAccount::new().await;
    let service = Service::new(0).await;
    let id = account.instance(service.ip()).await;
    let (group, _) = account.group("web", &fast_options(TargetType::Instance)).await;
    let (balancer, target) =
        balancer_and_target(&account.session(), &[&group], &id, service.address);
    balancer.join(&target).await.expect("join");
    let health = async || balancer.health(&target).await.expect("query health");
    wait_for("the target to be in service", async || health().await == TargetHealth::InService)
        .await;

    let shifted_zones = vec![format!("{REGION}a")];
    let shifted = GroupOptions { shifted_zones, ..fast_options(TargetType::Instance) };
    account.control.put_group("web", &shifted).await.expect("start a zonal shift");
    let fault = balancer.check(&target).await.expect_err("zonal shift fails preflight");
    assert_eq!(fault.kind, FaultKind::Permanent);
    for message in [format!("{:?}", health().await), Chain(&fault).to_string()] {
        assert!(message.contains("healthy: zonal_shift_active"), "{message}");
    }
    account
        .control
        .put_group("web", &fast_options(TargetType::Instance))
        .await
        .expect("end the shift");
    assert_eq!(health().await, TargetHealth::InService);

    account.control.detach("web").await.expect("detach the listener");
    let detached = health().await;
    assert!(
        matches!(&detached, TargetHealth::Unused { reason } if reason.contains("Target.NotInUse")),
        "{detached:?}"
    );
}

#[tokio::test]
async fn reregistration_keeps_target_attributes() {
    for restarted in [false, true] {
        check_reregistration(restarted).await;
    }
}

/// With `restarted`, the agent restarts while the target is deregistered.
async fn check_reregistration(restarted: bool) {
    let account = TestAccount::new().await;
    let service = Service::new(0).await;
    // The targets of this group are outside its VPC.
    let outside = GroupOptions { outside: true, ..fast_options(TargetType::Ip) };
    let (group, _) = account.group("web", &outside).await;
    let client = Client::new(&account.config());
    let ip = service.ip().to_string();
    let port = i32::from(service.address.port());
    let quic = "0x0123456789abcdef";
    let by_hand = TargetDescription::builder()
        .id(&ip)
        .port(port)
        .availability_zone("all")
        .quic_server_id(quic);
    let call = client.register_targets().target_group_arn(&group.arn).targets(by_hand.build());
    call.send().await.expect("register it by hand");

    let (balancer, target) =
        balancer_and_target(&account.session(), &[&group], "h1", service.address);
    balancer.check(&target).await.expect("preflight should pass");
    let saved = SavedState { deregistered_ago: None, targets: balancer.registered(&target).await };
    balancer.leave(&target).await.expect("leave");
    wait_for("the target to be removed", async || {
        balancer.health(&target).await.expect("query") == TargetHealth::Absent
    })
    .await;
    let restart = || {
        balancer_and_target(&account.session(), &[&group], "h1", service.address)
            .0
            .with_saved_state(&saved)
    };
    let balancer = if restarted { restart() } else { balancer };
    balancer.join(&target).await.expect("join with the saved zone");
    let answer =
        client.describe_target_health().target_group_arn(&group.arn).send().await.expect("query");
    let found = answer.target_health_descriptions()[0].target().expect("missing target");
    assert_eq!((found.availability_zone(), found.quic_server_id()), (Some("all"), Some(quic)));
}

/// A group behind an NLB.
async fn nlb_group(account: &TestAccount) -> GroupView {
    let group = account
        .control
        .put_group("web", &fast_options(TargetType::Instance))
        .await
        .expect("make a group");
    let balancer = NewBalancer {
        name: "net".to_owned(),
        kind: BalancerKind::Network,
        ..NewBalancer::default()
    };
    account.control.make_balancer(&balancer).await.expect("make a load balancer");
    let listener = NewListener { address: ([127, 0, 0, 1], 0).into(), group: "web".to_owned() };
    account.control.listen("net", &listener).await.expect("listen");
    group
}

#[tokio::test]
async fn nlb_drain_survives_agent_restart() {
    let drain = Duration::from_secs(3_600);
    let account = TestAccount::new().await;
    let service = Service::new(0).await;
    let id = account.instance(service.ip()).await;
    let group = nlb_group(&account).await;
    for (deregistered_ago, expected) in [
        (None, TargetHealth::Absent),
        (Some(Duration::ZERO), TargetHealth::Draining),
        (Some(drain), TargetHealth::Absent),
    ] {
        let (balancer, target) =
            balancer_and_target(&account.session(), &[&group], &id, service.address);
        let saved = SavedState { deregistered_ago, targets: vec![] };
        let balancer = balancer.with_network_drain(drain).with_saved_state(&saved);
        assert_eq!(
            balancer.health(&target).await.expect("query health"),
            expected,
            "left {deregistered_ago:?} ago"
        );
        if deregistered_ago.is_some() {
            // An agent that resumes a change deregisters the target again.
            balancer.leave(&target).await.expect("leave");
            assert_eq!(
                balancer.health(&target).await.expect("query health"),
                expected,
                "left {deregistered_ago:?} ago"
            );
        }
    }
}

#[tokio::test]
async fn nlb_drain_outlasts_deregistration_delay() {
    let drain = Duration::from_millis(2_500);
    let account = TestAccount::new().await;
    let service = Service::new(0).await;
    let id = account.instance(service.ip()).await;
    let group = nlb_group(&account).await;
    let (balancer, target) =
        balancer_and_target(&account.session(), &[&group], &id, service.address);
    let balancer = balancer.with_network_drain(drain);
    let warnings = balancer.warnings().await;
    assert!(
        matches!(&warnings[..], [only] if only.contains("set deregistration_delay.connection_termination.enabled to true")),
        "{warnings:?}"
    );
    let health = async || balancer.health(&target).await.expect("query health");

    balancer.join(&target).await.expect("join");
    let first = health().await;
    assert!(
        matches!(&first, TargetHealth::Unused { reason } if reason.starts_with("initial")),
        "{first:?}"
    );
    balancer.check(&target).await.expect("initial target passes preflight");
    wait_for("the target to be in service", async || health().await == TargetHealth::InService)
        .await;

    let started = Instant::now();
    assert_eq!(balancer.leave(&target).await.expect("leave"), Some(drain));
    let is_gone = async || account.control.targets("web").await.expect("targets").is_empty();
    wait_for("the group to drop the target", is_gone).await;
    assert!(started.elapsed() < drain, "deadline has elapsed: machine is too slow for this test");
    assert_eq!(health().await, TargetHealth::Draining, "it may still get connections");
    wait_for("its drain to end", async || health().await == TargetHealth::Absent).await;
    assert!(drain <= started.elapsed(), "{:?}", started.elapsed());
}

/// A credentials provider that counts its calls.
#[derive(Debug, Clone, Default)]
struct CountingProvider(Arc<AtomicU32>);

impl ProvideCredentials for CountingProvider {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        self.0.fetch_add(1, Ordering::AcqRel);
        future::ProvideCredentials::ready(Ok(Credentials::new(
            "AKIDTEST", "secret", None, None, "test",
        )))
    }
}

#[tokio::test]
async fn invalid_credentials_are_refreshed_once() {
    let account = TestAccount::new().await;
    let service = Service::new(0).await;
    let (group, _) = account.group("web", &fast_options(TargetType::Ip)).await;
    let counter = CountingProvider::default();
    let provider = SharedCredentialsProvider::new(counter.clone());
    let config = account.config().into_builder().credentials_provider(provider).build();
    let (balancer, target) =
        balancer_and_target(&Session::new(config), &[&group], "h1", service.address);
    account
        .control
        .add_fault(&Fault::new("elasticloadbalancing:*", Cause::Invalid).calls(3))
        .await
        .unwrap();
    for expected_calls in [1, 2, 2] {
        let fault = balancer.health(&target).await.expect_err("credentials should be invalid");
        assert!(
            fault.source.to_string().starts_with("the credentials are invalid"),
            "{}",
            Chain(&fault)
        );
        assert_eq!(counter.0.load(Ordering::Acquire), expected_calls);
    }
    balancer.health(&target).await.expect("refreshed credentials should work");
}
