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
    BalancerKind, Fault, FaultKind as Cause, GroupOptions, GroupView, NewBalancer, NewListener, TargetType,
};
use ports::{Balancer as _, FaultKind, TargetHealth, fault::Chain};

use crate::stage::{REGION, Service, TestAccount, fast_options, target_of, wait_for};

#[tokio::test]
async fn a_host_that_gets_nothing_is_unused_and_not_unhealthy() {
    let stage = TestAccount::new().await;
    let service = Service::new(0).await;
    let id = stage.instance(service.ip()).await;
    let (group, _) = stage.group("web", &fast_options(TargetType::Instance)).await;
    let (balancer, target) = target_of(&stage.session(), &[&group], &id, service.address);
    balancer.join(&target).await.expect("join");
    let standing = async || balancer.health(&target).await.expect("standing");
    wait_for("it to be in service", async || standing().await == TargetHealth::InService).await;

    let shifted_zones = vec![format!("{REGION}a")];
    let shifted = GroupOptions { shifted_zones, ..fast_options(TargetType::Instance) };
    stage.control.put_group("web", &shifted).await.expect("evacuate its zone");
    let fault = balancer.check(&target).await.expect_err("a rollout waits for the end of it");
    assert_eq!(fault.kind, FaultKind::Permanent);
    for words in [format!("{:?}", standing().await), Chain(&fault).to_string()] {
        assert!(words.contains("healthy: zonal_shift_active"), "{words}");
    }
    stage.control.put_group("web", &fast_options(TargetType::Instance)).await.expect("end the shift");
    assert_eq!(standing().await, TargetHealth::InService);

    stage.control.detach("web").await.expect("take the listener away");
    let now = standing().await;
    assert!(matches!(&now, TargetHealth::Unused { reason } if reason.contains("Target.NotInUse")), "{now:?}");
}

#[tokio::test]
async fn a_target_is_registered_again_as_it_was() {
    for restarted in [false, true] {
        registers_again_as_it_was(restarted).await;
    }
}

/// With `restarted`, the agent restarts while the target is deregistered.
async fn registers_again_as_it_was(restarted: bool) {
    let stage = TestAccount::new().await;
    let service = Service::new(0).await;
    let outside = GroupOptions { outside: true, ..fast_options(TargetType::Ip) };
    let (group, _) = stage.group("web", &outside).await;
    let client = Client::new(&stage.config());
    let ip = service.ip().to_string();
    let port = i32::from(service.address.port());
    let quic = "0x0123456789abcdef";
    let by_hand =
        TargetDescription::builder().id(&ip).port(port).availability_zone("all").quic_server_id(quic);
    let call = client.register_targets().target_group_arn(&group.arn).targets(by_hand.build());
    call.send().await.expect("register it by hand");

    let (balancer, target) = target_of(&stage.session(), &[&group], "h1", service.address);
    balancer.check(&target).await.expect("it can be used");
    let before = SavedState { left: None, targets: balancer.registered(&target).await };
    balancer.leave(&target).await.expect("leave");
    wait_for("it to be gone", async || balancer.health(&target).await.expect("ask") == TargetHealth::Absent)
        .await;
    let next = || target_of(&stage.session(), &[&group], "h1", service.address).0.with_saved_state(&before);
    let balancer = if restarted { next() } else { balancer };
    balancer.join(&target).await.expect("a group like this takes nobody without a zone");
    let answer = client.describe_target_health().target_group_arn(&group.arn).send().await.expect("ask");
    let found = answer.target_health_descriptions()[0].target().expect("a target");
    assert_eq!((found.availability_zone(), found.quic_server_id()), (Some("all"), Some(quic)));
}

/// A group behind an NLB.
async fn behind_nlb(stage: &TestAccount) -> GroupView {
    let group =
        stage.control.put_group("web", &fast_options(TargetType::Instance)).await.expect("make a group");
    let balancer =
        NewBalancer { name: "net".to_owned(), kind: BalancerKind::Network, ..NewBalancer::default() };
    stage.control.make_balancer(&balancer).await.expect("make a load balancer");
    let listener = NewListener { address: ([127, 0, 0, 1], 0).into(), group: "web".to_owned() };
    stage.control.listen("net", &listener).await.expect("listen");
    group
}

