//! The check responder as a real process, with a checker that polls it as a balancer does.

mod contract;
mod fixture;
mod protocols;
mod timeouts;

use std::time::Duration;

use ports::{Balancer, FaultKind, TargetHealth, fault::Chain};
use supervisor::responder::{self, ResponderClient};

use self::fixture::{Fixture, eventually};

const OK: Option<u16> = Some(200);
const UNAVAILABLE: Option<u16> = Some(503);

#[tokio::test]
async fn target_passes_only_while_it_is_admitted_and_healthy() {
    let fixture = Fixture::new().await;
    let client = fixture.client();
    let [one, two] = fixture.targets();
    client.join(&one).await.unwrap();
    assert_eq!(
        [
            fixture.check_once(Some(&one)).await,
            fixture.check_once(Some(&two)).await,
            fixture.check_once(None).await
        ],
        [OK, UNAVAILABLE, OK]
    );
    client.join(&two).await.unwrap();
    fixture.set_healthy(&two, false);
    eventually("the host as a whole fails", async || fixture.check_once(None).await == UNAVAILABLE)
        .await;
    assert_eq!(fixture.check_once(Some(&one)).await, OK);
    client.report_probe(one.address.port(), Some("the probe fails".into())).await;
    assert_eq!(fixture.check_once(Some(&one)).await, UNAVAILABLE);
    eventually("the agent's verdict expires", async || fixture.check_once(Some(&one)).await == OK)
        .await;
    client.leave(&one).await.unwrap();
    assert_eq!(fixture.check_once(Some(&one)).await, UNAVAILABLE);
}

#[tokio::test]
async fn restarted_target_does_not_inherit_a_passed_probe() {
    let fixture = Fixture::new().await;
    let client = fixture.client();
    let [one, _] = fixture.targets();
    client.join(&one).await.unwrap();
    assert_eq!(fixture.check_once(Some(&one)).await, OK);

    client.leave(&one).await.unwrap();
    fixture.set_healthy(&one, false);
    client.join(&one).await.unwrap();
    assert_eq!(fixture.check_once(Some(&one)).await, UNAVAILABLE);
}

#[tokio::test]
async fn responder_restart_keeps_admissions_and_drains() {
    let mut fixture = Fixture::new().await;
    let [one, two] = fixture.targets();
    fixture.options.settings.serving = [one.address.port(), two.address.port()].into();
    let client = fixture.client();
    client.leave(&two).await.unwrap();
    let assert_recovers = async |loses_record| {
        if loses_record {
            std::fs::remove_file(fixture.options.dir.join("targets.json")).unwrap();
        }
        let killed = fixture.pid().await;
        rustix::process::kill_process(killed, rustix::process::Signal::KILL).unwrap();
        eventually("the responder restarts", async || {
            fixture.check_once(Some(&one)).await == OK && fixture.pid().await != killed
        })
        .await;
        assert_eq!(fixture.check_once(Some(&two)).await, UNAVAILABLE);
    };
    tokio::select! { () = client.keep_running() => (), () = async { assert_recovers(false).await; assert_recovers(true).await } => () }
}

#[tokio::test]
async fn upgrade_keeps_serving_checks_and_preserves_state() {
    let mut fixture = Fixture::new().await;
    let [one, _] = fixture.targets();
    let _checker = fixture.spawn_checker([127, 0, 0, 1], true);
    fixture.client().join(&one).await.unwrap();
    eventually("in service", async || {
        fixture.client().health(&one).await.unwrap() == TargetHealth::InService
    })
    .await;
    let newer = fixture.options.dir.with_file_name("newer");
    // Copy the executable in a child process, because it cannot be run while this process has it
    // open for writing.
    assert!(
        std::process::Command::new("cp")
            .arg(&fixture.options.program)
            .arg(&newer)
            .status()
            .unwrap()
            .success()
    );
    fixture.options.program = newer.clone();
    let client = fixture.client();
    let pid = fixture.pid().await;
    let checks = async {
        loop {
            assert_eq!(fixture.check_once(Some(&one)).await, OK);
        }
    };
    tokio::select! { started = client.start() => started.unwrap(), () = checks => () }
    assert_eq!(std::fs::read_link(format!("/proc/{}/exe", pid.as_raw_nonzero())).unwrap(), newer);
    assert_eq!(client.health(&one).await.unwrap(), TargetHealth::InService);
}

