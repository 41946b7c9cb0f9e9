//! Fault kinds and messages of failed calls.

use std::time::Duration;

use aws::Session;
use aws_config::{BehaviorVersion, Region, SdkConfig};
use fakeaws::{Fault, FaultKind as Cause, TargetType};
use ports::{Balancer as _, Fault as PortFault, FaultKind, TargetHealth, fault::Chain};

use crate::fixture::{REGION, Service, TestAccount, balancer_and_target, fast_options};

/// Injects `cause` into a registration and returns the resulting fault.
async fn registration_fault(cause: Cause) -> PortFault {
    let account = TestAccount::new().await;
    let service = Service::new(0).await;
    let id = account.instance(service.ip()).await;
    let (group, _) = account.group("web", &fast_options(TargetType::Instance)).await;
    let (balancer, target) =
        balancer_and_target(&account.session(), &[&group], &id, service.address);
    let action = "elasticloadbalancing:RegisterTargets";
    account.control.add_fault(&Fault::new(action, cause)).await.unwrap();
    let fault = balancer.join(&target).await.expect_err("injected fault");
    let attempted = format!("register {id}:{} with target group web", service.address.port());
    assert_eq!(fault.attempted, attempted);
    assert_eq!(account.calls(action).await, 1, "the adapter must not retry");
    account.control.clear_faults().await.unwrap();
    let health = balancer.health(&target).await.expect("query health");
    let took_effect = matches!(cause, Cause::LoseAnswer | Cause::CutAnswer);
    assert_eq!(health != TargetHealth::Absent, took_effect, "{cause:?}: {health:?}");
    balancer.join(&target).await.expect("retry join");
    fault
}

#[tokio::test]
async fn faults_have_expected_kind_and_message() {
    let table = [
        (Cause::Throttle, FaultKind::Throttled, "Throttling: "),
        (Cause::Error, FaultKind::Transient, "Internal"),
        (Cause::Unavailable, FaultKind::Transient, "ServiceUnavailable"),
        (Cause::Html, FaultKind::Transient, "answered 502, which is not an AWS response"),
        (
            Cause::Denied,
            FaultKind::Permanent,
            "this host's role may not elasticloadbalancing:RegisterTargets: allow it",
        ),
        (Cause::Expired, FaultKind::Transient, "the credentials have expired"),
        (Cause::Drop, FaultKind::Transient, ""),
        (Cause::LoseAnswer, FaultKind::Transient, ""),
        (Cause::CutAnswer, FaultKind::Transient, ""),
    ];
    for (cause, kind, message) in table {
        let fault = registration_fault(cause).await;
        let why = fault.source.to_string();
        assert_eq!(fault.kind, kind, "{cause:?}: {}", Chain(&fault));
        assert!(why.starts_with(message) && !why.is_empty(), "{cause:?}: {why}");
        assert!(!why.ends_with('.') && !why.contains('\n'), "{cause:?}: {why}");
        println!("{cause:?}: {}", Chain(&fault));
    }
}

#[tokio::test]
async fn slow_call_times_out() {
    let fault = registration_fault(Cause::Slow { ms: 60_000 }).await;
    assert_eq!(
        (fault.kind, fault.source.to_string().as_str()),
        (FaultKind::Transient, "no answer in time")
    );
}

#[tokio::test]
async fn stale_response_is_passed_through() {
    let account = TestAccount::new().await;
    let service = Service::new(0).await;
    let id = account.instance(service.ip()).await;
    let (group, _) = account.group("web", &fast_options(TargetType::Instance)).await;
    let (balancer, target) =
        balancer_and_target(&account.session(), &[&group], &id, service.address);
    assert_eq!(balancer.health(&target).await.unwrap(), TargetHealth::Absent);
    let stale =
        Fault::new("elasticloadbalancing:DescribeTargetHealth", Cause::Stale { ms: 60_000 });
    balancer.join(&target).await.expect("join");
    account.control.add_fault(&stale).await.unwrap();
    // The stale response predates the group or the target. The adapter passes it on unchanged.
    match balancer.health(&target).await {
        Ok(health) => assert_eq!(health, TargetHealth::Absent),
        Err(fault) => assert!(!fault.source.to_string().is_empty()),
    }
}

#[tokio::test]
async fn missing_credentials_error_suggests_a_role() {
    let account = TestAccount::new().await;
    let service = Service::new(0).await;
    let (group, _) = account.group("web", &fast_options(TargetType::Ip)).await;
    let config = SdkConfig::builder()
        .behavior_version(BehaviorVersion::v2026_01_12())
        .region(Region::new(REGION))
        .endpoint_url(account.server.api_url())
        .credentials_provider(aws_credential_types::provider::SharedCredentialsProvider::new(
            NoCredentials,
        ))
        .build();
    let (balancer, target) =
        balancer_and_target(&Session::new(config), &[&group], "h1", service.address);
    let fault = balancer.health(&target).await.expect_err("no credentials");
    assert_eq!(fault.kind, FaultKind::Transient, "a role may be attached later");
    let message = Chain(&fault).to_string();
    assert!(
        message.starts_with(
            "describe target group web: there are no credentials: give the instance a role"
        ),
        "{message}"
    );
}

#[derive(Debug)]
struct NoCredentials;

impl aws_credential_types::provider::ProvideCredentials for NoCredentials {
    fn provide_credentials<'a>(
        &'a self,
    ) -> aws_credential_types::provider::future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        use aws_credential_types::provider::{error::CredentialsError, future::ProvideCredentials};
        ProvideCredentials::ready(Err(CredentialsError::not_loaded("nobody is there")))
    }
}

#[tokio::test]
async fn refused_connection_is_transient() {
    let account = TestAccount::new().await;
    let service = Service::new(0).await;
    let (group, _) = account.group("web", &fast_options(TargetType::Ip)).await;
    let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let config = account.config().into_builder().endpoint_url(format!("http://{closed}")).build();
    let (balancer, target) =
        balancer_and_target(&Session::new(config), &[&group], "h1", service.address);
    let started = std::time::Instant::now();
    let fault = balancer.health(&target).await.expect_err("closed port");
    assert_eq!(fault.kind, FaultKind::Transient);
    assert!(fault.source.to_string().contains("refused"), "{}", Chain(&fault));
    assert!(
        started.elapsed() < Duration::from_secs(10),
        "deadline has elapsed: call should fail promptly"
    );
}
