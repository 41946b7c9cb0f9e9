//! Registration of instances that Auto Scaling is about to terminate.

use fakeaws::{Fault, FaultKind as Cause, TargetType};
use ports::{Balancer as _, FaultKind, TargetHealth};

use crate::fixture::{Service, TestAccount, balancer_and_target, fast_options, wait_for};

#[tokio::test]
async fn terminating_instance_is_not_registered() {
    let account = TestAccount::new().await;
    let service = Service::new(0).await;
    let id = account.instance(service.ip()).await;
    let metadata =
        account.control.open_metadata(&id, ([127, 0, 0, 1], 0).into()).await.expect("metadata");
    let (group, _) = account.group("web", &fast_options(TargetType::Instance)).await;
    let session = account
        .session()
        .with_metadata_endpoint(&format!("http://{metadata}"))
        .expect("address should be valid");
    let (balancer, target) = balancer_and_target(&session, &[&group], &id, service.address);
    for state in ["Terminated", "Standby", "Warmed:Stopped"] {
        account.control.set_lifecycle(&id, Some(state)).await.expect("set lifecycle state");
        let fault = balancer.join(&target).await.expect_err("join is blocked");
        assert_eq!(fault.kind, FaultKind::Permanent);
        let message = ports::fault::Chain(&fault).to_string();
        assert!(
            message.starts_with(&format!("register {id}: its Auto Scaling group ")),
            "{message}"
        );
        assert!(message.contains(state), "{message}");
        let fault = balancer.check(&target).await.expect_err("preflight should fail");
        assert_eq!(ports::fault::Chain(&fault).to_string(), message);
    }
    assert_eq!(account.calls("elasticloadbalancing:RegisterTargets").await, 0);
    balancer.leave(&target).await.expect("leave in any state");
    for state in [None, Some("Detached"), Some("InService")] {
        account.control.set_lifecycle(&id, state).await.expect("set lifecycle state");
        balancer.join(&target).await.expect("join");
    }
    // An unreadable lifecycle state does not block registration.
    account.control.set_lifecycle(&id, Some("Terminated")).await.expect("set lifecycle state");
    account.control.add_fault(&Fault::new("imds:*", Cause::Unavailable)).await.unwrap();
    balancer.join(&target).await.expect("join");
    account.control.clear_faults().await.unwrap();
    account.control.add_fault(&Fault::new("imds:*", Cause::Slow { ms: 20_000 })).await.unwrap();
    balancer.join(&target).await.expect("join");
    assert_eq!(account.calls("elasticloadbalancing:RegisterTargets").await, 5);
}

#[tokio::test]
async fn registration_racing_termination_is_undone() {
    const REGISTER: &str = "elasticloadbalancing:RegisterTargets";
    const DEREGISTER: &str = "elasticloadbalancing:DeregisterTargets";
    let account = TestAccount::new().await;
    let service = Service::new(0).await;
    let id = account.instance(service.ip()).await;
    let metadata =
        account.control.open_metadata(&id, ([127, 0, 0, 1], 0).into()).await.expect("metadata");
    let (group, _) = account.group("web", &fast_options(TargetType::Instance)).await;
    let session = account
        .session()
        .with_metadata_endpoint(&format!("http://{metadata}"))
        .expect("address should be valid");
    let (balancer, target) = balancer_and_target(&session, &[&group], &id, service.address);
    let wait_for_deregistration = || async {
        let is_absent = async || {
            matches!(
                balancer.health(&target).await,
                Ok(TargetHealth::Absent | TargetHealth::Draining)
            )
        };
        wait_for("the target to be deregistered", is_absent).await;
    };

    // Termination begins during the registration. `join` detects that when it rechecks the
    // lifecycle state afterwards.
    account.control.add_fault(&Fault::new(REGISTER, Cause::Slow { ms: 3_000 })).await.unwrap();
    let terminate = async {
        wait_for("the registration", async || account.calls(REGISTER).await == 1).await;
        account.control.set_lifecycle(&id, Some("Terminated")).await.expect("set lifecycle state");
    };
    let (joined, ()) = tokio::join!(balancer.join(&target), terminate);
    assert_eq!(joined.expect_err("join is blocked").kind, FaultKind::Permanent);
    assert_eq!((account.calls(REGISTER).await, account.calls(DEREGISTER).await), (1, 1));
    wait_for_deregistration().await;

    // A registration takes effect but its response is lost. The retry is rejected.
    account.control.clear_faults().await.unwrap();
    account.control.set_lifecycle(&id, None).await.expect("set lifecycle state");
    account.control.add_fault(&Fault::new(REGISTER, Cause::LoseAnswer)).await.unwrap();
    assert_eq!(balancer.join(&target).await.expect_err("no answer").kind, FaultKind::Transient);
    account.control.clear_faults().await.unwrap();
    account.control.set_lifecycle(&id, Some("Terminated")).await.expect("set lifecycle state");
    // The retry must undo the registration. If that fails, `join` returns the deregistration's
    // error instead of the permanent rejection, so that the caller tries again.
    account.control.add_fault(&Fault::new(DEREGISTER, Cause::Throttle)).await.unwrap();
    assert_eq!(
        balancer.join(&target).await.expect_err("deregistration fails").kind,
        FaultKind::Throttled
    );
    account.control.clear_faults().await.unwrap();
    let health = balancer.health(&target).await.expect("query health");
    assert!(!matches!(health, TargetHealth::Absent | TargetHealth::Draining), "{health:?}");
    assert_eq!(
        balancer.join(&target).await.expect_err("join is blocked").kind,
        FaultKind::Permanent
    );
    wait_for_deregistration().await;
}
