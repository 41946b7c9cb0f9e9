//! Auto Scaling termination hooks and spot interruptions.

use std::time::Duration;

use aws::Session;
use aws_config::Region;
use fakeaws::{Fault, FaultKind as Cause, NewInstance, SCALING_TAG, ScalingOptions, TerminationHook};
use model::termination::Initiator;

use crate::stage::{TestAccount, wait_for};

/// A name that has to be escaped.
const GROUP: &str = "web+1";

/// Launches an instance in the group. Returns its id and a session on it.
async fn on_instance(stage: &TestAccount, tags_in_metadata: bool) -> (String, Session) {
    let tags = [(SCALING_TAG.to_owned(), GROUP.to_owned())].into();
    let lifecycle = Some("InService".to_owned());
    let new = NewInstance { tags, tags_in_metadata, lifecycle, ..NewInstance::default() };
    let id = stage.control.launch(&new).await.expect("launch").id;
    let metadata = stage.control.open_metadata(&id, ([127, 0, 0, 1], 0).into()).await.expect("metadata");
    let session = stage.session().on_instance_of(&format!("http://{metadata}")).expect("an address");
    (id, session)
}

fn with_hook(name: &str, timeout: Duration) -> ScalingOptions {
    let hook = TerminationHook { name: name.to_owned(), timeout, notifies: None };
    ScalingOptions { hooks: vec![hook], ..ScalingOptions::default() }
}

/// Makes every call to an Auto Scaling group that the agent makes.
pub(crate) async fn call_scaling_group(stage: &TestAccount, id: &str, session: &Session) {
    stage
        .control
        .put_scaling_group(GROUP, &with_hook("deployinator-drain", Duration::from_secs(300)))
        .await
        .unwrap();
    stage.control.set_tags(id, &[(SCALING_TAG.to_owned(), GROUP.to_owned())].into()).await.unwrap();
    stage.control.set_lifecycle(id, Some("InService")).await.unwrap();
    assert_eq!(session.scaling_warnings(1).await, [""; 0]);
    let group = session.scaling_group().await.expect("it is found").expect("it has one");
    let hook = group.hook().await.expect("it says so").expect("it has one");
    group.complete(&hook).await.expect("no error");
}

async fn state(stage: &TestAccount, id: &str) -> String {
    let instances = stage.control.instances().await.expect("instances");
    instances.into_iter().find(|instance| instance.id == id).expect("the instance").state
}

#[tokio::test]
async fn an_instance_knows_that_it_is_taken_away_and_that_it_stays_after_all() {
    let stage = TestAccount::new().await;
    let (id, session) = on_instance(&stage, false).await;
    let taker = async || session.notice().await.expect("its metadata say so").map(|notice| notice.taker);
    assert_eq!(taker().await, None);
    stage.control.interrupt(&id, Some("terminate")).await.unwrap();
    assert_eq!(taker().await, Some(Initiator::Spot));
    stage.control.set_lifecycle(&id, Some("Terminated")).await.unwrap();
    assert_eq!(taker().await, Some(Initiator::Group));
    stage.control.set_lifecycle(&id, None).await.unwrap();
    stage.control.interrupt(&id, None).await.unwrap();
    assert_eq!(taker().await, None);
    // A failed request must not be mistaken for the absence of a notice.
    stage.control.add_fault(&Fault::of("imds:*", Cause::Denied)).await.unwrap();
    session.notice().await.expect_err("nobody knows");
}

#[tokio::test]
async fn heartbeats_keep_an_instance_until_its_hook_is_completed_which_may_be_done_twice() {
    let stage = TestAccount::new().await;
    let timeout = Duration::from_secs(3);
    let options =
        ScalingOptions { before_hooks: Duration::from_secs(1), ..with_hook("deployinator-drain", timeout) };
    stage.control.put_scaling_group(GROUP, &options).await.unwrap();
    let (id, session) = on_instance(&stage, false).await;
    let group = session.scaling_group().await.expect("it is found").expect("it has one");
    let hook = group.hook().await.expect("it says so").expect("it has one");
    assert_eq!((hook.name.as_str(), hook.pause()), ("deployinator-drain", timeout / 2));
    assert!(!group.heartbeat(&hook).await.expect("no error"), "nothing waits");
    stage.control.scale_in(&id).await.unwrap();
    assert!(!group.complete(&hook).await.expect("no error"), "nor does it yet");
    wait_for("it to wait", async || group.heartbeat(&hook).await.expect("no error")).await;
    let waits_since = stage.control.now().await.unwrap();
    wait_for("the hook's time to be over", async || {
        assert!(group.heartbeat(&hook).await.expect("no error"), "it waits for as long as it is told to");
        waits_since + timeout < stage.control.now().await.unwrap()
    })
    .await;
    assert_eq!(state(&stage, &id).await, "running");
    assert!(group.complete(&hook).await.expect("it is completed"));
    assert!(!group.complete(&hook).await.expect("no error"), "once is enough");
    wait_for("its end", async || state(&stage, &id).await == "terminated").await;
}

