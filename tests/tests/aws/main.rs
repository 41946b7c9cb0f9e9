//! Agents against a fake AWS: discovery by tag, and rollouts behind an ALB under load.

mod alarms;
mod buckets;
mod changing_hosts;
mod connectivity;
mod discovery;
mod idle;
mod keys;
mod lifecycle_hooks;
mod lost_hosts;
mod profiles;
mod proxies;
mod registrations;
mod scaling;
mod secrets;

use std::time::Instant;

use anyhow::{Context, Result};
use api::v1;
use demo::{
    cloud::{Cloud, fast_group_options},
    fleet::{SERVICE, SERVICE_PORT},
    load::{Load, LoadOptions},
    releases::Recipe,
};
use fakeaws::{
    Credentials, Fault, FaultKind, GroupOptions, InstanceAction, ScalingOptions, TargetType,
};
use tests::{AgentCommand, TestFleet, WAIT_TIMEOUT, hold, policy, poll_until};

/// The documented rate limit that all AWS calls of one agent share.
const CALLS_PER_SECOND: u32 = 5;
const BURST: u32 = 20;
/// The leader reads a target group's health for all hosts, and has a separate limit for that.
const LEADER_READS_PER_SECOND: u32 = 10;

/// Starts three instances that run release 1 behind an ALB.
async fn serving_fleet() -> Result<(Cloud, TestFleet, v1::PushResponse)> {
    serving_fleet_with(&fast_group_options()).await
}

async fn serving_fleet_with(group: &GroupOptions) -> Result<(Cloud, TestFleet, v1::PushResponse)> {
    let cloud = Cloud::start(group).await?;
    let mut fixture = TestFleet::in_cloud(3, &cloud, "").await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let first = fixture.serve(&Recipe::good("release-1")).await?;
    Ok((cloud, fixture, first))
}

