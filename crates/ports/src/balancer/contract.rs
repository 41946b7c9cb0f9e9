//! The contract test that every [`Balancer`] must pass, including the fake.
//!
//! Each implementation's test supplies a [`Fixture`], which controls target health and the passing
//! of time.

use std::future::Future;

use super::{Balancer, Target, TargetHealth};
use crate::FaultKind;

/// The number of calls to [`Fixture::pass_time`] after which a wait fails.
pub const MAX_POLLS: u32 = 1_000;

/// The test setup of a balancer. Initially both targets are healthy and unregistered.
pub trait Fixture: Sync {
    /// The balancer under test.
    type Balancer: Balancer;
    /// The kinds of fault that [`Self::fail_next`] can cause. They include `Transient` and
    /// `Permanent`.
    const FAULTS: &[FaultKind] =
        &[FaultKind::Throttled, FaultKind::Transient, FaultKind::Permanent];
    /// Whether a target stays in service after `leave`, until the balancer notices.
    const LEAVES_LATE: bool = false;
    /// The balancer under test.
    fn balancer(&self) -> &Self::Balancer;
    /// Two targets, neither of them registered.
    fn targets(&self) -> [Target; 2];
    /// Makes the target pass or fail its health checks from now on.
    fn set_healthy(&self, target: &Target, healthy: bool) -> impl Future<Output = ()> + Send;
    /// Sends one request that reaches this target, the only one in service, and stays in flight.
    fn begin_request(&self, target: &Target) -> impl Future<Output = ()> + Send;
    /// Completes that request, which must have received a full response.
    fn end_request(&self, target: &Target) -> impl Future<Output = ()> + Send;
    /// Makes the next call fail with `kind`, without effect.
    fn fail_next(&self, kind: FaultKind) -> impl Future<Output = ()> + Send;
    /// Makes the next call take effect, but lose its response.
    fn lose_next_answer(&self) -> impl Future<Output = ()> + Send;
    /// Advances time by at most a tenth of the drain time.
    fn pass_time(&self) -> impl Future<Output = ()> + Send;
}

/// Checks the whole contract.
///
/// # Panics
/// If the balancer violates it. The message names the violation.
pub async fn check<S: Fixture>(fixture: &S) {
    let [one, two] = fixture.targets();
    joins_and_leaves(fixture, &one).await;
    targets_are_independent(fixture, &one, &two).await;
    health_follows_checks(fixture, &one).await;
    drain_waits_for_requests(fixture, &one).await;
    joining_ends_a_drain(fixture, &one).await;
    faults_are_classified(fixture, &one).await;
    retry_after_lost_response_succeeds(fixture, &one).await;
    checking_changes_nothing(fixture, &one).await;
}

async fn checking_changes_nothing<S: Fixture>(fixture: &S, target: &Target) {
    let check = || async { fixture.balancer().check(target).await.expect("check") };
    check().await;
    assert_eq!(health(fixture, target).await, TargetHealth::Absent, "after a check");
    join(fixture, target).await;
    wait_until(fixture, target, "joining", |s| *s == TargetHealth::InService).await;
    check().await;
    assert_eq!(health(fixture, target).await, TargetHealth::InService, "after a check in service");
    fixture.fail_next(FaultKind::Permanent).await;
    fixture
        .balancer()
        .check(target)
        .await
        .expect_err("the check passed although the balancer refused it");
    leave_and_drain(fixture, target).await;
}

async fn joins_and_leaves<S: Fixture>(fixture: &S, target: &Target) {
    assert_eq!(health(fixture, target).await, TargetHealth::Absent, "before it joined");
    leave(fixture, target).await;
    assert_eq!(
        health(fixture, target).await,
        TargetHealth::Absent,
        "after it left without having joined"
    );
    join(fixture, target).await;
    assert_ne!(health(fixture, target).await, TargetHealth::Absent, "after it joined");
    wait_until(fixture, target, "joining", |s| *s == TargetHealth::InService).await;
    join(fixture, target).await;
    assert_eq!(health(fixture, target).await, TargetHealth::InService, "after it joined twice");
    leave(fixture, target).await;
    leave(fixture, target).await;
    for _ in 0..MAX_POLLS {
        match health(fixture, target).await {
            TargetHealth::Draining => fixture.pass_time().await,
            TargetHealth::Absent => return,
            other => panic!("{} was {other:?} after it left", target.host),
        }
    }
    panic!("{} still drains, with nothing in flight", target.host);
}

async fn targets_are_independent<S: Fixture>(fixture: &S, one: &Target, two: &Target) {
    join(fixture, one).await;
    join(fixture, two).await;
    wait_until(fixture, one, "joining", |s| *s == TargetHealth::InService).await;
    wait_until(fixture, two, "joining", |s| *s == TargetHealth::InService).await;
    leave(fixture, two).await;
    wait_until(fixture, two, "leaving", |s| *s == TargetHealth::Absent).await;
    assert_eq!(health(fixture, one).await, TargetHealth::InService, "when only the other one left");
    leave_and_drain(fixture, one).await;
}

