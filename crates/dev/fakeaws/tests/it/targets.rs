//! Tests that targets go through the states that AWS documents.

use std::{sync::atomic::Ordering, time::Duration};

use fakeaws::{
    GroupOptions, InstanceAction, NewBalancer, NewInstance, NewListener, Settings, TargetType,
};

use crate::fixture::{Fixture, Service, wait_for};

const DESCRIBE_HEALTH: &str = "Action=DescribeTargetHealth";

fn fast_options() -> GroupOptions {
    GroupOptions {
        health_interval: Duration::from_millis(20),
        deregistration_delay: Duration::from_secs(1),
        ..GroupOptions::default()
    }
}

/// A fixture in which a registration takes one second, so that a test can observe the `initial`
/// state.
async fn fixture() -> Fixture {
    let registration = Duration::from_secs(1);
    Fixture::with_settings(Settings {
        pending: Duration::ZERO,
        registration,
        ..Settings::default()
    })
    .await
}

#[tokio::test]
async fn target_starts_initial_and_drains_for_the_full_delay() {
    let fixture = fixture().await;
    let service = Service::start([127, 0, 0, 1]).await;
    let id = fixture.launch_instance(service.address).await.id;
    let port = service.address.port();
    service.health.store(503, Ordering::SeqCst);
    let (group, _) = fixture.create_group("web", fast_options()).await;
    assert_eq!(fixture.change_target("RegisterTargets", &group, &id, Some(port)).await.status, 200);
    let states = async || fixture.health(&group, &id, port).await;
    assert_eq!(states().await, ("initial".to_owned(), "Elb.RegistrationInProgress".to_owned()));
    fixture.wait_for_state(&group, &id, port, "unhealthy").await;
    assert_eq!(states().await.1, "Target.ResponseCodeMismatch");
    service.health.store(200, Ordering::SeqCst);
    fixture.wait_for_state(&group, &id, port, "healthy").await;
    assert_eq!(states().await.1, "");

    // A draining target keeps the delay that the group had when it was deregistered, even if the
    // group's delay changes.
    let deregistered = tokio::time::Instant::now();
    assert_eq!(
        fixture.change_target("DeregisterTargets", &group, &id, Some(port)).await.status,
        200
    );
    let longer = GroupOptions { deregistration_delay: Duration::from_secs(600), ..fast_options() };
    fixture.control.put_group("web", &longer).await.unwrap();
    assert_eq!(
        states().await,
        ("draining".to_owned(), "Target.DeregistrationInProgress".to_owned())
    );
    let list_targets =
        async || fixture.elb(&format!("{DESCRIBE_HEALTH}&TargetGroupArn={}", group.arn)).await;
    assert_eq!(list_targets().await.texts("State"), ["draining"], "a draining target is listed");
    fixture.wait_for_state(&group, &id, port, "unused").await;
    assert!(
        deregistered.elapsed() >= Duration::from_secs(1),
        "target removed before the deregistration delay elapsed"
    );
    assert_eq!(states().await.1, "Target.NotRegistered");
    assert!(list_targets().await.texts("State").is_empty());
}

#[tokio::test]
async fn deregistration_is_per_port_and_idempotent() {
    let fixture = fixture().await;
    let one = Service::start([127, 0, 0, 1]).await;
    let two = Service::start([127, 0, 0, 1]).await;
    let id = fixture.launch_instance(one.address).await.id;
    let first_port = one.address.port();
    let second_port = two.address.port();
    let (group, _) =
        fixture.create_group("web", GroupOptions { port: first_port, ..fast_options() }).await;
    // The port defaults to the group's.
    assert_eq!(fixture.change_target("RegisterTargets", &group, &id, None).await.status, 200);
    assert_eq!(
        fixture.change_target("RegisterTargets", &group, &id, Some(second_port)).await.status,
        200
    );
    fixture.wait_for_state(&group, &id, first_port, "healthy").await;
    fixture.wait_for_state(&group, &id, second_port, "healthy").await;
    for _ in 0..2 {
        assert_eq!(fixture.change_target("DeregisterTargets", &group, &id, None).await.status, 200);
    }
    assert_eq!(fixture.health(&group, &id, first_port).await.0, "draining");
    assert_eq!(fixture.health(&group, &id, second_port).await.0, "healthy");
    fixture.wait_for_state(&group, &id, first_port, "unused").await;
    assert_eq!(
        fixture
            .change_target("DeregisterTargets", &group, "i-0123456789abcdef0", None)
            .await
            .status,
        200
    );
    assert_eq!(fixture.health(&group, "i-0123456789abcdef0", 1).await.1, "Target.NotRegistered");

    // Registering a draining target restarts its health checks.
    assert_eq!(
        fixture.change_target("DeregisterTargets", &group, &id, Some(second_port)).await.status,
        200
    );
    assert_eq!(
        fixture.change_target("RegisterTargets", &group, &id, Some(second_port)).await.status,
        200
    );
    assert_eq!(fixture.health(&group, &id, second_port).await.0, "initial");
    fixture.wait_for_state(&group, &id, second_port, "healthy").await;
}

