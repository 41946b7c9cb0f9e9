//! The launch hook, and the termination hook of a host that has a needed vote, or the last copy of a
//! secret or upload.

use std::{fs, time::Duration};

use anyhow::{Context, Result};
use demo::{
    cloud::{Cloud, fast_group_options},
    fleet::SERVICE,
    releases::Recipe,
};
use fakeaws::{LaunchHook, LifecycleState, ScalingOptions, TerminationHook};
use tests::{TestFleet, expect_exit, policy, poll_until, query_release, run_ok, wait_for_output};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

use super::{scaling::add_to_scaling_group, serving_fleet};

const COMPLETE: &str = "autoscaling:CompleteLifecycleAction";
const HEARTBEAT: &str = "autoscaling:RecordLifecycleActionHeartbeat";
/// Longer than any test.
const NEVER: Duration = Duration::from_secs(3600);

fn hooks(launch_timeout: Duration) -> ScalingOptions {
    ScalingOptions {
        launch_hooks: vec![LaunchHook {
            name: "deployinator-launch".into(),
            timeout: launch_timeout,
        }],
        // The agent sends a heartbeat every 5 s.
        hooks: vec![TerminationHook {
            name: "deployinator".into(),
            timeout: Duration::from_secs(10),
            notifies: None,
        }],
        ..ScalingOptions::default()
    }
}

/// Starts one more host, which waits for the launch hook. Returns its id.
async fn scale_out(cloud: &Cloud, fixture: &mut TestFleet, timeout: Duration) -> Result<String> {
    let number = fixture.fleet.add()?;
    let host = fixture.fleet.agents[number].host.clone();
    cloud.launch(&fixture.fleet.agents[number]).await?;
    add_to_scaling_group(cloud, &host, &hooks(timeout)).await?;
    cloud.control.scale_out(&host).await?;
    fixture.fleet.start(number)?;
    Ok(host)
}

async fn start_fleet(cloud: &Cloud, hosts: usize, settings: &str) -> Result<TestFleet> {
    let mut fixture = TestFleet::in_cloud(hosts, cloud, settings).await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    wait_for_output(&fixture, "secrets list", "web has no secrets").await?;
    Ok(fixture)
}

async fn import_secret(fixture: &TestFleet) -> Result<String> {
    let file = fixture.dir().join("secrets.env");
    fs::write(&file, "PASSWORD=made-up\n")?;
    run_ok(fixture, &[0], &format!("secrets import {}", file.display())).await
}

async fn state(cloud: &Cloud, host: &str) -> Option<LifecycleState> {
    cloud.control.lifecycle_states("web").await.ok()?.remove(host)
}

async fn wait_for_lifecycle_state(
    cloud: &Cloud,
    host: &str,
    expected: LifecycleState,
) -> Result<()> {
    let has_reached = async || (state(cloud, host).await? == expected).then_some(());
    poll_until(&format!("{host} is {expected:?}"), has_reached).await
}

async fn calls(cloud: &Cloud, host: &str, action: &str) -> Option<u64> {
    let counts = cloud.control.calls().await.ok()?;
    Some(
        counts
            .iter()
            .filter(|it| it.caller == host && it.action == action)
            .map(|it| it.calls)
            .sum(),
    )
}

/// Waits until the host is deregistered, then checks that it extends its termination hook instead
/// of completing it.
async fn assert_delays_termination(cloud: &Cloud, host: &str) -> Result<()> {
    poll_until("the target is deregistered", async || {
        cloud.control.targets(SERVICE).await.ok()?.iter().all(|it| it.id != host).then_some(())
    })
    .await?;
    let before = calls(cloud, host, HEARTBEAT).await.context("count the calls")?;
    poll_until("two more heartbeats", async || {
        (calls(cloud, host, HEARTBEAT).await? >= before + 2).then_some(())
    })
    .await?;
    assert_eq!(calls(cloud, host, COMPLETE).await, Some(0));
    assert_eq!(state(cloud, host).await, Some(LifecycleState::Terminating));
    Ok(())
}

/// Accepts notifications until one has this text.
async fn wait_for_notification(listener: &TcpListener, text: &str) -> Result<()> {
    let receive = async {
        loop {
            let (mut stream, _) = listener.accept().await?;
            let mut request = Vec::new();
            while !request.ends_with(b"}") && stream.read_buf(&mut request).await? > 0 {}
            // The agent may have given up on this attempt.
            let _ = stream
                .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")
                .await;
            if String::from_utf8_lossy(&request).contains(text) {
                return Ok(());
            }
        }
    };
    tokio::time::timeout(tests::WAIT_TIMEOUT, receive)
        .await
        .with_context(|| format!("a notification has {text:?}"))?
}

