//! Auto Scaling termination hooks and spot interruptions.

use std::time::Duration;

use aws::Session;
use aws_config::Region;
use fakeaws::{
    Fault, FaultKind as Cause, NewInstance, SCALING_TAG, ScalingOptions, TerminationHook,
};
use model::termination::Initiator;

use crate::fixture::{TestAccount, wait_for};

/// A name that has to be escaped.
const GROUP: &str = "web+1";

/// Launches an instance in the group. Returns its id and a session on it.
async fn launch_in_group(account: &TestAccount, tags_in_metadata: bool) -> (String, Session) {
    let tags = [(SCALING_TAG.to_owned(), GROUP.to_owned())].into();
    let lifecycle = Some("InService".to_owned());
    let new = NewInstance { tags, tags_in_metadata, lifecycle, ..NewInstance::default() };
    let id = account.control.launch(&new).await.expect("launch").id;
    let metadata =
        account.control.open_metadata(&id, ([127, 0, 0, 1], 0).into()).await.expect("metadata");
    let session = account
        .session()
        .with_metadata_endpoint(&format!("http://{metadata}"))
        .expect("address should be valid");
    (id, session)
}

fn with_hook(name: &str, timeout: Duration) -> ScalingOptions {
    let hook = TerminationHook { name: name.to_owned(), timeout, notifies: None };
    ScalingOptions { hooks: vec![hook], ..ScalingOptions::default() }
}

/// Makes every call to an Auto Scaling group that the agent makes.
pub(crate) async fn call_scaling_group(account: &TestAccount, id: &str, session: &Session) {
    account
        .control
        .put_scaling_group(GROUP, &with_hook("deployinator-drain", Duration::from_secs(300)))
        .await
        .unwrap();
    account
        .control
        .set_tags(id, &[(SCALING_TAG.to_owned(), GROUP.to_owned())].into())
        .await
        .unwrap();
    account.control.set_lifecycle(id, Some("InService")).await.unwrap();
    assert_eq!(session.scaling_warnings(1).await, [""; 0]);
    let group =
        session.scaling_group().await.expect("look up the group").expect("missing group or hook");
    let hook = group.hook().await.expect("call should succeed").expect("missing group or hook");
    group.complete(&hook).await.expect("call should succeed");
}

async fn state(account: &TestAccount, id: &str) -> String {
    let instances = account.control.instances().await.expect("instances");
    instances.into_iter().find(|instance| instance.id == id).expect("missing instance").state
}

#[tokio::test]
async fn termination_notice_follows_metadata() {
    let account = TestAccount::new().await;
    let (id, session) = launch_in_group(&account, false).await;
    let initiator =
        async || session.notice().await.expect("read notice").map(|notice| notice.initiator);
    assert_eq!(initiator().await, None);
    account.control.interrupt(&id, Some("terminate")).await.unwrap();
    assert_eq!(initiator().await, Some(Initiator::Spot));
    account.control.set_lifecycle(&id, Some("Terminated")).await.unwrap();
    assert_eq!(initiator().await, Some(Initiator::Group));
    account.control.set_lifecycle(&id, None).await.unwrap();
    account.control.interrupt(&id, None).await.unwrap();
    assert_eq!(initiator().await, None);
    // A failed request must not be mistaken for the absence of a notice.
    account.control.add_fault(&Fault::new("imds:*", Cause::Denied)).await.unwrap();
    session.notice().await.expect_err("metadata is denied");
}

#[tokio::test]
async fn heartbeats_delay_termination_until_completion() {
    let account = TestAccount::new().await;
    let timeout = Duration::from_secs(3);
    let options = ScalingOptions {
        before_hooks: Duration::from_secs(1),
        ..with_hook("deployinator-drain", timeout)
    };
    account.control.put_scaling_group(GROUP, &options).await.unwrap();
    let (id, session) = launch_in_group(&account, false).await;
    let group =
        session.scaling_group().await.expect("look up the group").expect("missing group or hook");
    let hook = group.hook().await.expect("call should succeed").expect("missing group or hook");
    assert_eq!(
        (hook.name.as_str(), hook.heartbeat_interval()),
        ("deployinator-drain", timeout / 2)
    );
    assert!(!group.heartbeat(&hook).await.expect("call should succeed"), "no active action");
    account.control.scale_in(&id).await.unwrap();
    assert!(!group.complete(&hook).await.expect("call should succeed"), "hook has not started");
    wait_for("the hook to start", async || {
        group.heartbeat(&hook).await.expect("call should succeed")
    })
    .await;
    let hook_started = account.control.now().await.unwrap();
    wait_for("the hook's timeout to pass", async || {
        assert!(
            group.heartbeat(&hook).await.expect("call should succeed"),
            "heartbeats extend the hook"
        );
        hook_started + timeout < account.control.now().await.unwrap()
    })
    .await;
    assert_eq!(state(&account, &id).await, "running");
    assert!(group.complete(&hook).await.expect("complete the hook"));
    assert!(!group.complete(&hook).await.expect("call should succeed"), "already completed");
    wait_for("termination", async || state(&account, &id).await == "terminated").await;
}