fn load(cloud: &Cloud) -> Load {
    Load::start_for_test(LoadOptions {
        long_ms: 100..=600,
        think_time: tests::THINK_TIME,
        ..LoadOptions::new(cloud.listener_address)
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn rollout_behind_an_alb_fails_no_request() -> Result<()> {
    let (cloud, mut fixture, _) = serving_fleet().await?;
    let status = fixture.fleet.status().await?;
    let hosts: Vec<&str> = status.services[0].hosts.iter().map(|host| host.host.as_str()).collect();
    assert!(hosts.len() == 3 && hosts.iter().all(|host| host.starts_with("i-0")), "{hosts:?}");
    let targets = cloud.control.targets(SERVICE).await?;
    let mut ids: Vec<&str> = targets.iter().map(|target| target.id.as_str()).collect();
    ids.sort_unstable();
    assert_eq!(ids, hosts, "targets should be registered by instance id");
    cloud.reset_counters().await?;
    cloud.control.reset_calls().await?;
    let began = Instant::now();
    let load = load(&cloud);
    let source = fixture.release(&Recipe::good("release-2"))?;
    let push = fixture.push(&source, policy()).await?;
    let release = push.release.clone().context("missing release")?.id;
    let ended = fixture.watch(&push).wait_for_end().await?;
    fixture.wait_until_all_serve(&release).await?;
    let totals = load.stop().await;
    let calls = cloud.control.calls().await?;
    let took = began.elapsed();
    assert_eq!((ended.outcome(), ended.exit_code), (v1::Outcome::Completed, 0), "{ended:#?}");
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    assert!(totals.releases.contains_key(&release), "{totals:#?}");
    let counters = cloud.counters().await?;
    assert_eq!(counters.failed(), 0, "{counters:?}");
    assert!(cloud.healthy_min().await? >= 2, "two of three hosts should always be in service");
    for action in ["RegisterTargets", "DeregisterTargets"] {
        let is_action =
            |count: &&fakeaws::CallCount| count.action == format!("elasticloadbalancing:{action}");
        let counts: Vec<u64> = calls.iter().filter(is_action).map(|count| count.calls).collect();
        assert_eq!(counts, [1, 1, 1], "each host makes {action} once: {calls:#?}");
    }
    let seconds = took.as_secs() + 1;
    let own_limit = u64::from(BURST) + u64::from(CALLS_PER_SECOND) * seconds;
    let leader_reads = u64::from(LEADER_READS_PER_SECOND) * seconds;
    let mut reads_above_own_limit = 0;
    for host in &ids {
        let mut health_reads = 0;
        let mut other_calls = 0;
        for count in calls.iter().filter(|count| count.caller == *host) {
            if count.action == "elasticloadbalancing:DescribeTargetHealth" {
                health_reads += count.calls;
            } else if !count.action.starts_with("imds:") {
                other_calls += count.calls;
            }
        }
        println!("{host} made {health_reads} reads and {other_calls} other calls in {seconds} s");
        assert!(other_calls <= own_limit, "{host} made {other_calls} calls in {seconds} s");
        reads_above_own_limit += (health_reads + other_calls).saturating_sub(own_limit);
    }
    // The whole fleet gets the leader's limit once, whichever host led.
    assert!(reads_above_own_limit <= leader_reads, "in {seconds} s: {calls:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn denied_balancer_call_holds_staging() -> Result<()> {
    let (cloud, mut fixture, first) = serving_fleet().await?;
    let before = fixture.pids().await?;
    let denied = &fixture.fleet.agents[1].host;
    let fault = Fault::new("elasticloadbalancing:DescribeTargetGroups", FaultKind::Denied)
        .for_caller(denied);
    cloud.control.add_fault(&fault).await?;
    let source = fixture.release(&Recipe::good("release-2"))?;
    let push = fixture.push(&source, policy()).await?;
    let text = "this host's role may not elasticloadbalancing:DescribeTargetGroups: allow it";
    let description = "the hold names the permission";
    fixture
        .wait_at(0, description, |status| {
            hold(status, "staging").is_some_and(|hold| hold.text.contains(text))
        })
        .await?;
    assert_eq!(fixture.pids().await?, before, "no host should change");
    assert_eq!(
        fixture.served_releases().await?,
        vec![first.release.clone().context("missing release")?.id; 3]
    );
    cloud.control.clear_faults().await?;
    let ended = fixture.watch(&push).wait_for_end().await?;
    assert_eq!(ended.exit_code, 0, "the rollout should resume: {ended:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn rollout_survives_api_faults() -> Result<()> {
    let (cloud, mut fixture, _) = serving_fleet().await?;
    cloud.reset_counters().await?;
    let load = load(&cloud);
    let faults = [
        Fault::new("elasticloadbalancing:*", FaultKind::Throttle).calls(6),
        Fault::new("elasticloadbalancing:DeregisterTargets", FaultKind::LoseAnswer).calls(1),
        Fault::new("elasticloadbalancing:RegisterTargets", FaultKind::LoseAnswer).calls(1),
        Fault::new("elasticloadbalancing:DescribeTargetHealth", FaultKind::Html).calls(4),
        Fault::new("elasticloadbalancing:DescribeTargetHealth", FaultKind::CutAnswer).calls(4),
        Fault::new("elasticloadbalancing:RegisterTargets", FaultKind::Expired).calls(1),
        Fault::new("ec2:*", FaultKind::Throttle).calls(4),
    ];
    for fault in &faults {
        cloud.control.add_fault(fault).await?;
    }
    let source = fixture.release(&Recipe::good("release-2"))?;
    let push = fixture.push(&source, policy()).await?;
    let ended = fixture.watch(&push).wait_for_end().await?;
    let release = push.release.clone().context("missing release")?.id;
    fixture.wait_until_all_serve(&release).await?;
    let totals = load.stop().await;
    assert_eq!((ended.outcome(), ended.exit_code), (v1::Outcome::Completed, 0), "{ended:#?}");
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    let remaining = cloud.control.faults().await?;
    assert!(
        remaining.iter().all(|fault| fault.action.starts_with("ec2")),
        "some faults were not triggered: {remaining:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_credentials_hold_the_rollout() -> Result<()> {
    let (cloud, mut fixture, _) = serving_fleet().await?;
    let before = fixture.pids().await?;
    cloud.control.set_credentials(Credentials::Expired).await?;
    let source = fixture.release(&Recipe::good("release-2"))?;
    let push = fixture.push(&source, policy()).await?;
    let text = "the credentials have expired";
    let description = "the hold reports expired credentials";
    fixture
        .wait_at(0, description, |status| {
            hold(status, "staging").is_some_and(|hold| hold.text.contains(text))
        })
        .await?;
    assert_eq!(fixture.pids().await?, before, "no host should change");
    cloud.control.set_credentials(Credentials::Valid).await?;
    let ended = fixture.watch(&push).wait_for_end().await?;
    assert_eq!(ended.exit_code, 0, "the rollout should resume: {ended:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_target_health_fails_no_request() -> Result<()> {
    let (cloud, fixture, _) = serving_fleet().await?;
    cloud.reset_counters().await?;
    let load = load(&cloud);
    let stale =
        Fault::new("elasticloadbalancing:DescribeTargetHealth", FaultKind::Stale { ms: 1500 });
    cloud.control.add_fault(&stale).await?;
    fixture.serve(&Recipe::good("release-2")).await?;
    let totals = load.stop().await;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    assert!(cloud.healthy_min().await? >= 2, "two of three hosts should always be in service");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn killing_agents_mid_rollout_fails_no_request() -> Result<()> {
    let (cloud, mut fixture, _) = serving_fleet().await?;
    cloud.reset_counters().await?;
    let load = load(&cloud);
    let source = fixture.release(&Recipe::good("release-2"))?;
    let push = fixture.push(&source, policy()).await?;
    for phase in [v1::HostPhase::Draining, v1::HostPhase::Soaking] {
        let status = fixture
            .fleet
            .wait_for(&format!("a host is {phase:?}"), WAIT_TIMEOUT, |status| {
                host_in_phase(status, phase).is_some()
            })
            .await?;
        let host = host_in_phase(&status, phase).context("missing host")?;
        let number = fixture.number(&host)?;
        fixture.fleet.kill(number)?;
        fixture.fleet.start(number)?;
    }
    let ended = fixture.watch(&push).wait_for_end().await?;
    let totals = load.stop().await;
    assert_eq!((ended.outcome(), ended.exit_code), (v1::Outcome::Completed, 0), "{ended:#?}");
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    assert!(cloud.healthy_min().await? >= 2, "two of three hosts should always be in service");
    Ok(())
}

/// Finds a host in this phase.
fn host_in_phase(status: &v1::StatusResponse, phase: v1::HostPhase) -> Option<String> {
    let mut hosts = status.services.iter().flat_map(|service| &service.hosts);
    let found =
        hosts.find(|host| host.change.as_ref().is_some_and(|change| change.phase() == phase));
    found.map(|host| host.host.clone())
}

#[tokio::test(flavor = "multi_thread")]
async fn new_instance_replaces_a_terminated_one() -> Result<()> {
    let (cloud, mut fixture, first) = serving_fleet().await?;
    let lost_host = fixture.fleet.agents[2].host.clone();
    fixture.fleet.destroy_host(2)?;
    cloud.control.act(&lost_host, InstanceAction::Stop).await?;
    fixture
        .wait_at(0, "the lost host counts as out", |status| {
            status.services[0]
                .hosts
                .iter()
                .any(|host| host.host == lost_host && host.availability() != v1::Availability::In)
        })
        .await?;
    assert!(
        fixture.fleet.status().await?.services[0].hosts.iter().any(|host| host.host == lost_host),
        "a stopped instance should stay in the fleet"
    );
    cloud.control.act(&lost_host, InstanceAction::Terminate).await?;
    fixture
        .wait_at(0, "the terminated host is removed", |status| {
            status.services[0].hosts.iter().all(|host| host.host != lost_host)
        })
        .await?;
    let new = fixture.fleet.add()?;
    cloud.launch(&fixture.fleet.agents[new]).await?;
    fixture.fleet.start(new)?;
    let host = fixture.fleet.agents[new].host.clone();
    let release = first.release.clone().context("missing release")?.id;
    poll_until("the new instance to be a healthy target", async || {
        let targets = cloud.control.targets(SERVICE).await.ok()?;
        targets.into_iter().find(|target| target.id == host && target.state == "healthy")
    })
    .await?;
    fixture
        .wait_at(0, "the new host serves the release", |status| {
            let mut hosts = status.services[0].hosts.iter();
            hosts.any(|it| {
                it.host == host && it.current.as_ref().is_some_and(|current| current.id == release)
            })
        })
        .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn external_deregistration_is_reported_not_undone() -> Result<()> {
    let (cloud, fixture, _) = serving_fleet().await?;
    let host = fixture.fleet.agents[1].host.clone();
    cloud.control.reset_calls().await?;
    cloud.control.drop_target(SERVICE, &host, SERVICE_PORT).await?;
    let status = fixture
        .wait_at(0, "the host counts as out", |status| {
            let mut hosts = status.services[0].hosts.iter();
            hosts.any(|it| it.host == host && it.availability() == v1::Availability::Out)
        })
        .await?;
    let reported =
        status.services[0].hosts.iter().find(|it| it.host == host).context("missing host")?;
    assert!(format!("{reported:?}").contains("the balancer says"), "{reported:#?}");
    let health_calls =
        async || Some(idle::health_calls(&cloud).await.ok()?.into_values().sum::<u64>());
    let before = health_calls().await;
    poll_until("the balancer to be asked once more", async || {
        (before < health_calls().await).then_some(())
    })
    .await?;
    let calls = cloud.control.calls().await?;
    assert!(calls.iter().all(|count| !count.action.ends_with("RegisterTargets")), "{calls:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn ip_targets_roll_out_and_leave_with_their_host() -> Result<()> {
    let cloud =
        Cloud::start(&GroupOptions { target_type: TargetType::Ip, ..fast_group_options() }).await?;
    let mut fixture = TestFleet::in_cloud(3, &cloud, "instances = 2\n").await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    cloud.reset_counters().await?;
    let load = load(&cloud);
    fixture.serve(&Recipe::good("release-2")).await?;
    let totals = load.stop().await;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    assert_eq!(cloud.control.targets(SERVICE).await?.len(), 6, "expected two per host");
    let lost_host = fixture.fleet.agents[2].host.clone();
    let ip = fixture.fleet.agents[2].address.ip().to_string();
    fixture.fleet.destroy_host(2)?;
    cloud.control.act(&lost_host, InstanceAction::Terminate).await?;
    poll_until("the host's targets are deregistered", async || {
        let targets = cloud.control.targets(SERVICE).await.ok()?;
        targets.iter().all(|target| target.id != ip).then_some(targets.len())
    })
    .await?;
    let targets = cloud.control.targets(SERVICE).await?;
    assert!(
        targets.len() == 4 && targets.iter().all(|target| target.state == "healthy"),
        "{targets:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn check_prints_the_instance_identity() -> Result<()> {
    let cloud = Cloud::start(&fast_group_options()).await?;
    let fixture = TestFleet::in_cloud(1, &cloud, "").await?;
    let agent = &fixture.fleet.agents[0];
    let mut daemon = AgentCommand::new(fixture.agent_program(), &agent.config);
    daemon.environment.clone_from(&agent.environment);
    let result = daemon.check().await?;
    let expected =
        format!("ok: host {} of cluster demo, at {} in eu-central-1a", agent.host, agent.address);
    // The comments that follow the result depend on what this machine has installed.
    let ends_ok = |text: &str| text.lines().rfind(|line| !line.starts_with('#')) == Some(&expected);
    assert!(result.code == 0 && ends_ok(&result.output), "{result:?}");
    assert!(!result.output.contains("Auto Scaling"), "{result:?}");
    scaling::add_to_scaling_group(&cloud, &agent.host, &ScalingOptions::default()).await?;
    let result = daemon.check().await?;
    assert!(
        result.code == 0 && ends_ok(&result.output),
        "a warning should not fail the command: {result:?}"
    );
    let warning = "warning: Auto Scaling group web has no termination hook";
    assert!(result.output.contains(warning), "{result:?}");
    cloud.control.add_fault(&Fault::new("imds:*", FaultKind::Denied)).await?;
    let result = daemon.check().await?;
    assert_eq!(result.code, 1, "{result:?}");
    assert!(
        result.output.contains("modify-instance-metadata-options --http-endpoint enabled"),
        "{result:?}"
    );
    assert!(
        result.output.ends_with("; or set agent.host, agent.advertise, agent.zone\n"),
        "{result:?}"
    );
    Ok(())
}

/// Each host's reads of the channel since the counters were reset.
async fn channel_reads(cloud: &Cloud) -> Result<Vec<(String, u64)>> {
    let calls = cloud.control.calls().await?;
    let reads = calls.into_iter().filter(|count| count.action == "s3:GetObject");
    Ok(reads.map(|count| (count.caller, count.calls)).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn s3_channel_deploys_and_reports_read_errors() -> Result<()> {
    let cloud = Cloud::start(&fast_group_options()).await?;
    let line = "channel = { url = \"s3://releases/web/stable\", poll = \"500ms\" }\n";
    let mut fixture = TestFleet::in_cloud(3, &cloud, line).await?;
    let publish = async |source: &str, run: &str| {
        let text = format!(r#"{{"path": "{source}", "run": "{run}"}}"#);
        cloud.control.put_object("releases", "web/stable", text.into_bytes()).await
    };
    let first = fixture.release(&Recipe::good("release-1"))?;
    publish(&first, "https://ci/1").await?;
    fixture.fleet.start_all()?;
    let finished = async |count: usize| {
        let all = fixture.history_at(0).await.ok()?;
        let newest =
            all.first().filter(|newest| all.len() == count && newest.ended_ms.is_some())?;
        Some(newest.clone())
    };
    let rollout = poll_until("the first release is rolled out", async || finished(1).await).await?;
    assert_eq!(rollout.provenance.context("missing provenance")?.ci_run, "https://ci/1");
    assert_eq!(rollout.by.context("missing requester")?.name, "channel s3://releases/web/stable");
    let first = rollout.target.context("missing target")?.id;
    let status = fixture.wait_until_all_serve(&first).await?;

    let leader = status.leader.context("missing leader")?;
    cloud.control.reset_calls().await?;
    let enough_reads = async || {
        channel_reads(&cloud)
            .await
            .ok()
            .filter(|readers| readers.iter().any(|(_, calls)| *calls > 2))
    };
    let readers = poll_until("a host reads the channel", enough_reads).await?;
    assert!(
        readers.len() == 1 && readers[0].0 == leader,
        "only {leader} should read the channel: {readers:?}"
    );

    let channel_error = |status: &v1::StatusResponse| {
        let channel = status.services.first().and_then(|web| web.channel.clone());
        channel.and_then(|channel| channel.trouble).unwrap_or_default()
    };
    cloud.control.add_fault(&Fault::new("s3:GetObject", FaultKind::Denied)).await?;
    let text = "this host's role may not s3:GetObject: allow it";
    let denied = |status: &v1::StatusResponse| channel_error(status).contains(text);
    fixture.fleet.wait_for("the status names the permission", WAIT_TIMEOUT, denied).await?;
    cloud.control.clear_faults().await?;
    cloud.control.set_credentials(Credentials::Expired).await?;
    let expired = |status: &v1::StatusResponse| {
        channel_error(status).contains("the credentials have expired")
    };
    fixture
        .fleet
        .wait_for("the status says that the credentials have expired", WAIT_TIMEOUT, expired)
        .await?;
    cloud.control.set_credentials(Credentials::Valid).await?;
    let is_readable = |status: &v1::StatusResponse| channel_error(status).is_empty();
    fixture.fleet.wait_for("the channel can be read again", WAIT_TIMEOUT, is_readable).await?;

    let second = fixture.release(&Recipe::good("release-2"))?;
    publish(&second, "https://ci/2").await?;
    let finished = async || {
        let all = fixture.history_at(0).await.ok()?;
        (all.len() == 2).then(|| all[0].clone()).filter(|newest| newest.ended_ms.is_some())
    };
    let rollout = poll_until("the second release is rolled out", finished).await?;
    fixture.wait_until_all_serve(&rollout.target.context("missing target")?.id).await?;
    Ok(())
}