#[tokio::test(flavor = "multi_thread")]
async fn launch_hook_completes_only_once_the_service_serves() -> Result<()> {
    let cloud = Cloud::start(&fast_group_options()).await?;
    let mut fixture = start_fleet(&cloud, 1, "").await?;
    let gate = fixture.dir().join("closed");
    let waiting = fixture.dir().join("waiting");
    let prelude = format!(
        "while [ -e {} ]; do echo >> {}; sleep 0.1; done",
        gate.display(),
        waiting.display()
    );
    let source = fixture.release(&Recipe { prelude, ..Recipe::good("release-1") })?;
    let push = fixture.push(&source, policy()).await?;
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);

    fs::write(&gate, "")?;
    let host = scale_out(&cloud, &mut fixture, NEVER).await?;
    // The agent checks every second whether it is ready.
    poll_until("the service has been starting for 2 s", async || {
        (fs::read(&waiting).ok()?.len() > 20).then_some(())
    })
    .await?;
    assert_eq!(state(&cloud, &host).await, Some(LifecycleState::Pending));

    fs::remove_file(&gate)?;
    wait_for_lifecycle_state(&cloud, &host, LifecycleState::InService).await?;
    let targets = cloud.control.targets(SERVICE).await?;
    assert!(targets.iter().any(|it| it.id == host && it.state == "healthy"), "{targets:?}");
    assert_eq!(calls(&cloud, &host, HEARTBEAT).await, Some(0));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn launch_hook_completes_without_a_release() -> Result<()> {
    let cloud = Cloud::start(&fast_group_options()).await?;
    let mut fixture = start_fleet(&cloud, 1, "").await?;
    let host = scale_out(&cloud, &mut fixture, NEVER).await?;
    wait_for_lifecycle_state(&cloud, &host, LifecycleState::InService).await
}

#[tokio::test(flavor = "multi_thread")]
async fn launch_hook_waits_for_the_release_of_a_renamed_service() -> Result<()> {
    let (cloud, mut fixture, _) = serving_fleet().await?;
    let number = fixture.fleet.add()?;
    let agent = &fixture.fleet.agents[number];
    let (host, log) = (agent.host.clone(), agent.log.clone());
    let renamed = fs::read_to_string(&agent.config)?.replace("service.web", "service.store");
    fs::write(&agent.config, renamed)?;
    cloud.launch(agent).await?;
    add_to_scaling_group(&cloud, &host, &hooks(NEVER)).await?;
    cloud.control.scale_out(&host).await?;
    fixture.fleet.start(number)?;

    poll_until("the agent says why it waits", async || {
        fs::read_to_string(&log).ok()?.contains("web serves its target group").then_some(())
    })
    .await?;
    assert_eq!(state(&cloud, &host).await, Some(LifecycleState::Pending));

    let source = fixture.release(&Recipe::good("release-2"))?;
    run_ok(&fixture, &[number], &format!("push {source} --service store --wait")).await?;
    wait_for_lifecycle_state(&cloud, &host, LifecycleState::InService).await
}