#[tokio::test]
async fn metadata_tags_avoid_ec2_lookup() {
    let account = TestAccount::new().await;
    account
        .control
        .put_scaling_group(GROUP, &with_hook("deployinator-drain", Duration::from_secs(300)))
        .await
        .unwrap();
    for (tags_in_metadata, calls) in [(true, 0), (false, 1)] {
        let (_, session) = launch_in_group(&account, tags_in_metadata).await;
        let group = session
            .scaling_group()
            .await
            .expect("look up the group")
            .expect("missing group or hook");
        assert!(group.hook().await.expect("call should succeed").is_some());
        assert_eq!(account.calls("ec2:DescribeInstances").await, calls);
    }
}

#[tokio::test]
async fn scaling_warnings_suggest_a_fix() {
    let account = TestAccount::new().await;
    let (id, session) = launch_in_group(&account, false).await;
    account
        .control
        .put_scaling_group(GROUP, &with_hook("deployinator-drain", Duration::from_secs(300)))
        .await
        .unwrap();
    assert_eq!(session.scaling_warnings(1).await, [""; 0]);

    for action in [
        "autoscaling:DescribeLifecycleHooks",
        "autoscaling:DescribeAutoScalingGroups",
        "autoscaling:RecordLifecycleActionHeartbeat",
    ] {
        account.control.add_fault(&Fault::new(action, Cause::Denied)).await.unwrap();
        let warnings = session.scaling_warnings(1).await;
        let message = format!("this host's role may not {action}: allow it");
        assert!(warnings.len() == 1 && warnings[0].contains(&message), "{warnings:?}");
        account.control.clear_faults().await.unwrap();
    }

    let bare = ScalingOptions { checks_balancer: true, ..ScalingOptions::default() };
    account.control.put_scaling_group(GROUP, &bare).await.unwrap();
    let warnings = session.scaling_warnings(1).await;
    let expected = ["has no termination hook", "has the health check type ELB"];
    assert_eq!(warnings.len(), expected.len(), "{warnings:?}");
    for (warning, message) in warnings.iter().zip(expected) {
        assert!(warning.contains(message) && warning.contains("aws autoscaling "), "{warning}");
    }

    let warnings = session.scaling_warnings(0).await;
    assert!(warnings[2].contains("set it to 1 to 1"), "{warnings:?}");

    // There are no warnings outside an Auto Scaling group, or outside EC2.
    account.control.set_lifecycle(&id, None).await.unwrap();
    assert_eq!(session.scaling_warnings(1).await, [""; 0]);
    assert_eq!(account.session().scaling_warnings(1).await, [""; 0]);
}

#[tokio::test]
async fn endpoint_is_resolved_in_every_partition() {
    let account = TestAccount::new().await;
    let tags = [(SCALING_TAG.to_owned(), GROUP.to_owned())].into();
    let new = NewInstance { tags, tags_in_metadata: true, ..NewInstance::default() };
    let id = account.control.launch(&new).await.expect("launch").id;
    let metadata =
        account.control.open_metadata(&id, ([127, 0, 0, 1], 0).into()).await.expect("metadata");
    for (region, dual_stack, url) in [
        ("eu-west-1", false, "https://autoscaling.eu-west-1.amazonaws.com"),
        ("eu-west-1", true, "https://autoscaling.eu-west-1.api.aws"),
        ("cn-north-1", false, "https://autoscaling.cn-north-1.amazonaws.com.cn"),
        ("us-gov-west-1", false, "https://autoscaling.us-gov-west-1.amazonaws.com"),
    ] {
        let mut config =
            account.config().into_builder().region(Region::new(region)).use_dual_stack(dual_stack);
        // The tags come from the fake metadata service, so the real endpoint is never called.
        config.set_endpoint_url(None);
        let session =
            Session::new(config.build()).with_metadata_endpoint(&format!("http://{metadata}"));
        let group = session
            .expect("address should be valid")
            .scaling_group()
            .await
            .expect("look up the group");
        let group = format!("{:?}", group.expect("missing group or hook"));
        assert!(group.contains(&format!("{url:?}")), "{group}");
    }
}
