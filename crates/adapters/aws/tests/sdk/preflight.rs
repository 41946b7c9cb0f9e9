//! Preflight checks of target groups.

use std::net::SocketAddr;

use aws_sdk_elasticloadbalancingv2::{Client, types::TargetDescription};
use fakeaws::{Fault, FaultKind as Cause, GroupOptions, GroupView, TargetType};
use ports::{Balancer as _, FaultKind, fault::Chain};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

use crate::fixture::{REGION, Service, TestAccount, balancer_and_target, fast_options};

#[tokio::test]
async fn preflight_errors_name_the_cause() {
    let account = TestAccount::new().await;
    let service = Service::new(0).await;
    let id = account.instance(service.ip()).await;
    let (group, _) = account.group("web", &fast_options(TargetType::Instance)).await;
    let check = async |group: &GroupView, host: &str| {
        let (balancer, target) =
            balancer_and_target(&account.session(), &[group], host, service.address);
        let fault = balancer.check(&target).await.expect_err("preflight should fail");
        assert!(fault.kind.is_permanent(), "{fault:?}");
        ports::fault::Chain(&fault).to_string()
    };
    let (balancer, target) =
        balancer_and_target(&account.session(), &[&group], &id, service.address);
    balancer.check(&target).await.expect("preflight should pass");

    let gone = GroupView { arn: group.arn.replace("/web/", "/wab/"), name: "wab".into() };
    let message = check(&gone, &id).await;
    assert!(message.starts_with("describe target group wab: TargetGroupNotFound"), "{message}");

    let message = check(&group, "h1").await;
    assert!(
        message.contains("its targets are instances, and this host is not named by an instance id"),
        "{message}"
    );

    let permissions = [
        "elasticloadbalancing:DescribeTargetGroups",
        "elasticloadbalancing:DescribeTargetGroupAttributes",
        "elasticloadbalancing:DescribeTargetHealth",
    ];
    for permission in permissions {
        account.control.add_fault(&Fault::new(permission, Cause::Denied)).await.unwrap();
        let message = check(&group, &id).await;
        assert!(
            message.contains(&format!("this host's role may not {permission}: allow it")),
            "{message}"
        );
        account.control.clear_faults().await.unwrap();
    }

    account.control.detach("web").await.unwrap();
    let message = check(&group, &id).await;
    assert!(message.contains("no load balancer sends requests to it"), "{message}");
    assert_eq!(account.control.targets("web").await.unwrap(), [], "a preflight registers nothing");
}

#[tokio::test]
async fn preflight_resumes_only_after_throttling() {
    let account = TestAccount::new().await;
    let service = Service::new(0).await;
    let id = account.instance(service.ip()).await;
    let (group, _) = account.group("web", &fast_options(TargetType::Instance)).await;
    let (balancer, target) =
        balancer_and_target(&account.session(), &[&group], &id, service.address);
    let action = |call: &str| format!("elasticloadbalancing:{call}");
    let throttle_only = async |call: &str| {
        account.control.clear_faults().await.unwrap();
        account.control.add_fault(&Fault::new(&action(call), Cause::Throttle)).await.unwrap();
    };
    let calls = ["DescribeTargetHealth", "DescribeTargetGroupAttributes", "DescribeTargetGroups"];
    // Throttle a different call on each attempt, as if another program were using up the quota.
    throttle_only(calls[0]).await;
    let fault = balancer.check(&target).await.expect_err("throttled");
    assert_eq!(fault.kind, FaultKind::Throttled);
    for call in &calls[1..] {
        throttle_only(call).await;
        balancer.check(&target).await.expect("completed calls are not repeated");
        throttle_only(calls[0]).await;
        balancer.check(&target).await.expect_err("a new preflight repeats all calls");
    }
}