#[tokio::test]
async fn call_is_retried_if_socket_closes() {
    let fixture = Fixture::new().await;
    let client = fixture.client();
    let [one, _] = fixture.targets();
    std::fs::create_dir_all(&fixture.options.dir).unwrap();
    let old = tokio::net::UnixListener::bind(fixture.options.dir.join("responder.sock")).unwrap();
    let closes_without_reading = async move {
        let (stream, _) = old.accept().await.unwrap();
        stream.readable().await.unwrap();
    };
    let (joined, ()) = tokio::join!(client.join(&one), closes_without_reading);
    joined.unwrap();
    assert_eq!(fixture.check_once(Some(&one)).await, OK);
}

#[tokio::test]
async fn responder_changes_port_and_exits_when_retired() {
    let mut fixture = Fixture::new().await;
    let [one, _] = fixture.targets();
    fixture.client().join(&one).await.unwrap();
    let old = fixture.options.settings.listen;
    fixture.options.settings.listen.set_port(old.port() + 1);
    let listener = std::net::TcpListener::bind(fixture.options.settings.listen).unwrap();
    fixture.client().start().await.unwrap_err();
    assert!(std::net::TcpStream::connect(old).is_ok(), "the old port stays open");
    drop(listener);
    fixture.client().start().await.unwrap();
    assert_eq!(fixture.check_once(Some(&one)).await, OK);
    assert!(std::net::TcpStream::connect(old).is_err());
    responder::retire(&fixture.options.dir);
    eventually("the responder exits", async || fixture.check_once(None).await.is_none()).await;
}

#[tokio::test]
async fn port_conflict_is_reported() {
    let fixture = Fixture::new().await;
    let _listener = std::net::TcpListener::bind(fixture.options.settings.listen).unwrap();
    let message = Chain(&fixture.client().start().await.unwrap_err()).to_string();
    assert!(
        message.contains("Address already in use") && message.contains("balancer.port"),
        "{message}"
    );
}

/// Waits until the preflight check fails permanently, with a message that contains `expected`.
async fn wait_for_refusal(fixture: &Fixture, client: &ResponderClient, expected: &str) {
    eventually(expected, async || {
        let checked = client.check(&fixture.targets()[0]).await;
        checked.is_err_and(|fault| {
            fault.kind == FaultKind::Permanent && Chain(&fault).to_string().contains(expected)
        })
    })
    .await;
}

#[tokio::test]
async fn missing_or_unlisted_checks_block_rollout_and_drain() {
    let mut fixture = Fixture::new().await;
    fixture.options.settings.from = vec![([127, 0, 0, 2].into(), 32)];
    let client = fixture.client();
    let [one, _] = fixture.targets();
    client.join(&one).await.unwrap();
    wait_for_refusal(&fixture, &client, "no balancer checks").await;
    let _unlisted = fixture.spawn_checker([127, 0, 0, 3], true);
    wait_for_refusal(&fixture, &client, "only 127.0.0.3 checks").await;
    assert_eq!(
        fixture.check_once(Some(&one)).await,
        OK,
        "a balancer that is missing from the list keeps its targets"
    );
    client.leave(&one).await.unwrap();
    let before = fixture.rounds();
    eventually("many refusals", async || fixture.rounds() > before + 20).await;
    assert!(matches!(client.health(&one).await.unwrap(), TargetHealth::Unused { .. }));

    let _balancer = fixture.spawn_checker([127, 0, 0, 2], true);
    eventually("drained", async || client.health(&one).await.unwrap() == TargetHealth::Absent)
        .await;
    let notice = eventually("a notice", async || {
        client.notices().concat().contains("does not wait for 127.0.0.3")
    });
    tokio::select! { () = client.keep_running() => (), () = notice => () }
}