#[tokio::test]
async fn detached_group_or_disabled_zone_is_unused() {
    let fixture = Fixture::new().await;
    let service = Service::start([127, 0, 0, 1]).await;
    let id = fixture.launch_instance(service.address).await.id;
    let port = service.address.port();
    let group = fixture.control.put_group("web", &fast_options()).await.unwrap();
    assert_eq!(fixture.change_target("RegisterTargets", &group, &id, Some(port)).await.status, 200);
    let not_in_use = ("unused".to_owned(), "Target.NotInUse".to_owned());
    assert_eq!(fixture.health(&group, &id, port).await, not_in_use);
    let describe_group = async || {
        fixture
            .elb(&format!("Action=DescribeTargetGroups&TargetGroupArns.member.1={}", group.arn))
            .await
    };
    assert!(describe_group().await.body.contains("<LoadBalancerArns></LoadBalancerArns>"));

    let other_zone = NewBalancer {
        name: "b".to_owned(),
        zones: vec!["eu-central-1b".to_owned()],
        ..NewBalancer::default()
    };
    let balancer = fixture.control.make_balancer(&other_zone).await.unwrap();
    let listener = NewListener { address: ([127, 0, 0, 1], 0).into(), group: "web".to_owned() };
    fixture.control.listen("b", &listener).await.unwrap();
    assert_eq!(fixture.health(&group, &id, port).await, not_in_use, "its zone is not enabled");
    assert!(describe_group().await.body.contains(&balancer.arn));

    let all_zones = NewBalancer { name: "a".to_owned(), ..NewBalancer::default() };
    fixture.control.make_balancer(&all_zones).await.unwrap();
    fixture.control.listen("a", &listener).await.unwrap();
    fixture.wait_for_state(&group, &id, port, "healthy").await;
    fixture.control.detach("web").await.unwrap();
    assert_eq!(fixture.health(&group, &id, port).await, not_in_use);
}

#[tokio::test]
async fn stopped_target_is_unused_and_terminated_one_drains() {
    let fixture = Fixture::with_settings(Settings {
        pending: Duration::ZERO,
        stopping: Duration::ZERO,
        ..Settings::default()
    })
    .await;
    let service = Service::start([127, 0, 0, 1]).await;
    let id = fixture.launch_instance(service.address).await.id;
    let port = service.address.port();
    let (group, _) = fixture.create_group("web", fast_options()).await;
    fixture.change_target("RegisterTargets", &group, &id, Some(port)).await;
    fixture.wait_for_state(&group, &id, port, "healthy").await;
    fixture.control.act(&id, InstanceAction::Stop).await.unwrap();
    assert_eq!(
        fixture.health(&group, &id, port).await,
        ("unused".to_owned(), "Target.InvalidState".to_owned())
    );
    let refused = fixture.change_target("RegisterTargets", &group, &id, Some(1)).await;
    assert_eq!(refused.error(), (400, "InvalidTarget"), "{}", refused.body);
    // Health checks resume after a restart.
    wait_for("the health check to see the stop", async || {
        fixture
            .control
            .samples("web")
            .await
            .unwrap()
            .last()
            .is_some_and(|sample| sample.unused == 1)
    })
    .await;
    fixture.control.act(&id, InstanceAction::Start).await.unwrap();
    fixture.wait_for_state(&group, &id, port, "healthy").await;
    fixture.control.act(&id, InstanceAction::Terminate).await.unwrap();
    fixture.wait_for_state(&group, &id, port, "draining").await;
    fixture.wait_for_state(&group, &id, port, "unused").await;
    assert_eq!(fixture.health(&group, &id, port).await.1, "Target.NotRegistered");
}