#[tokio::test]
async fn the_drain_of_an_nlb_goes_on_while_the_agent_is_restarted() {
    let drain = Duration::from_secs(3_600);
    let stage = TestAccount::new().await;
    let service = Service::new(0).await;
    let id = stage.instance(service.ip()).await;
    let group = behind_nlb(&stage).await;
    for (left, expected) in [
        (None, TargetHealth::Absent),
        (Some(Duration::ZERO), TargetHealth::Draining),
        (Some(drain), TargetHealth::Absent),
    ] {
        let (balancer, target) = target_of(&stage.session(), &[&group], &id, service.address);
        let before = SavedState { left, targets: vec![] };
        let balancer = balancer.with_network_drain(drain).with_saved_state(&before);
        assert_eq!(balancer.health(&target).await.expect("standing"), expected, "left {left:?} ago");
        if left.is_some() {
            // An agent that resumes a change deregisters the target again.
            balancer.leave(&target).await.expect("leave");
            assert_eq!(balancer.health(&target).await.expect("standing"), expected, "left {left:?} ago");
        }
    }
}

#[tokio::test]
async fn behind_an_nlb_a_target_drains_for_longer_than_its_group_says() {
    let drain = Duration::from_millis(2_500);
    let stage = TestAccount::new().await;
    let service = Service::new(0).await;
    let id = stage.instance(service.ip()).await;
    let group = behind_nlb(&stage).await;
    let (balancer, target) = target_of(&stage.session(), &[&group], &id, service.address);
    let balancer = balancer.with_network_drain(drain);
    let warnings = balancer.warnings().await;
    assert!(
        matches!(&warnings[..], [only] if only.contains("set deregistration_delay.connection_termination.enabled to true")),
        "{warnings:?}"
    );
    let standing = async || balancer.health(&target).await.expect("standing");

    balancer.join(&target).await.expect("join");
    let first = standing().await;
    assert!(matches!(&first, TargetHealth::Unused { reason } if reason.starts_with("initial")), "{first:?}");
    balancer.check(&target).await.expect("one that is taken up can be used");
    wait_for("it to be in service", async || standing().await == TargetHealth::InService).await;

    let began = Instant::now();
    assert_eq!(balancer.leave(&target).await.expect("leave"), Some(drain));
    let is_gone = async || stage.control.targets("web").await.expect("targets").is_empty();
    wait_for("its group to forget it", is_gone).await;
    assert!(began.elapsed() < drain, "deadline has elapsed: too slow a machine to see a difference");
    assert_eq!(standing().await, TargetHealth::Draining, "it may still get connections");
    wait_for("its drain to end", async || standing().await == TargetHealth::Absent).await;
    assert!(drain <= began.elapsed(), "{:?}", began.elapsed());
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
        future::ProvideCredentials::ready(Ok(Credentials::new("AKIDTEST", "secret", None, None, "test")))
    }
}

#[tokio::test]
async fn credentials_that_are_refused_are_asked_for_again_and_not_with_every_call() {
    let stage = TestAccount::new().await;
    let service = Service::new(0).await;
    let (group, _) = stage.group("web", &fast_options(TargetType::Ip)).await;
    let counter = CountingProvider::default();
    let provider = SharedCredentialsProvider::new(counter.clone());
    let config = stage.config().into_builder().credentials_provider(provider).build();
    let (balancer, target) = target_of(&Session::new(config), &[&group], "h1", service.address);
    stage.control.add_fault(&Fault::of("elasticloadbalancing:*", Cause::Invalid).calls(3)).await.unwrap();
    for asked in [1, 2, 2] {
        let fault = balancer.health(&target).await.expect_err("its key is gone");
        assert!(fault.source.to_string().starts_with("the credentials are invalid"), "{}", Chain(&fault));
        assert_eq!(counter.0.load(Ordering::Acquire), asked);
    }
    balancer.health(&target).await.expect("the new ones are good");
}
