//! Auto Scaling groups.

use std::time::Duration;

use fakeaws::{NewInstance, SCALING_TAG, ScalingOptions, TerminationHook};

use crate::stage::{IDENTITY, Stage, request, wait_for};

#[tokio::test]
async fn an_instance_is_terminated_when_the_hook_of_its_group_is_completed() {
    let stage = Stage::new().await;
    let tags = [(SCALING_TAG.to_owned(), "web".to_owned())].into();
    let id = stage.control.launch(&NewInstance { tags, ..NewInstance::default() }).await.unwrap().id;
    let name = "drain".to_owned();
    let notifies = Some("arn:aws:sns:eu-central-1:1:x".to_owned());
    let hook = TerminationHook { name, notifies, timeout: Duration::from_secs(300) };
    let options = ScalingOptions { hooks: vec![hook], checks_balancer: true, ..ScalingOptions::default() };
    stage.control.put_scaling_group("web", &options).await.unwrap();

    let ask = async |form: &str| {
        stage.query(&format!("Version=2011-01-01&{form}")).await.expect("an answer of Auto Scaling")
    };
    let hooks = ask("Action=DescribeLifecycleHooks&AutoScalingGroupName=web").await;
    for (element, text) in [
        ("LifecycleHookName", "drain"),
        ("LifecycleTransition", "autoscaling:EC2_INSTANCE_TERMINATING"),
        ("NotificationTargetARN", "arn:aws:sns:eu-central-1:1:x"),
        ("HeartbeatTimeout", "300"),
    ] {
        assert_eq!(hooks.text(element), Some(text), "{}", hooks.body);
    }
    let group = ask("Action=DescribeAutoScalingGroups&AutoScalingGroupNames.member.1=web").await;
    assert_eq!(group.text("HealthCheckType"), Some("ELB"), "{}", group.body);

    let of = format!("&AutoScalingGroupName=web&LifecycleHookName=drain&InstanceId={id}");
    let heartbeat = format!("Action=RecordLifecycleActionHeartbeat{of}");
    let early = ask(&heartbeat).await;
    assert_eq!(early.error(), (400, "ValidationError"));
    assert!(early.body.contains("No active Lifecycle Action found with instance ID"), "{}", early.body);
    stage.control.scale_in(&id).await.unwrap();
    assert_eq!(ask(&heartbeat).await.status, 200);
    let complete = format!("Action=CompleteLifecycleAction&LifecycleActionResult=CONTINUE{of}");
    assert_eq!(ask(&complete).await.status, 200);
    let is_ending = async || {
        let instances = stage.control.instances().await.unwrap();
        instances.iter().any(|instance| instance.id == id && instance.state == "terminated")
    };
    wait_for("the instance to be terminated", is_ending).await;

    let url = stage.server.api_url();
    let form = "Version=2011-01-01&Action=DescribeLifecycleHooks";
    let elsewhere = IDENTITY.replace("eu-central-1", "us-east-1");
    for (headers, code) in [
        (vec![], "MissingAuthenticationToken"),
        (vec![("authorization", elsewhere.as_str())], "SignatureDoesNotMatch"),
    ] {
        let raw = request(&url, "POST", "/", &headers, form.to_owned()).await.unwrap();
        assert_eq!(raw.error(), (403, code), "{}", raw.body);
    }
}
