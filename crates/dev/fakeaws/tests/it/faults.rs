//! Tests fault injection.

use std::time::{Duration, Instant};

use fakeaws::{
    Credentials, Fault, FaultKind, GroupOptions, NewInstance, NewKey, Options, Rate, Server,
};

use crate::fixture::{Fixture, request};

const HEALTH: &str = "elasticloadbalancing:DescribeTargetHealth";

#[tokio::test]
async fn faults_use_service_specific_error_codes() {
    let fixture = Fixture::new().await;
    let elb = "Action=DescribeTargetGroups";
    let ec2 = "Action=DescribeInstances";
    for (kind, elb_error, ec2_error) in [
        (FaultKind::Throttle, (400, "Throttling"), (503, "RequestLimitExceeded")),
        (FaultKind::Error, (500, "InternalFailure"), (500, "InternalError")),
        (FaultKind::Unavailable, (503, "ServiceUnavailable"), (503, "Unavailable")),
        (FaultKind::Html, (502, ""), (502, "")),
        (FaultKind::Expired, (403, "ExpiredToken"), (400, "RequestExpired")),
        (FaultKind::Denied, (403, "AccessDenied"), (403, "UnauthorizedOperation")),
    ] {
        fixture.control.add_fault(&Fault::new("*", kind).calls(2)).await.unwrap();
        assert_eq!(fixture.elb(elb).await.error(), elb_error);
        let raw = fixture.ec2(ec2).await;
        assert_eq!(raw.error(), ec2_error);
        assert_eq!(
            raw.body.contains("ec2:DescribeInstances"),
            kind == FaultKind::Denied,
            "{}",
            raw.body
        );
        assert_eq!((fixture.elb(elb).await.status, fixture.ec2(ec2).await.status), (200, 200));
    }
    assert_eq!(fixture.control.faults().await.unwrap(), []);
    let calls = fixture.control.calls().await.unwrap();
    let call_count = calls.iter().find(|count| count.action == "ec2:DescribeInstances").unwrap();
    assert_eq!((call_count.calls, call_count.faulted), (12, 6));
}

#[tokio::test]
async fn excess_calls_are_throttled_and_counted() {
    let fixture = Fixture::new().await;
    let rate = Rate::new(&["elasticloadbalancing:Describe*"], 2, 0);
    fixture.control.set_rates(&[rate]).await.unwrap();
    let form = "Action=DescribeTargetGroups";
    assert_eq!((fixture.elb(form).await.status, fixture.elb(form).await.status), (200, 200));
    assert_eq!(fixture.elb(form).await.error(), (400, "Throttling"));
    assert_eq!(fixture.ec2("Action=DescribeInstances").await.status, 200);
    let calls = fixture.control.calls().await.unwrap();
    let call_count = calls
        .iter()
        .find(|count| count.action == "elasticloadbalancing:DescribeTargetGroups")
        .unwrap();
    assert_eq!((call_count.calls, call_count.faulted, call_count.throttled), (3, 0, 1));
    fixture.control.set_rates(&[]).await.unwrap();
    assert_eq!(fixture.elb(form).await.status, 200);
}

#[tokio::test]
async fn default_rate_limits_match_aws() {
    let server = Server::start(Options::default()).await.unwrap();
    let fixture = Fixture { control: server.control(), server };
    let form = "Action=DescribeTargetGroups";
    let began = Instant::now();
    let mut admitted = 0;
    while fixture.elb(form).await.status == 200 {
        admitted += 1;
    }
    let refilled = 50 * (began.elapsed().as_secs() + 1);
    assert!((200..=200 + refilled).contains(&admitted), "{admitted} were admitted");
}

#[tokio::test]
async fn write_applies_unless_the_request_is_dropped() {
    let fixture = Fixture::new().await;
    let group = fixture.control.put_group("web", &GroupOptions::default()).await.unwrap();
    let id = fixture.control.launch(&NewInstance::default()).await.unwrap().id;
    for (port, kind, applied) in [
        (1, FaultKind::Drop, false),
        (2, FaultKind::LoseAnswer, true),
        (3, FaultKind::CutAnswer, true),
    ] {
        fixture
            .control
            .add_fault(&Fault::new("elasticloadbalancing:RegisterTargets", kind).calls(1))
            .await
            .unwrap();
        let form = format!(
            "Version=2015-12-01&Action=RegisterTargets&TargetGroupArn={}&Targets.member.1.Id={id}&Targets.member.1.Port={port}",
            group.arn
        );
        let answer = fixture.query(&form).await;
        assert!(answer.is_err(), "{kind:?}: {answer:?}");
        let is_registered =
            fixture.control.targets("web").await.unwrap().iter().any(|target| target.port == port);
        assert_eq!(is_registered, applied, "{kind:?}");
    }
}