#[tokio::test]
async fn a_group_is_found_by_the_tags_in_its_instances_metadata_without_asking_ec2() {
    let stage = TestAccount::new().await;
    stage
        .control
        .put_scaling_group(GROUP, &with_hook("deployinator-drain", Duration::from_secs(300)))
        .await
        .unwrap();
    for (tags_in_metadata, calls) in [(true, 0), (false, 1)] {
        let (_, session) = on_instance(&stage, tags_in_metadata).await;
        let group = session.scaling_group().await.expect("it is found").expect("it has one");
        assert!(group.hook().await.expect("it says so").is_some());
        assert_eq!(stage.calls("ec2:DescribeInstances").await, calls);
    }
}

#[tokio::test]
async fn what_of_a_group_works_against_the_fleet_is_said_with_what_to_do() {
    let stage = TestAccount::new().await;
    let (id, session) = on_instance(&stage, false).await;
    stage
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
        stage.control.add_fault(&Fault::of(action, Cause::Denied)).await.unwrap();
        let warnings = session.scaling_warnings(1).await;
        let words = format!("this host's role may not {action}: allow it");
        assert!(warnings.len() == 1 && warnings[0].contains(&words), "{warnings:?}");
        stage.control.clear_faults().await.unwrap();
    }

    let bare = ScalingOptions { checks_balancer: true, ..ScalingOptions::default() };
    stage.control.put_scaling_group(GROUP, &bare).await.unwrap();
    let warnings = session.scaling_warnings(1).await;
    let expected = ["has no termination hook", "has the health check type ELB"];
    assert_eq!(warnings.len(), expected.len(), "{warnings:?}");
    for (warning, words) in warnings.iter().zip(expected) {
        assert!(warning.contains(words) && warning.contains("aws autoscaling "), "{warning}");
    }

    let warnings = session.scaling_warnings(0).await;
    assert!(warnings[2].contains("set it to 1 to 1"), "{warnings:?}");

    // There are no warnings outside an Auto Scaling group, or outside EC2.
    stage.control.set_lifecycle(&id, None).await.unwrap();
    assert_eq!(session.scaling_warnings(1).await, [""; 0]);
    assert_eq!(stage.session().scaling_warnings(1).await, [""; 0]);
}

#[tokio::test]
async fn the_api_of_a_group_is_found_in_every_partition() {
    let stage = TestAccount::new().await;
    let tags = [(SCALING_TAG.to_owned(), GROUP.to_owned())].into();
    let new = NewInstance { tags, tags_in_metadata: true, ..NewInstance::default() };
    let id = stage.control.launch(&new).await.expect("launch").id;
    let metadata = stage.control.open_metadata(&id, ([127, 0, 0, 1], 0).into()).await.expect("metadata");
    for (region, dual_stack, url) in [
        ("eu-west-1", false, "https://autoscaling.eu-west-1.amazonaws.com"),
        ("eu-west-1", true, "https://autoscaling.eu-west-1.api.aws"),
        ("cn-north-1", false, "https://autoscaling.cn-north-1.amazonaws.com.cn"),
        ("us-gov-west-1", false, "https://autoscaling.us-gov-west-1.amazonaws.com"),
    ] {
        let mut config = stage.config().into_builder().region(Region::new(region)).use_dual_stack(dual_stack);
        // The tags come from the fake metadata service, so the real endpoint is never called.
        config.set_endpoint_url(None);
        let session = Session::new(config.build()).on_instance_of(&format!("http://{metadata}"));
        let group = session.expect("an address").scaling_group().await.expect("it is found");
        let group = format!("{:?}", group.expect("it has one"));
        assert!(group.contains(&format!("{url:?}")), "{group}");
    }
}
