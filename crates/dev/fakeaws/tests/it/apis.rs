//! Tests EC2, and the authentication errors of all APIs.

use std::time::Duration;

use fakeaws::{Fault, FaultKind, InstanceAction, NewInstance, Settings};

use crate::fixture::{AUTHORIZATION, Fixture, request, wait_for};

fn tagged(ip: [u8; 4], key: &str, value: &str) -> NewInstance {
    let tags = [(key.to_owned(), value.to_owned())].into();
    NewInstance { private_ipv4: Some(ip.into()), tags, ..NewInstance::default() }
}

#[tokio::test]
async fn tag_and_state_filters_apply_to_all_pages() {
    let fixture = Fixture::new().await;
    let mut prod = Vec::new();
    for number in 0..12 {
        let cluster = if number % 2 == 0 { "prod" } else { "test" };
        let launched =
            fixture.control.launch(&tagged([10, 0, 0, number], "cluster", cluster)).await.unwrap();
        if number % 2 == 0 {
            prod.push(launched.id);
        }
    }
    fixture.control.act(&prod[0], InstanceAction::Stop).await.unwrap();
    let form = "Action=DescribeInstances&Filter.1.Name=tag%3Acluster&Filter.1.Value.1=pro*&Filter.2.Name=instance-state-name\
                &Filter.2.Value.1=running&Filter.2.Value.2=pending";
    let all = fixture.ec2(form).await;
    assert_eq!((all.status, all.text("nextToken")), (200, None), "{}", all.body);
    assert_eq!(all.texts("instanceId"), prod[1..].iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(all.text("privateIpAddress"), Some("10.0.0.2"));
    let mut found = Vec::new();
    let mut token = String::new();
    let mut pages = 0;
    loop {
        let page = fixture.ec2(&format!("{form}&MaxResults=5&NextToken={token}")).await;
        assert_eq!(page.status, 200, "{}", page.body);
        pages += 1;
        found.extend(page.texts("instanceId").into_iter().map(str::to_owned));
        match page.text("nextToken") {
            Some(next) => next.clone_into(&mut token),
            None => break,
        }
    }
    assert_eq!(
        (pages, found.as_slice()),
        (3, &prod[1..]),
        "pagination should happen before filtering"
    );
}

#[tokio::test]
async fn pages_can_be_short_and_later_calls_can_fail() {
    let fixture = Fixture::with_settings(Settings { page_limit: 2, ..Settings::default() }).await;
    for number in 0..3 {
        fixture.control.launch(&tagged([10, 0, 0, number], "a", "b")).await.unwrap();
    }
    let first = fixture.ec2("Action=DescribeInstances&MaxResults=1000").await;
    let next = first.text("nextToken").expect("missing next page").to_owned();
    assert_eq!(first.texts("instanceId").len(), 2);
    let second =
        fixture.ec2(&format!("Action=DescribeInstances&MaxResults=1000&NextToken={next}")).await;
    assert_eq!((second.texts("instanceId").len(), second.text("nextToken")), (1, None));
    let fault = Fault::new("ec2:DescribeInstances", FaultKind::Error).after(1).calls(1);
    fixture.control.add_fault(&fault).await.unwrap();
    let form = "Action=DescribeInstances";
    assert_eq!((fixture.ec2(form).await.status, fixture.ec2(form).await.status), (200, 500));
}

#[tokio::test]
async fn ec2_errors_use_the_aws_codes() {
    let fixture = Fixture::new().await;
    let launched = fixture.control.launch(&tagged([10, 0, 0, 1], "a", "b")).await.unwrap();
    for (form, status, code) in [
        (
            "Action=DescribeInstances&InstanceId.1=i-0123456789abcdef0",
            400,
            "InvalidInstanceID.NotFound",
        ),
        ("Action=DescribeInstances&MaxResults=3", 400, "InvalidParameterValue"),
        ("Action=DescribeInstances&MaxResults=1001", 400, "InvalidParameterValue"),
        (
            "Action=DescribeInstances&Filter.1.Name=x&Filter.1.Value.1=y",
            400,
            "InvalidParameterValue",
        ),
        ("Action=DescribeInstances&NextToken=x", 400, "InvalidPaginationToken"),
        ("Action=DescribeInstances&InstanceId.1=nonsense", 400, "InvalidInstanceID.Malformed"),
        ("Action=DescribeInstances&DryRun=true", 412, "DryRunOperation"),
        ("Action=DescribeNothing", 400, "InvalidAction"),
    ] {
        let raw = fixture.ec2(form).await;
        assert_eq!(raw.error(), (status, code), "{form}: {}", raw.body);
        assert!(raw.body.contains("<Response><Errors><Error>"), "{}", raw.body);
    }
    let form = format!("Action=DescribeInstances&MaxResults=5&InstanceId.1={}", launched.id);
    assert_eq!(fixture.ec2(&form).await.error(), (400, "InvalidParameterCombination"));
}

#[tokio::test]
async fn instance_changes_state_and_is_eventually_unlisted() {
    let settings = Settings {
        terminated_listed: Duration::from_secs(3),
        stopping: Duration::ZERO,
        pending: Duration::ZERO,
        ..Settings::default()
    };
    let fixture = Fixture::with_settings(settings).await;
    let id = fixture.control.launch(&tagged([10, 0, 0, 1], "a", "b")).await.unwrap().id;
    let form = format!("Action=DescribeInstances&InstanceId.1={id}");
    let state = async || fixture.ec2(&form).await.text("name").unwrap_or("gone").to_owned();
    assert_eq!(state().await, "running");
    for (action, expected) in [
        (InstanceAction::Stop, "stopped"),
        (InstanceAction::Start, "running"),
        (InstanceAction::Terminate, "terminated"),
    ] {
        fixture.control.act(&id, action).await.unwrap();
        assert_eq!(state().await, expected);
    }
    assert!(
        fixture.control.act(&id, InstanceAction::Start).await.is_err(),
        "a terminated instance was started"
    );
    wait_for("the instance to leave the listing", async || state().await == "gone").await;
    assert_eq!(fixture.ec2(&form).await.error(), (400, "InvalidInstanceID.NotFound"));
    let other = fixture.control.launch(&tagged([10, 0, 0, 1], "a", "b")).await.unwrap().id;
    fixture.control.act(&other, InstanceAction::Forget).await.unwrap();
    assert_eq!(fixture.ec2("Action=DescribeInstances").await.text("instanceId"), None);
}

#[tokio::test]
async fn unsigned_and_wrong_region_requests_are_rejected() {
    let fixture = Fixture::new().await;
    let url = fixture.server.api_url();
    let wrong_region = AUTHORIZATION.replace("eu-central-1", "us-east-1");
    for (version, action, headers, status, code) in [
        ("2016-11-15", "DescribeInstances", vec![], 401, "AuthFailure"),
        ("2015-12-01", "DescribeTargetGroups", vec![], 403, "MissingAuthenticationToken"),
        (
            "2016-11-15",
            "DescribeInstances",
            vec![("authorization", wrong_region.as_str())],
            403,
            "AuthFailure",
        ),
        (
            "2015-12-01",
            "DescribeTargetGroups",
            vec![("authorization", wrong_region.as_str())],
            403,
            "SignatureDoesNotMatch",
        ),
    ] {
        let form = format!("Version={version}&Action={action}");
        let raw = request(&url, "POST", "/", &headers, form).await.unwrap();
        assert_eq!(raw.error(), (status, code), "{}", raw.body);
    }
    let calls = fixture.control.calls().await.unwrap();
    let call_count =
        calls.iter().find(|count| count.caller == "AKIDTEST").expect("missing counted call");
    assert_eq!((call_count.action.as_str(), call_count.calls), ("ec2:DescribeInstances", 1));
}