#[tokio::test]
async fn slow_fault_delays_and_stale_fault_reads_old_state() {
    let fixture = Fixture::new().await;
    let group = fixture.control.put_group("web", &GroupOptions::default()).await.unwrap();
    let id = fixture.control.launch(&NewInstance::default()).await.unwrap().id;
    fixture
        .control
        .add_fault(&Fault::new(HEALTH, FaultKind::Slow { ms: 100 }).calls(1))
        .await
        .unwrap();
    let began = Instant::now();
    assert_eq!(fixture.health(&group, &id, 80).await.1, "Target.NotRegistered");
    assert!(began.elapsed() >= Duration::from_millis(100));

    fixture.change_target("RegisterTargets", &group, &id, Some(80)).await;
    let stale = Fault::new(HEALTH, FaultKind::Stale { ms: 60_000 });
    fixture.control.add_fault(&stale).await.unwrap();
    let response =
        fixture.elb(&format!("Action=DescribeTargetHealth&TargetGroupArn={}", group.arn)).await;
    assert_eq!(
        response.error(),
        (400, "TargetGroupNotFound"),
        "a minute ago there was no group: {}",
        response.body
    );
    fixture.control.clear_faults().await.unwrap();
    assert_eq!(fixture.health(&group, &id, 80).await.1, "Target.NotInUse");
}

#[tokio::test]
async fn role_credentials_follow_mode_and_permissions() {
    let fixture = Fixture::new().await;
    let new = NewInstance { role: Some("host".to_owned()), ..NewInstance::default() };
    let id = fixture.control.launch(&new).await.unwrap().id;
    let key = async || fixture.credentials(&id).await;
    let good = key().await.expect("missing valid credentials");
    let arn = format!("arn:aws:sts::123456789012:assumed-role/host/{id}");
    assert_eq!(fixture.identity(&good).await.text("Arn"), Some(arn.as_str()));
    fixture.control.set_credentials(Credentials::Expired).await.unwrap();
    assert_eq!(fixture.identity(&good).await.error(), (403, "ExpiredToken"));
    let expired = key().await.expect("missing expired credentials");
    assert_eq!(fixture.identity(&expired).await.error(), (403, "ExpiredToken"));
    fixture.control.set_credentials(Credentials::Missing).await.unwrap();
    assert_eq!(key().await, None);
    fixture.control.set_credentials(Credentials::Valid).await.unwrap();
    let role_key = key().await.expect("missing valid credentials");
    assert_eq!(fixture.identity(&role_key).await.status, 200);
    fixture.control.allow(Some(&["ec2:Describe*"])).await.unwrap();
    let signed = |key: &str| {
        format!(
            "AWS4-HMAC-SHA256 Credential={key}/20260101/eu-central-1/any/aws4_request, Signature=0"
        )
    };
    let call_as = async |key: &str, form: &str| {
        let url = fixture.server.api_url();
        request(&url, "POST", "/", &[("authorization", &signed(key))], form.to_owned())
            .await
            .unwrap()
    };
    let instances = "Version=2016-11-15&Action=DescribeInstances";
    let groups = "Version=2015-12-01&Action=DescribeTargetGroups";
    assert_eq!(call_as(&role_key.id, instances).await.status, 200);
    let denied = call_as(&role_key.id, groups).await;
    assert_eq!(denied.error(), (403, "AccessDenied"));
    assert!(
        denied.body.contains("perform: elasticloadbalancing:DescribeTargetGroups"),
        "{}",
        denied.body
    );
    assert_eq!(call_as("AKIDOTHER", groups).await.status, 200);
    assert_eq!(fixture.identity(&role_key).await.status, 200, "STS needs no permission");
    fixture.control.allow(None).await.unwrap();
    assert_eq!(call_as(&role_key.id, groups).await.status, 200);

    let deny_instance =
        Fault::new("sts:*", FaultKind::Denied).for_caller(&id).lasting(Duration::from_secs(600));
    fixture.control.add_fault(&deny_instance).await.unwrap();
    assert_eq!(fixture.identity(&role_key).await.error(), (403, "AccessDenied"));
    let other = fixture.control.make_key(&NewKey::user("other")).await.unwrap();
    assert_eq!(fixture.identity(&other).await.status, 200);
}
