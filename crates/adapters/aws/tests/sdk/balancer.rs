//! The balancer contract, and behaviour specific to ELB.

use std::{
    net::SocketAddr,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use aws::{Group, TargetGroups};
use fakeaws::{Fault, FaultKind as Cause, GroupOptions, GroupView, TargetType};
use ports::{
    Balancer as _, FaultKind, Target, TargetHealth,
    balancer::contract::{self, Fixture},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    sync::Mutex,
    task::JoinHandle,
};

use crate::{
    fixture::{REGION, Service, TestAccount, balancer_and_target, fast_options, wait_for},
    scaling::call_scaling_group,
};

struct BalancerFixture {
    account: TestAccount,
    balancer: TargetGroups,
    services: [Service; 2],
    targets: [Target; 2],
    listener_address: SocketAddr,
    request: Mutex<Option<JoinHandle<String>>>,
}

impl BalancerFixture {
    async fn new(kind: TargetType) -> Self {
        let account = TestAccount::new().await;
        let first = Service::new(0).await;
        let second = Service::new(first.address.port()).await;
        let ids = [account.instance(first.ip()).await, account.instance(second.ip()).await];
        let (group, listener_address) = account.group("web", &fast_options(kind)).await;
        let (balancer, one) =
            balancer_and_target(&account.session(), &[&group], &ids[0], first.address);
        let two = Target { host: ids[1].parse().unwrap(), address: second.address };
        let services = [first, second];
        let targets = [one, two];
        Self { account, balancer, services, targets, listener_address, request: Mutex::default() }
    }

    fn service(&self, target: &Target) -> &Service {
        self.services
            .iter()
            .find(|service| service.address == target.address)
            .expect("missing target")
    }
}

impl Fixture for BalancerFixture {
    type Balancer = TargetGroups;

    fn balancer(&self) -> &TargetGroups {
        &self.balancer
    }

    fn targets(&self) -> [Target; 2] {
        self.targets.clone()
    }

    async fn set_healthy(&self, target: &Target, healthy: bool) {
        self.service(target).healthy.store(healthy, Ordering::Release);
    }

    async fn begin_request(&self, target: &Target) {
        let listener_address = self.listener_address;
        let request = tokio::spawn(async move {
            let mut connection =
                TcpStream::connect(listener_address).await.expect("reach the load balancer");
            let text = format!(
                "GET /hold HTTP/1.1\r\nHost: {listener_address}\r\nConnection: close\r\n\r\n"
            );
            connection.write_all(text.as_bytes()).await.expect("send");
            let mut answer = String::new();
            let _ = connection.read_to_string(&mut answer).await;
            answer
        });
        *self.request.lock().await = Some(request);
        let in_flight = self.service(target).in_flight.clone();
        wait_for_request(&in_flight).await;
    }

    async fn end_request(&self, target: &Target) {
        self.service(target).release.notify_one();
        let request = self.request.lock().await.take().expect("missing pending request");
        let answer = request.await.expect("task should not panic");
        assert!(answer.starts_with("HTTP/1.1 200"), "the request was lost: {answer:?}");
    }

    async fn fail_next(&self, kind: FaultKind) {
        let cause = match kind {
            FaultKind::Throttled => Cause::Throttle,
            FaultKind::Transient => Cause::Html,
            FaultKind::Permanent | FaultKind::MissingGroup => Cause::Denied,
        };
        self.account
            .control
            .add_fault(&Fault::new("elasticloadbalancing:*", cause).calls(1))
            .await
            .unwrap();
    }

    async fn lose_next_answer(&self) {
        let fault = Fault::new("elasticloadbalancing:*", Cause::LoseAnswer).calls(1);
        self.account.control.add_fault(&fault).await.unwrap();
    }

    async fn pass_time(&self) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn targets_by_instance_obey_the_contract() {
    contract::check(&BalancerFixture::new(TargetType::Instance).await).await;
}

#[tokio::test]
async fn targets_by_address_obey_the_contract() {
    contract::check(&BalancerFixture::new(TargetType::Ip).await).await;
}

/// Waits until the stub service has received the request.
async fn wait_for_request(in_flight: &AtomicU32) {
    for _ in 0..1_000 {
        if in_flight.load(Ordering::Acquire) == 1 {
            return;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("waited for a request to arrive");
}

async fn wait_for_health(balancer: &TargetGroups, target: &Target, wanted: TargetHealth) {
    wait_for(&format!("{wanted:?}"), async || {
        balancer.health(target).await.expect("query health") == wanted
    })
    .await;
}

#[tokio::test]
async fn health_combines_all_target_groups() {
    let account = TestAccount::new().await;
    let service = Service::new(0).await;
    let id = account.instance(service.ip()).await;
    let (http, _) = account.group("http", &fast_options(TargetType::Instance)).await;
    let (tls, _) = account.group("tls", &fast_options(TargetType::Ip)).await;
    let (balancer, target) =
        balancer_and_target(&account.session(), &[&http, &tls], &id, service.address);
    balancer.check(&target).await.expect("preflight should pass");
    balancer.join(&target).await.expect("join");
    wait_for_health(&balancer, &target, TargetHealth::InService).await;
    let balancer_for = |group: &GroupView| {
        balancer_and_target(&account.session(), &[group], &id, service.address).0
    };
    balancer_for(&tls).leave(&target).await.expect("leave the TLS group only");
    assert_eq!(
        balancer.health(&target).await.unwrap(),
        TargetHealth::Initial,
        "the HTTP group still sends requests"
    );
    wait_for_health(&balancer_for(&tls), &target, TargetHealth::Absent).await;
    assert_eq!(
        balancer.health(&target).await.unwrap(),
        TargetHealth::Initial,
        "the target is still in the HTTP group"
    );
    balancer.leave(&target).await.expect("leave");
    wait_for_health(&balancer, &target, TargetHealth::Absent).await;
}

#[tokio::test]
async fn service_instances_are_separate_targets() {
    let account = TestAccount::new().await;
    let first = Service::new(0).await;
    let id = account.instance(first.ip()).await;
    let (group, _) = account.group("web", &fast_options(TargetType::Instance)).await;
    let group_port = 9000;
    let target_group = Group { arn: group.arn.clone(), name: group.name.clone(), port: group_port };
    let balancer =
        account.session().target_groups(REGION, vec![target_group], first.address.port());
    let target = |n: u16| Target {
        host: id.parse().unwrap(),
        address: SocketAddr::new(first.address.ip(), first.address.port() + n),
    };
    for n in 0..3 {
        balancer.join(&target(n)).await.expect("join");
    }
    let ports = async || {
        let targets = account.control.targets("web").await.unwrap();
        let registered = targets.iter().filter(|target| target.state != "draining");
        registered.map(|target| target.port).collect::<Vec<_>>()
    };
    assert_eq!(ports().await, [9000, 9001, 9002]);
    balancer.leave(&target(1)).await.expect("leave");
    assert_eq!(ports().await, [9000, 9002]);
}

#[tokio::test]
async fn health_reports_dropped_and_stopped_targets() {
    let account = TestAccount::new().await;
    let service = Service::new(0).await;
    let id = account.instance(service.ip()).await;
    let (group, _) = account.group("web", &fast_options(TargetType::Instance)).await;
    let (balancer, target) =
        balancer_and_target(&account.session(), &[&group], &id, service.address);
    balancer.join(&target).await.expect("join");
    wait_for_health(&balancer, &target, TargetHealth::InService).await;
    account.control.drop_target("web", &id, service.address.port()).await.unwrap();
    wait_for_health(&balancer, &target, TargetHealth::Absent).await;
    balancer.join(&target).await.expect("join");
    wait_for_health(&balancer, &target, TargetHealth::InService).await;
    account.control.act(&id, fakeaws::InstanceAction::Stop).await.unwrap();
    wait_for("the target to be reported as stopped", async || {
        let health = balancer.health(&target).await.expect("query health");
        matches!(health, TargetHealth::Unused { reason } if reason.contains("Target.InvalidState"))
    })
    .await;
}

#[tokio::test]
async fn session_calls_share_one_rate_limit() {
    let account = TestAccount::new().await;
    let service = Service::new(0).await;
    let id = account.instance(service.ip()).await;
    let (group, _) = account.group("web", &fast_options(TargetType::Instance)).await;
    // Use the production rate limit.
    let session = aws::Session::new(account.config());
    let (one, target) = balancer_and_target(&session, &[&group], &id, service.address);
    let (two, _) = balancer_and_target(&session, &[&group], &id, service.address);
    let started = std::time::Instant::now();
    let mut rejected = 0;
    while started.elapsed() < Duration::from_secs(3) {
        let both = tokio::join!(one.health(&target), two.health(&target));
        rejected += [both.0, both.1].iter().filter(|health| health.is_err()).count();
    }
    let refilled = u64::from(aws::rate_limit::CALLS_PER_SECOND) * (started.elapsed().as_secs() + 1);
    let limit = u64::from(aws::rate_limit::BURST) + refilled;
    let calls = account.calls("elasticloadbalancing:DescribeTargetHealth").await
        + account.calls("elasticloadbalancing:DescribeTargetGroups").await;
    assert!(
        u64::from(aws::rate_limit::BURST) <= calls && calls <= limit,
        "{calls} calls, and {rejected} refused"
    );
}

#[tokio::test]
async fn api_calls_match_the_policy() {
    let account = TestAccount::new().await;
    let service = Service::new(0).await;
    let id = account.instance(service.ip()).await;
    let (group, _) = account.group("web", &fast_options(TargetType::Instance)).await;
    let metadata =
        account.control.open_metadata(&id, ([127, 0, 0, 1], 0).into()).await.expect("metadata");
    let session = account
        .session()
        .with_metadata_endpoint(&format!("http://{metadata}"))
        .expect("address should be valid");
    let (balancer, target) = balancer_and_target(&session, &[&group], &id, service.address);
    balancer.check(&target).await.expect("check");
    balancer.join(&target).await.expect("join");
    balancer.health(&target).await.expect("query health");
    balancer.leave(&target).await.expect("leave");
    let tags = [("a".to_owned(), vec!["b".to_owned()])].into();
    let address = aws::AddressKind::PrivateIpv4;
    let poll = Duration::from_secs(60);
    let fleet = aws::Fleet { tags, address, port: 1, poll };
    ports::Inventory::list(&session.inventory(fleet)).await.expect("list");
    account.control.put_object("releases", "web", b"/a".to_vec()).await.expect("store the object");
    let object = session
        .object(&"s3://releases/web".parse().expect("address should be valid"))
        .expect("address should be in S3");
    ports::Channel::poll(&object, None).await.expect("poll");
    for (backend, name) in [("ssm", "/web"), ("secretsmanager", "web")] {
        account
            .control
            .put_object(backend, name, b"secret".to_vec())
            .await
            .expect("store the secret");
        let secret = format!("{backend}:{name}").parse().expect("address should be valid");
        assert_eq!(session.secrets().read(&secret).await.expect("read it"), "secret");
    }
    call_scaling_group(&account, &id, &session).await;
    let alarm =
        "arn:aws:cloudwatch:eu-central-1:123456789012:alarm:p99".parse().expect("ARN should parse");
    account.session().alarms().read(&alarm).await;
    let called: std::collections::BTreeSet<String> =
        account.control.calls().await.unwrap().into_iter().map(|count| count.action).collect();
    let called: std::collections::BTreeSet<String> =
        called.into_iter().filter(|action| !action.starts_with("imds:")).collect();
    let allowed = aws::permissions::Action::ALL.map(|action| action.permission().to_owned());
    assert_eq!(called, allowed.into());
}

#[tokio::test]
async fn sweep_removes_only_unhealthy_orphaned_targets() {
    let account = TestAccount::new().await;
    let alive = Service::new(0).await;
    let dead = Service::new(0).await;
    let other = Service::new(0).await;
    let (group, _) = account.group("web", &fast_options(TargetType::Ip)).await;
    for service in [&alive, &dead, &other] {
        account.instance(service.ip()).await;
        let (balancer, target) =
            balancer_and_target(&account.session(), &[&group], "h1", service.address);
        balancer.join(&target).await.expect("join");
        wait_for_health(&balancer, &target, TargetHealth::InService).await;
    }
    dead.healthy.store(false, Ordering::Release);
    other.healthy.store(false, Ordering::Release);
    let state = async |service: &Service| {
        let targets = account.control.targets("web").await.unwrap();
        let ip = service.address.ip().to_string();
        targets
            .into_iter()
            .find(|target| target.id == ip)
            .map_or("gone".to_owned(), |target| target.state)
    };
    for service in [&dead, &other] {
        wait_for("the target to be unhealthy", async || state(service).await == "unhealthy").await;
    }
    let orphaned_ips = [alive.address.ip(), dead.address.ip()].into();
    for port in [alive.address.port(), dead.address.port()] {
        let target_group = Group { arn: group.arn.clone(), name: group.name.clone(), port };
        let swept =
            account.session().sweep(REGION, &target_group, &orphaned_ips).await.expect("sweep");
        assert!(
            swept.deregistered.iter().all(|target| *target == dead.address.to_string()),
            "{swept:?}"
        );
        assert!(
            swept.remaining.iter().all(|target| *target == alive.address.to_string()),
            "{swept:?}"
        );
    }
    wait_for("the dead target to be removed", async || state(&dead).await == "gone").await;
    assert_eq!(
        (state(&alive).await.as_str(), state(&other).await.as_str()),
        ("healthy", "unhealthy")
    );
    // Without a listener there are no health checks, so nothing is swept.
    account.control.detach("web").await.unwrap();
    let target_group =
        Group { arn: group.arn.clone(), name: group.name.clone(), port: other.address.port() };
    let swept = account
        .session()
        .sweep(REGION, &target_group, &[other.address.ip()].into())
        .await
        .expect("sweep");
    assert_eq!((swept.deregistered, swept.remaining), (vec![], vec![other.address.to_string()]));
}

#[tokio::test]
async fn leave_returns_longest_known_drain_time() {
    const GET_ATTRIBUTES: &str = "elasticloadbalancing:DescribeTargetGroupAttributes";
    let account = TestAccount::new().await;
    let service = Service::new(0).await;
    let id = account.instance(service.ip()).await;
    let (short, _) = account.group("short", &fast_options(TargetType::Instance)).await;
    let longer = GroupOptions {
        deregistration_delay: Duration::from_secs(7),
        ..fast_options(TargetType::Instance)
    };
    let (long, _) = account.group("long", &longer).await;
    let (balancer, target) =
        balancer_and_target(&account.session(), &[&short, &long], &id, service.address);
    balancer.join(&target).await.expect("join");
    let all = [0, 1, 2, 3].map(|_| balancer.leave(&target));
    for delay in futures_util::future::join_all(all).await {
        assert_eq!(delay.expect("leave"), Some(Duration::from_secs(7)));
    }
    assert_eq!(account.calls(GET_ATTRIBUTES).await, 2, "one call per group");
    // Deregistration succeeds promptly even if the delay cannot be read.
    for cause in [Cause::Error, Cause::Denied, Cause::Slow { ms: 60_000 }] {
        let (balancer, target) =
            balancer_and_target(&account.session(), &[&short, &long], &id, service.address);
        balancer.join(&target).await.expect("join");
        account.control.add_fault(&Fault::new(GET_ATTRIBUTES, cause)).await.unwrap();
        assert_eq!(
            balancer.leave(&target).await.expect("leave despite the fault"),
            None,
            "{cause:?}"
        );
        assert_eq!(
            balancer.health(&target).await.expect("query health"),
            TargetHealth::Draining,
            "{cause:?}"
        );
        account.control.clear_faults().await.unwrap();
    }
}
