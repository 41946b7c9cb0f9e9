//! The check responder as a real process, with a checker that polls it as a balancer does.

mod contract;
mod protocols;
mod rig;

use std::time::Duration;

use ports::{Balancer, FaultKind, TargetHealth, fault::Chain};
use supervisor::responder::{self, ResponderClient};

use self::rig::{Rig, eventually};

const OK: Option<u16> = Some(200);
const OUT: Option<u16> = Some(503);

#[tokio::test]
async fn a_target_passes_only_while_it_is_admitted_and_healthy() {
    let rig = Rig::new().await;
    let client = rig.client();
    let [one, two] = rig.targets();
    client.join(&one).await.unwrap();
    assert_eq!([rig.ask(Some(&one)).await, rig.ask(Some(&two)).await, rig.ask(None).await], [OK, OUT, OK]);
    client.join(&two).await.unwrap();
    rig.set_healthy(&two, false);
    eventually("the host as a whole fails", async || rig.ask(None).await == OUT).await;
    assert_eq!(rig.ask(Some(&one)).await, OK);
    client.probed(one.address.port(), Some("the probe fails".into())).await;
    assert_eq!(rig.ask(Some(&one)).await, OUT);
    eventually("the agent's verdict expires", async || rig.ask(Some(&one)).await == OK).await;
    client.leave(&one).await.unwrap();
    assert_eq!(rig.ask(Some(&one)).await, OUT);
}

#[tokio::test]
async fn a_killed_responder_is_restarted_with_its_admissions_and_drains() {
    let mut rig = Rig::new().await;
    let [one, two] = rig.targets();
    rig.options.settings.serving = [one.address.port(), two.address.port()].into();
    let client = rig.client();
    client.leave(&two).await.unwrap();
    let test = async |loses_record| {
        if loses_record {
            std::fs::remove_file(rig.options.dir.join("targets.json")).unwrap();
        }
        let killed = rig.pid().await;
        rustix::process::kill_process(killed, rustix::process::Signal::KILL).unwrap();
        eventually("it answers again", async || rig.ask(Some(&one)).await == OK && rig.pid().await != killed)
            .await;
        assert_eq!(rig.ask(Some(&two)).await, OUT);
    };
    tokio::select! { () = client.keep_running() => (), () = async { test(false).await; test(true).await } => () }
}

#[tokio::test]
async fn an_upgrade_fails_no_check_and_keeps_the_counts() {
    let mut rig = Rig::new().await;
    let [one, _] = rig.targets();
    let _checker = rig.checker([127, 0, 0, 1], true);
    rig.client().join(&one).await.unwrap();
    eventually("in service", async || rig.client().health(&one).await.unwrap() == TargetHealth::InService)
        .await;
    let newer = rig.options.dir.with_file_name("newer");
    // Copy the executable in a child process, because it cannot be run while this process has it open for writing.
    assert!(
        std::process::Command::new("cp").arg(&rig.options.program).arg(&newer).status().unwrap().success()
    );
    rig.options.program = newer.clone();
    let client = rig.client();
    let pid = rig.pid().await;
    let checks = async {
        loop {
            assert_eq!(rig.ask(Some(&one)).await, OK);
        }
    };
    tokio::select! { started = client.start() => started.unwrap(), () = checks => () }
    assert_eq!(std::fs::read_link(format!("/proc/{}/exe", pid.as_raw_nonzero())).unwrap(), newer);
    assert_eq!(client.health(&one).await.unwrap(), TargetHealth::InService);
}

#[tokio::test]
async fn a_call_that_reaches_a_closing_socket_is_sent_again() {
    let rig = Rig::new().await;
    let client = rig.client();
    let [one, _] = rig.targets();
    std::fs::create_dir_all(&rig.options.dir).unwrap();
    let old = tokio::net::UnixListener::bind(rig.options.dir.join("responder.sock")).unwrap();
    let closes_without_reading = async move {
        let (stream, _) = old.accept().await.unwrap();
        stream.readable().await.unwrap();
    };
    let (joined, ()) = tokio::join!(client.join(&one), closes_without_reading);
    joined.unwrap();
    assert_eq!(rig.ask(Some(&one)).await, OK);
}

#[tokio::test]
async fn it_moves_to_a_new_port_and_ends_when_it_is_retired() {
    let mut rig = Rig::new().await;
    let [one, _] = rig.targets();
    rig.client().join(&one).await.unwrap();
    let old = rig.options.settings.listen;
    rig.options.settings.listen.set_port(old.port() + 1);
    let taken = std::net::TcpListener::bind(rig.options.settings.listen).unwrap();
    rig.client().start().await.unwrap_err();
    assert!(std::net::TcpStream::connect(old).is_ok(), "a mistake ends nothing");
    drop(taken);
    rig.client().start().await.unwrap();
    assert_eq!(rig.ask(Some(&one)).await, OK);
    assert!(std::net::TcpStream::connect(old).is_err());
    responder::retire(&rig.options.dir);
    eventually("it ends", async || rig.ask(None).await.is_none()).await;
}

#[tokio::test]
async fn a_port_that_is_taken_is_named() {
    let rig = Rig::new().await;
    let _taken = std::net::TcpListener::bind(rig.options.settings.listen).unwrap();
    let message = Chain(&rig.client().start().await.unwrap_err()).to_string();
    assert!(message.contains("Address already in use") && message.contains("balancer.port"), "{message}");
}

/// Waits until the preflight check fails permanently, with a message that contains `words`.
async fn refuses(rig: &Rig, client: &ResponderClient, words: &str) {
    eventually(words, async || {
        let checked = client.check(&rig.targets()[0]).await;
        checked.is_err_and(|fault| {
            fault.kind == FaultKind::Permanent && Chain(&fault).to_string().contains(words)
        })
    })
    .await;
}

