//! Auto Scaling groups.

use std::time::Duration;

use fakeaws::{NewInstance, SCALING_TAG, ScalingOptions, TerminationHook};

use crate::fixture::{AUTHORIZATION, Fixture, request, wait_for};

#[tokio::test]
async fn completing_the_hook_terminates_the_instance() {
    let fixture = Fixture::new().await;
    let tags = [(SCALING_TAG.to_owned(), "web".to_owned())].into();
    let id =
        fixture.control.launch(&NewInstance { tags, ..NewInstance::default() }).await.unwrap().id;
    let name = "drain".to_owned();
    let notifies = Some("arn:aws:sns:eu-central-1:1:x".to_owned());
    let hook = TerminationHook { name, notifies, timeout: Duration::from_secs(300) };
    let options =
        ScalingOptions { hooks: vec![hook], checks_balancer: true, ..ScalingOptions::default() };
    fixture.control.put_scaling_group("web", &options).await.unwrap();

    let call = async |form: &str| {
        fixture
            .query(&format!("Version=2011-01-01&{form}"))
            .await
            .expect("missing response from Auto Scaling")
    };
    let hooks = call("Action=DescribeLifecycleHooks&AutoScalingGroupName=web").await;
    for (element, text) in [
        ("LifecycleHookName", "drain"),
        ("LifecycleTransition", "autoscaling:EC2_INSTANCE_TERMINATING"),
        ("NotificationTargetARN", "arn:aws:sns:eu-central-1:1:x"),
        ("HeartbeatTimeout", "300"),
    ] {
        assert_eq!(hooks.text(element), Some(text), "{}", hooks.body);
    }
    let group = call("Action=DescribeAutoScalingGroups&AutoScalingGroupNames.member.1=web").await;
    assert_eq!(group.text("HealthCheckType"), Some("ELB"), "{}", group.body);

    let params = format!("&AutoScalingGroupName=web&LifecycleHookName=drain&InstanceId={id}");
    let heartbeat = format!("Action=RecordLifecycleActionHeartbeat{params}");
    let early = call(&heartbeat).await;
    assert_eq!(early.error(), (400, "ValidationError"));
    assert!(
        early.body.contains("No active Lifecycle Action found with instance ID"),
        "{}",
        early.body
    );
    fixture.control.scale_in(&id).await.unwrap();
    assert_eq!(call(&heartbeat).await.status, 200);
    let complete = format!("Action=CompleteLifecycleAction&LifecycleActionResult=CONTINUE{params}");
    assert_eq!(call(&complete).await.status, 200);
    let is_terminated = async || {
        let instances = fixture.control.instances().await.unwrap();
        instances.iter().any(|instance| instance.id == id && instance.state == "terminated")
    };
    wait_for("the instance to be terminated", is_terminated).await;

    let url = fixture.server.api_url();
    let form = "Version=2011-01-01&Action=DescribeLifecycleHooks";
    let wrong_region = AUTHORIZATION.replace("eu-central-1", "us-east-1");
    for (headers, code) in [
        (vec![], "MissingAuthenticationToken"),
        (vec![("authorization", wrong_region.as_str())], "SignatureDoesNotMatch"),
    ] {
        let raw = request(&url, "POST", "/", &headers, form.to_owned()).await.unwrap();
        assert_eq!(raw.error(), (403, code), "{}", raw.body);
    }
}