#[tokio::test(flavor = "multi_thread")]
async fn launch_hook_completes_with_a_stopped_service() -> Result<()> {
    let (cloud, mut fixture, _) = serving_fleet().await?;
    run_ok(&fixture, &[0], "stop web --reason test --yes --wait").await?;
    let host = scale_out(&cloud, &mut fixture, NEVER).await?;
    wait_for_lifecycle_state(&cloud, &host, LifecycleState::InService).await?;
    let targets = cloud.control.targets(SERVICE).await?;
    assert!(targets.iter().all(|it| it.id != host), "{targets:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn host_without_a_secrets_grant_is_abandoned() -> Result<()> {
    let cloud = Cloud::start(&fast_group_options()).await?;
    let mut fixture = start_fleet(&cloud, 1, "").await?;
    let output = import_secret(&fixture).await?;
    assert!(output.contains("deployinator secrets grant --future-hosts --service web"), "{output}");
    fixture.serve(&Recipe::good("release-1")).await?;

    let host = scale_out(&cloud, &mut fixture, Duration::from_secs(15)).await?;
    wait_for_output(
        &fixture,
        "status",
        &format!("deployinator secrets grant {host} --service web"),
    )
    .await?;
    wait_for_lifecycle_state(&cloud, &host, LifecycleState::Terminated).await?;
    fixture.fleet.destroy_host(1)?;

    run_ok(&fixture, &[0], "secrets grant --future-hosts").await?;
    let host = scale_out(&cloud, &mut fixture, NEVER).await?;
    wait_for_lifecycle_state(&cloud, &host, LifecycleState::InService).await
}

#[tokio::test(flavor = "multi_thread")]
async fn two_of_three_voters_hand_over_their_votes_with_a_stopped_service() -> Result<()> {
    let (cloud, mut fixture, _) = serving_fleet().await?;
    run_ok(&fixture, &[0], "stop web --reason test --yes --wait").await?;
    let leaving = [0, 1].map(|number| fixture.fleet.agents[number].host.clone());
    for host in &leaving {
        add_to_scaling_group(&cloud, host, &hooks(NEVER)).await?;
    }
    for host in &leaving {
        cloud.control.scale_in(host).await?;
    }
    for (number, host) in leaving.iter().enumerate() {
        wait_for_lifecycle_state(&cloud, host, LifecycleState::Terminated).await?;
        fixture.fleet.stop(number).await?;
    }
    run_ok(&fixture, &[2], "start web --wait").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn last_secret_copy_delays_termination() -> Result<()> {
    let receiver = TcpListener::bind("127.0.0.1:0").await?;
    let url = tempfile::NamedTempFile::new()?;
    fs::write(&url, format!("http://{}/", receiver.local_addr()?))?;
    let cloud = Cloud::start(&fast_group_options()).await?;
    let notify = format!("[notify.team]\nformat = 'slack'\nurl_file = {:?}\n", url.path());
    let mut fixture = start_fleet(&cloud, 1, &notify).await?;
    import_secret(&fixture).await?;
    let old = fixture.fleet.agents[0].host.clone();
    add_to_scaling_group(&cloud, &old, &hooks(NEVER)).await?;
    let new = scale_out(&cloud, &mut fixture, NEVER).await?;
    wait_for_lifecycle_state(&cloud, &new, LifecycleState::InService).await?;

    cloud.control.scale_in(&old).await?;
    let notice = "is being terminated, and has the last copy of the secrets of web";
    wait_for_notification(&receiver, &format!("{old} {notice}")).await?;
    wait_for_output(&fixture, "status", notice).await?;
    assert_delays_termination(&cloud, &old).await?;

    run_ok(&fixture, &[0], &format!("secrets grant {new}")).await?;
    wait_for_lifecycle_state(&cloud, &old, LifecycleState::Terminated).await?;
    assert_eq!(calls(&cloud, &old, COMPLETE).await, Some(1));
    let values =
        fs::read_to_string(fixture.fleet.agents[1].state.join("services/web/secrets/values.json"))?;
    assert!(values.contains("made-up"), "the new host lacks the secret");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn persistent_data_delays_termination_until_it_is_gone() -> Result<()> {
    let cloud = Cloud::start(&fast_group_options()).await?;
    let mut fixture = start_fleet(&cloud, 1, "").await?;
    fixture.set_policy("").await?;
    let source = fixture.release(&Recipe::good("release-1"))?;
    let manifest = "version = 1\n[service.web]\npersistent = ['uploads']\n";
    fs::write(format!("{source}/deployinator.toml"), manifest)?;
    let pushed = run_ok(&fixture, &[0], &format!("push {source} --wait")).await?;
    assert!(pushed.contains("which are lost with it"), "{pushed}");
    let photo = fixture.fleet.agents[0].state.join("data/web/uploads/photo");
    fs::write(&photo, "pixels")?;
    let old = fixture.fleet.agents[0].host.clone();
    add_to_scaling_group(&cloud, &old, &hooks(NEVER)).await?;
    let new = scale_out(&cloud, &mut fixture, NEVER).await?;
    wait_for_lifecycle_state(&cloud, &new, LifecycleState::InService).await?;

    cloud.control.scale_in(&old).await?;
    let advice = format!("data save web --host {old} --to");
    wait_for_output(&fixture, "status", &advice).await?;
    expect_exit(&fixture, &[], 0, "status --check", (1, &advice)).await?;
    assert_delays_termination(&cloud, &old).await?;
    let archive = fixture.dir().join("web.tar");
    let saved = run_ok(&fixture, &[0], &format!("{advice} {} --yes", archive.display())).await?;
    assert!(saved.contains("is being terminated") && !saved.contains("hosts admit"), "{saved}");
    assert!(String::from_utf8_lossy(&fs::read(archive)?).contains("pixels"));

    fs::remove_file(photo)?;
    wait_for_lifecycle_state(&cloud, &old, LifecycleState::Terminated).await
}

#[tokio::test(flavor = "multi_thread")]
async fn last_upload_copy_delays_termination() -> Result<()> {
    let cloud = Cloud::start(&fast_group_options()).await?;
    // Allow only uploads. Otherwise the hosts would read the release's directory directly from this
    // machine.
    let mut fixture = start_fleet(&cloud, 1, "sources = ['upload']\n").await?;
    fixture.set_policy("").await?;
    let source = fixture.release(&Recipe::good("release-1"))?;
    run_ok(&fixture, &[0], &format!("push {source} --wait")).await?;
    let release = query_release(fixture.fleet.agents[0].address.ip()).await?;
    let old = fixture.fleet.agents[0].host.clone();
    add_to_scaling_group(&cloud, &old, &hooks(NEVER)).await?;

    cloud.control.scale_in(&old).await?;
    wait_for_output(&fixture, "status", "is being terminated, and has the last copy of release")
        .await?;
    assert_delays_termination(&cloud, &old).await?;

    let new = scale_out(&cloud, &mut fixture, NEVER).await?;
    wait_for_lifecycle_state(&cloud, &old, LifecycleState::Terminated).await?;
    assert_eq!(calls(&cloud, &old, COMPLETE).await, Some(1));
    fixture.fleet.destroy_host(0)?;
    wait_for_lifecycle_state(&cloud, &new, LifecycleState::InService).await?;
    assert_eq!(query_release(fixture.fleet.agents[1].address.ip()).await?, release);
    Ok(())
}