#[tokio::test]
async fn preflight_fails_in_zone_without_balancer() {
    let account = TestAccount::new().await;
    let service = Service::new(0).await;
    let (group, _) = account.group("web", &fast_options(TargetType::Instance)).await;
    for (zone, is_enabled) in [("b", true), ("d", false)] {
        let zone = format!("{REGION}{zone}");
        let id = account.instance_in(Some(&zone), service.ip()).await;
        let metadata =
            account.control.open_metadata(&id, ([127, 0, 0, 1], 0).into()).await.expect("metadata");
        let session = account
            .session()
            .with_metadata_endpoint(&format!("http://{metadata}"))
            .expect("address should be valid");
        let (balancer, target) = balancer_and_target(&session, &[&group], &id, service.address);
        let checked = balancer.check(&target).await;
        assert_eq!(checked.is_ok(), is_enabled, "{zone}");
        if let Err(fault) = checked {
            assert_eq!(fault.kind, FaultKind::Permanent);
            let message = ports::fault::Chain(&fault).to_string();
            let prefix = format!(
                "describe the load balancers of target group web: this host is in zone {zone}, and none of them is \
                 enabled there ("
            );
            assert!(
                message.starts_with(&prefix) && message.contains(&format!("{REGION}a, {REGION}b")),
                "{message}"
            );
        }
        account.control.act(&id, fakeaws::InstanceAction::Terminate).await.expect("terminate it");
    }
}

/// Starts a stub metadata service for `(path suffix, value)` pairs, and returns its URL.
async fn start_metadata_stub(responses: Vec<(&'static str, String)>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind a metadata service");
    let address = listener.local_addr().expect("local address");
    tokio::spawn(async move {
        while let Ok((mut connection, _)) = listener.accept().await {
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                if connection.read_buf(&mut head).await.unwrap_or_default() == 0 {
                    break;
                }
            }
            let head = String::from_utf8_lossy(&head).into_owned();
            let path = head.split(' ').nth(1).unwrap_or_default();
            let text = responses
                .iter()
                .find(|(end, _)| path.ends_with(end))
                .map(|(_, text)| text.as_str());
            let text = text.or(path.ends_with("/api/token").then_some("token"));
            let status = if text.is_some() { "200 OK" } else { "404 Not Found" };
            let body = text.unwrap_or_default();
            let ttl = "x-aws-ec2-metadata-token-ttl-seconds: 600";
            let length = body.len();
            let answer = format!(
                "HTTP/1.1 {status}\r\n{ttl}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
            );
            let _ = connection.write_all(answer.as_bytes()).await;
        }
    });
    format!("http://{address}")
}

#[tokio::test]
async fn preflight_rejects_unregistrable_targets() {
    let account = TestAccount::new().await;
    let service = Service::new(0).await;
    let (group, _) = account.group("web", &fast_options(TargetType::Ip)).await;
    let quic =
        GroupOptions { protocol: Some("TCP_QUIC".to_owned()), ..fast_options(TargetType::Ip) };
    let (quic, _) = account.group("quic", &quic).await;
    let check =
        async |group: &GroupView, address: SocketAddr, responses: Vec<(&'static str, String)>| {
            let session = account
                .session()
                .with_metadata_endpoint(&start_metadata_stub(responses).await)
                .expect("address should be valid");
            let (balancer, target) = balancer_and_target(&session, &[group], "h1", address);
            balancer.check(&target).await.map_err(|fault| Chain(&fault).to_string())
        };
    let other_vpc =
        || vec![("/mac", "0a:01".to_owned()), ("/0a:01/vpc-id", "vpc-other".to_owned())];
    let public = vec![("/public-ipv4", service.ip().to_string())];
    for (group, address, responses, why) in [
        (&group, "[fd00::1]:80".parse().unwrap(), vec![], "its targets are ipv4 addresses"),
        (
            &group,
            service.address,
            public,
            "is the host's public address, which no target group accepts",
        ),
        (
            &group,
            service.address,
            other_vpc(),
            "and this host is in vpc-other: register it once by hand",
        ),
        (
            &quic,
            service.address,
            vec![],
            "its targets need a QuicServerId: register it once by hand",
        ),
    ] {
        let text = check(group, address, responses).await.expect_err(why);
        assert!(text.starts_with("describe target group ") && text.contains(why), "{text}");
    }
    check(&group, service.address, vec![]).await.expect("preflight should pass");
    let by_hand = TargetDescription::builder()
        .id(service.ip().to_string())
        .port(service.address.port().into())
        .availability_zone("all");
    let call = Client::new(&account.config()).register_targets().target_group_arn(&group.arn);
    call.targets(by_hand.build()).send().await.expect("register it by hand");
    check(&group, service.address, other_vpc()).await.expect("preflight should pass");
}