#[tokio::test]
async fn missing_and_unlisted_checks_allow_no_rollout_and_end_no_drain() {
    let mut rig = Rig::new().await;
    rig.options.settings.from = vec![([127, 0, 0, 2].into(), 32)];
    let client = rig.client();
    let [one, _] = rig.targets();
    client.join(&one).await.unwrap();
    refuses(&rig, &client, "no balancer checks").await;
    let _unlisted = rig.checker([127, 0, 0, 3], true);
    refuses(&rig, &client, "only 127.0.0.3 checks").await;
    assert_eq!(rig.ask(Some(&one)).await, OK, "a balancer that is missing from the list keeps its targets");
    client.leave(&one).await.unwrap();
    let asked = rig.checks();
    eventually("many refusals", async || asked + 20 < rig.checks()).await;
    assert!(matches!(client.health(&one).await.unwrap(), TargetHealth::Unused { .. }));

    let _balancer = rig.checker([127, 0, 0, 2], true);
    eventually("drained", async || client.health(&one).await.unwrap() == TargetHealth::Absent).await;
    let notice =
        eventually("a notice", async || client.notices().concat().contains("does not wait for 127.0.0.3"));
    tokio::select! { () = client.keep_running() => (), () = notice => () }
}

#[tokio::test]
async fn checks_that_name_no_target_allow_neither_two_sides_nor_single_instances() {
    let mut rig = Rig::new().await;
    let _checker = rig.checker([127, 0, 0, 1], false);
    let client = rig.client();
    let [one, _] = rig.targets();
    eventually("usable", async || client.check(&one).await.is_ok()).await;
    assert!(
        client.two_targets_obstacle().await.unwrap().unwrap().contains("do not name their target's port")
    );
    rig.options.needs_names = true;
    refuses(&rig, &rig.client(), "which instances_at_once needs").await;
    let client = rig.client();
    let [_, two] = rig.targets();
    for target in [&one, &two] {
        client.join(target).await.unwrap();
    }
    client.leave(&one).await.unwrap();
    let is_explained =
        |health| matches!(health, TargetHealth::Unused { reason } if reason.contains("instances_at_once"));
    eventually("a single drain waits", async || is_explained(client.health(&one).await.unwrap())).await;
    client.leave(&two).await.unwrap();
    eventually("all drain together", async || client.health(&one).await.unwrap() == TargetHealth::Absent)
        .await;
}

#[tokio::test]
async fn a_port_that_the_balancer_lacks_is_named() {
    let mut rig = Rig::new().await;
    let _checker = rig.checker([127, 0, 0, 1], true);
    let client = rig.client();
    eventually("both are checked", async || client.two_targets_obstacle().await.unwrap().is_none()).await;
    rig.options.required.push(9);
    refuses(&rig, &rig.client(), "but not port 9").await;
}

#[tokio::test]
async fn an_idle_connection_delays_a_drain_only_until_its_limit() {
    let mut rig = Rig::new().await;
    rig.options.drain = Duration::from_millis(300);
    let _checker = rig.checker([127, 0, 0, 1], true);
    let client = rig.client();
    let [one, _] = rig.targets();
    client.join(&one).await.unwrap();
    let _idle = std::net::TcpStream::connect(one.address).unwrap();
    client.leave(&one).await.unwrap();
    eventually("drained", async || client.health(&one).await.unwrap() == TargetHealth::Absent).await;
}

#[tokio::test]
async fn a_new_probe_applies_only_to_targets_that_join_with_it() {
    let mut rig = Rig::new().await;
    let [one, two] = rig.targets();
    rig.client().join(&one).await.unwrap();
    let Some(ports::ProbeSpec::Http { status, .. }) = &mut rig.options.settings.probe else { unreachable!() };
    *status = 204;
    rig.client().join(&two).await.unwrap();
    rig.client().probed(one.address.port(), Some("the probe fails".into())).await;
    assert_eq!([rig.ask(Some(&one)).await, rig.ask(Some(&two)).await], [OK, OUT]);
}

#[tokio::test]
async fn a_process_at_a_former_port_is_drained_before_it_is_stopped() {
    let mut rig = Rig::new().await;
    let [old, new] = rig.targets();
    let _checker = rig.checker([127, 0, 0, 1], false);
    rig.client().join(&old).await.unwrap();
    let request = std::net::TcpStream::connect(old.address).unwrap();
    rig.options.settings.ports = [new.address.port()].into();
    let client = rig.client();
    assert_ne!(client.health(&new).await.unwrap(), TargetHealth::Absent);
    client.leave(&new).await.unwrap();
    eventually("it drains", async || client.health(&new).await.unwrap() == TargetHealth::Draining).await;
    drop(request);
    eventually("drained", async || client.health(&new).await.unwrap() == TargetHealth::Absent).await;
}

#[tokio::test]
async fn a_running_service_needs_no_checks_until_a_balancer_has_sent_some() {
    let mut rig = Rig::new().await;
    let [one, _] = rig.targets();
    rig.options.settings.serving = [one.address.port()].into();
    assert_eq!(rig.client().health(&one).await.unwrap(), TargetHealth::InService);
    let client = rig.client();
    let has_notice = || client.notices().concat().contains("not checked by a balancer");
    let test = async {
        eventually("a restarted agent has the notice", async || has_notice()).await;
        client.check(&one).await.unwrap_err();
        let checker = rig.checker([127, 0, 0, 1], true);
        eventually("the notice ends", async || !has_notice()).await;
        drop(checker);
        let is_unused = async || matches!(client.health(&one).await, Ok(TargetHealth::Unused { .. }));
        eventually("missing checks count", is_unused).await;
    };
    tokio::select! { () = client.keep_running() => (), () = test => () }
}