#[tokio::test]
async fn elbv2_errors_use_the_aws_codes() {
    let fixture = Fixture::new().await;
    let group = fixture.control.put_group("web", &fast_options()).await.unwrap();
    let ips = GroupOptions { target_type: TargetType::Ip, ..fast_options() };
    let ips = fixture.control.put_group("ips", &ips).await.unwrap();
    let pending = Fixture::with_settings(Settings {
        pending: Duration::from_secs(600),
        ..Settings::default()
    })
    .await;
    let pending_id = pending.control.launch(&NewInstance::default()).await.unwrap().id;
    let pending_group = pending.control.put_group("web", &fast_options()).await.unwrap();
    let refused = pending.change_target("RegisterTargets", &pending_group, &pending_id, None).await;
    assert_eq!(refused.error(), (400, "InvalidTarget"), "a pending instance: {}", refused.body);

    let missing_arn = group.arn.replace("targetgroup/web", "targetgroup/gone");
    for (form, code) in [
        (
            format!("Action=DescribeTargetHealth&TargetGroupArn={missing_arn}"),
            "TargetGroupNotFound",
        ),
        ("Action=DescribeTargetHealth&TargetGroupArn=x".to_owned(), "ValidationError"),
        ("Action=DescribeTargetHealth".to_owned(), "ValidationError"),
        (format!("Action=RegisterTargets&TargetGroupArn={}", group.arn), "ValidationError"),
        (
            format!(
                "Action=RegisterTargets&TargetGroupArn={}&Targets.member.1.Id=i-0123456789abcdef0",
                group.arn
            ),
            "InvalidTarget",
        ),
        (
            format!(
                "Action=RegisterTargets&TargetGroupArn={}&Targets.member.1.Id=10.0.0.1",
                group.arn
            ),
            "ValidationError",
        ),
        (
            format!(
                "Action=RegisterTargets&TargetGroupArn={}&Targets.member.1.Id=i-0123456789abcdef0",
                ips.arn
            ),
            "ValidationError",
        ),
        (
            format!(
                "Action=RegisterTargets&TargetGroupArn={}&Targets.member.1.Id=10.0.0.1&Targets.member.1.Port=70000",
                ips.arn
            ),
            "ValidationError",
        ),
        ("Action=DescribeTargetGroups&Names.member.1=none".to_owned(), "TargetGroupNotFound"),
        ("Action=DescribeLoadBalancers&Names.member.1=none".to_owned(), "LoadBalancerNotFound"),
        ("Action=DescribeListeners".to_owned(), "ValidationError"),
    ] {
        let raw = fixture.elb(&form).await;
        assert_eq!(raw.error(), (400, code), "{form}: {}", raw.body);
        assert_eq!(raw.text("Type"), Some("Sender"));
    }
}

#[tokio::test]
async fn describe_calls_return_the_balancer_configuration() {
    let fixture = Fixture::new().await;
    let options = GroupOptions {
        deregistration_delay: Duration::from_millis(1500),
        port: 8080,
        ..fast_options()
    };
    let (group, listener) = fixture.create_group("web", options).await;
    let balancer = fixture.elb("Action=DescribeLoadBalancers&Names.member.1=lb-web").await;
    let arn = balancer.text("LoadBalancerArn").expect("missing ARN").to_owned();
    assert_eq!(balancer.texts("ZoneName"), ["eu-central-1a", "eu-central-1b", "eu-central-1c"]);
    let listeners = fixture.elb(&format!("Action=DescribeListeners&LoadBalancerArn={arn}")).await;
    assert_eq!(listeners.text("ListenerArn"), Some(listener.arn.as_str()));
    assert_eq!(listeners.text("TargetGroupArn"), Some(group.arn.as_str()));
    let rules = fixture.elb(&format!("Action=DescribeRules&ListenerArn={}", listener.arn)).await;
    assert_eq!(
        (rules.text("IsDefault"), rules.text("TargetGroupArn")),
        (Some("true"), Some(group.arn.as_str()))
    );
    let attributes = fixture
        .elb(&format!("Action=DescribeTargetGroupAttributes&TargetGroupArn={}", group.arn))
        .await;
    assert!(
        attributes.body.contains("<Key>deregistration_delay.timeout_seconds</Key><Value>2</Value>"),
        "rounded up"
    );
    let groups = fixture.elb(&format!("Action=DescribeTargetGroups&LoadBalancerArn={arn}")).await;
    assert_eq!((groups.text("TargetGroupName"), groups.text("Port")), (Some("web"), Some("8080")));
    assert_eq!(groups.text("TargetType"), Some("instance"));
}