async fn health_follows_checks<S: Fixture>(fixture: &S, target: &Target) {
    fixture.set_healthy(target, false).await;
    join(fixture, target).await;
    for _ in 0..MAX_POLLS {
        match health(fixture, target).await {
            TargetHealth::Initial => fixture.pass_time().await,
            TargetHealth::Unhealthy { reason } => {
                assert!(!reason.is_empty(), "unhealthy without a reason");
                break;
            }
            other => panic!("{} was {other:?} while its health checks failed", target.host),
        }
    }
    fixture.set_healthy(target, true).await;
    wait_until(fixture, target, "getting healthy", |s| *s == TargetHealth::InService).await;
    fixture.set_healthy(target, false).await;
    wait_until(fixture, target, "getting unhealthy", |s| {
        matches!(s, TargetHealth::Unhealthy { .. })
    })
    .await;
    fixture.set_healthy(target, true).await;
    leave_and_drain(fixture, target).await;
}

async fn drain_waits_for_requests<S: Fixture>(fixture: &S, target: &Target) {
    join(fixture, target).await;
    wait_until(fixture, target, "joining", |s| *s == TargetHealth::InService).await;
    fixture.begin_request(target).await;
    leave(fixture, target).await;
    for _ in 0..3 {
        assert_eq!(
            health(fixture, target).await,
            TargetHealth::Draining,
            "while a request is in flight"
        );
        fixture.pass_time().await;
    }
    fixture.end_request(target).await;
    wait_until(fixture, target, "draining", |s| *s == TargetHealth::Absent).await;
}

async fn joining_ends_a_drain<S: Fixture>(fixture: &S, target: &Target) {
    join(fixture, target).await;
    wait_until(fixture, target, "joining", |s| *s == TargetHealth::InService).await;
    fixture.begin_request(target).await;
    leave(fixture, target).await;
    assert_eq!(
        health(fixture, target).await,
        TargetHealth::Draining,
        "while a request is in flight"
    );
    join(fixture, target).await;
    wait_until(fixture, target, "joining again", |s| *s == TargetHealth::InService).await;
    fixture.end_request(target).await;
    fixture.pass_time().await;
    assert_eq!(health(fixture, target).await, TargetHealth::InService, "after its drain was ended");
    leave_and_drain(fixture, target).await;
}

async fn faults_are_classified<S: Fixture>(fixture: &S, target: &Target) {
    for &kind in S::FAULTS {
        fixture.fail_next(kind).await;
        let fault = fixture.balancer().join(target).await.expect_err("the call was made to fail");
        assert_eq!(fault.kind, kind, "{fault}: {}", fault.source);
        assert!(fault.attempted.contains(target.host.as_str()), "{fault:?} does not name the host");
        assert_eq!(health(fixture, target).await, TargetHealth::Absent, "after a call that failed");
    }
    fixture.fail_next(S::FAULTS[0]).await;
    fixture.balancer().health(target).await.expect_err("a failed health query returned a result");
}

async fn retry_after_lost_response_succeeds<S: Fixture>(fixture: &S, target: &Target) {
    fixture.lose_next_answer().await;
    let fault = fixture.balancer().join(target).await.expect_err("the answer was lost");
    assert_eq!(fault.kind, FaultKind::Transient, "a lost answer");
    assert_ne!(health(fixture, target).await, TargetHealth::Absent, "the call had its effect");
    join(fixture, target).await;
    wait_until(fixture, target, "joining", |s| *s == TargetHealth::InService).await;
    fixture.lose_next_answer().await;
    fixture.balancer().leave(target).await.expect_err("the answer was lost");
    leave_and_drain(fixture, target).await;
}

async fn join<S: Fixture>(fixture: &S, target: &Target) {
    fixture.balancer().join(target).await.expect("join");
}

async fn leave<S: Fixture>(fixture: &S, target: &Target) {
    fixture.balancer().leave(target).await.expect("leave");
    if S::LEAVES_LATE {
        wait_until(fixture, target, "in service after it left", |s| *s != TargetHealth::InService)
            .await;
    }
}

async fn leave_and_drain<S: Fixture>(fixture: &S, target: &Target) {
    leave(fixture, target).await;
    wait_until(fixture, target, "leaving", |s| *s == TargetHealth::Absent).await;
}

async fn health<S: Fixture>(fixture: &S, target: &Target) -> TargetHealth {
    fixture.balancer().health(target).await.expect("health")
}

/// Waits until the target's health is as `wanted`. `step` names the step in the panic message.
async fn wait_until<S: Fixture>(
    fixture: &S,
    target: &Target,
    step: &str,
    wanted: impl Fn(&TargetHealth) -> bool,
) {
    let mut last = health(fixture, target).await;
    for _ in 0..MAX_POLLS {
        if wanted(&last) {
            return;
        }
        fixture.pass_time().await;
        last = health(fixture, target).await;
    }
    panic!("{} got stuck {step}: {last:?}", target.host);
}