#[tokio::test]
async fn checks_without_target_allow_only_whole_host_drain() {
    let mut fixture = Fixture::new().await;
    let _checker = fixture.spawn_checker([127, 0, 0, 1], false);
    let client = fixture.client();
    let [one, _] = fixture.targets();
    eventually("usable", async || client.check(&one).await.is_ok()).await;
    assert!(
        client
            .two_targets_obstacle()
            .await
            .unwrap()
            .unwrap()
            .contains("do not name their target's port")
    );
    fixture.options.needs_names = true;
    wait_for_refusal(&fixture, &fixture.client(), "which instances_at_once needs").await;
    let client = fixture.client();
    let [_, two] = fixture.targets();
    for target in [&one, &two] {
        client.join(target).await.unwrap();
    }
    client.leave(&one).await.unwrap();
    let is_explained = |health| matches!(health, TargetHealth::Unused { reason } if reason.contains("instances_at_once"));
    eventually("a single drain waits", async || is_explained(client.health(&one).await.unwrap()))
        .await;
    client.leave(&two).await.unwrap();
    eventually("all drain together", async || {
        client.health(&one).await.unwrap() == TargetHealth::Absent
    })
    .await;
}

#[tokio::test]
async fn port_not_checked_by_balancer_is_reported() {
    let mut fixture = Fixture::new().await;
    let _checker = fixture.spawn_checker([127, 0, 0, 1], true);
    let client = fixture.client();
    eventually("both are checked", async || client.two_targets_obstacle().await.unwrap().is_none())
        .await;
    fixture.options.required.push(9);
    wait_for_refusal(&fixture, &fixture.client(), "but not port 9").await;
}

#[tokio::test]
async fn drain_times_out_with_idle_connection() {
    let mut fixture = Fixture::new().await;
    fixture.options.drain = Duration::from_millis(300);
    let _checker = fixture.spawn_checker([127, 0, 0, 1], true);
    let client = fixture.client();
    let [one, _] = fixture.targets();
    client.join(&one).await.unwrap();
    let _idle = std::net::TcpStream::connect(one.address).unwrap();
    client.leave(&one).await.unwrap();
    eventually("drained", async || client.health(&one).await.unwrap() == TargetHealth::Absent)
        .await;
}

#[tokio::test]
async fn new_probe_applies_only_to_targets_that_join_with_it() {
    let mut fixture = Fixture::new().await;
    let [one, two] = fixture.targets();
    fixture.client().join(&one).await.unwrap();
    let Some(ports::ProbeSpec::Http { status, .. }) = &mut fixture.options.settings.probe else {
        unreachable!()
    };
    *status = 204;
    fixture.client().join(&two).await.unwrap();
    fixture.client().report_probe(one.address.port(), Some("the probe fails".into())).await;
    assert_eq!(
        [fixture.check_once(Some(&one)).await, fixture.check_once(Some(&two)).await],
        [OK, UNAVAILABLE]
    );
}

#[tokio::test]
async fn previous_port_is_drained_before_stop() {
    let mut fixture = Fixture::new().await;
    let [old, new] = fixture.targets();
    let _checker = fixture.spawn_checker([127, 0, 0, 1], false);
    fixture.client().join(&old).await.unwrap();
    let request = std::net::TcpStream::connect(old.address).unwrap();
    fixture.options.settings.ports = [new.address.port()].into();
    let client = fixture.client();
    assert_ne!(client.health(&new).await.unwrap(), TargetHealth::Absent);
    client.leave(&new).await.unwrap();
    eventually("the target is draining", async || {
        client.health(&new).await.unwrap() == TargetHealth::Draining
    })
    .await;
    drop(request);
    eventually("drained", async || client.health(&new).await.unwrap() == TargetHealth::Absent)
        .await;
}

#[tokio::test]
async fn running_service_is_in_service_until_first_check() {
    let mut fixture = Fixture::new().await;
    let [one, _] = fixture.targets();
    fixture.options.settings.serving = [one.address.port()].into();
    assert_eq!(fixture.client().health(&one).await.unwrap(), TargetHealth::InService);
    let client = fixture.client();
    let has_notice = || client.notices().concat().contains("not checked by a balancer");
    let test = async {
        eventually("a restarted agent has the notice", async || has_notice()).await;
        client.check(&one).await.unwrap_err();
        let checker = fixture.spawn_checker([127, 0, 0, 1], true);
        eventually("the notice ends", async || !has_notice()).await;
        drop(checker);
        let is_unused =
            async || matches!(client.health(&one).await, Ok(TargetHealth::Unused { .. }));
        eventually("the unchecked target is reported as unused", is_unused).await;
    };
    tokio::select! { () = client.keep_running() => (), () = test => () }
}
