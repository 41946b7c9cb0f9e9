//! The `system` commands, and how other commands display rollouts of the operating system.

use std::{collections::BTreeSet, time::Duration};

use api::{
    fake::{OperatorRequest, StreamStep},
    v1::{
        self, Change, HostPhase, HostStatus, Outcome, PartState, Rollout, ServiceStatus,
        StatusResponse, SystemStatus,
    },
};

use crate::support::{
    agent, fleet,
    operators::{agent_with_statuses, assert_contains},
    run, send_end, start,
};

/// A rolling reboot: h1 is done, h2 is rebooting, and h3 has no system release.
pub(crate) fn status() -> StatusResponse {
    let host = |name: &str, part: PartState| HostStatus {
        host: name.into(),
        current: Some(fleet::release("dir-1111")),
        availability: v1::Availability::In.into(),
        part: part.into(),
        system: Some(SystemStatus {
            kind: "nixos".into(),
            drifted: name == "h1",
            ..Default::default()
        }),
        ..Default::default()
    };
    let change = Change { phase: HostPhase::Starting.into(), ..Default::default() };
    let h2 = HostStatus {
        change: Some(change.clone()),
        availability: v1::Availability::Unknown.into(),
        silent_ms: Some(20_000),
        ..host("h2", PartState::Changing)
    };
    let rebooting = HostStatus {
        change: Some(Change { for_system: true, ..change }),
        system: None,
        ..h2.clone()
    };
    let serving = HostStatus { system: None, ..host("h1", PartState::Unspecified) };
    let web = ServiceStatus {
        service: "web".into(),
        completed: rebooting.current.clone(),
        hosts: vec![serving, rebooting],
        ..Default::default()
    };
    let system = ServiceStatus {
        service: api::SYSTEM.into(),
        active: Some(Rollout {
            service: api::SYSTEM.into(),
            kind: v1::RolloutKind::Restart.into(),
            target: None,
            reboot: Some(v1::Reboot::default()),
            ..fleet::rollout()
        }),
        hosts: vec![
            host("h1", PartState::Changed),
            h2,
            HostStatus { current: None, ..host("h3", PartState::Pending) },
        ],
        holds: vec![v1::Hold {
            name: "system_change".into(),
            needs_person: Some(false),
            host: Some("h2".into()),
            ..Default::default()
        }],
        ..Default::default()
    };
    StatusResponse { services: vec![web], system: Some(system), fleet_level: 3, ..fleet::status() }
}

#[tokio::test]
async fn reboot_is_displayed_and_passes_status_check() {
    let agent = agent_with_statuses(vec![status()]).await;
    agent.script().history.rollouts.extend(status().system.unwrap().active);
    let output = run(&[&agent], &["status", "--check"]).await;
    println!("{}", output.out);
    assert_contains(
        &output,
        &[
            "@system  r42 reboot  rolling  1 of 3 hosts",
            "h1  drifted  dir-1111      done",
            "h2  busy     dir-1111      → reboot ●◐○○ switching",
            "h3  ok       (original)    waiting for its turn",
            "system change: switching",
        ],
    );
    assert!(output.code == Some(0) && !output.out.contains("explain"), "{}", output.out);
    assert_contains(&run(&[&agent], &["system", "history"]).await, &["reboot"]);
    assert_contains(
        &run(&[&agent], &["locks", "list"]).await,
        &["@system", "the host's system change ends"],
    );
}

#[tokio::test]
async fn a_damaged_or_lost_host_fails_the_check() {
    let mut damaged = status();
    let mut lost = status();
    damaged.system.as_mut().unwrap().hosts[2].system.as_mut().unwrap().damaged = true;
    lost.system.as_mut().unwrap().holds.clear();
    for (status, advice) in [(damaged, "h3 could not undo"), (lost, "h2 is unreachable")] {
        let output = run(&[&agent_with_statuses(vec![status]).await], &["status", "--check"]).await;
        assert_contains(&output, &["@system  DEGRADED, 2 of 3 hosts ok", advice]);
        assert_eq!(output.code, Some(1));
    }
}

#[tokio::test]
async fn wait_survives_lockout_and_shows_failure() {
    let agent = agent(vec![StreamStep::Fail(None)]).await;
    agent.script().status = Some(Ok(status()));
    agent.script().watch_error =
        Some(api::refusal::unauthenticated("unknown caller".to_owned(), "log in"));
    let child = start(&[&agent], &["system", "reboot", "--if-needed", "--wait"]);
    wait_until(|| agent.script().watch_requests.len() >= 3).await;
    agent.script().watches.push_back(vec![send_end(Outcome::RolledBack)]);
    let output = crate::support::wait_for_exit(child).await;
    assert_contains(&output, &["h1 failed while confirming", "line 40"]);
    assert_eq!(output.code, Some(1));
    assert!(
        matches!(&agent.script().operator_requests[..], [OperatorRequest::Reboot(it)] if it.if_needed)
    );
}

#[tokio::test]
async fn a_witness_returns_the_nonce_over_a_new_connection() {
    let agent = agent(vec![StreamStep::KeepOpen]).await;
    agent.script().status = Some(Ok(status()));
    let _child = start(&[&agent], &["system", "reboot", "--witness"]);
    wait_until(|| agent.script().operator_requests.len() >= 4).await;
    let calls = agent.script().operator_requests.clone();
    let [
        OperatorRequest::Witness(_, first),
        OperatorRequest::Reboot(_),
        OperatorRequest::Witness(poll, second),
        OperatorRequest::Witness(answer, third),
        ..,
    ] = &calls[..]
    else {
        panic!("{calls:?}")
    };
    assert!(poll.wait && answer.nonce == "nonce");
    assert_eq!(BTreeSet::from([first, second, third]).len(), 3);
}

#[tokio::test]
async fn system_and_service_options_cannot_be_mixed() {
    let agent = agent_with_statuses(vec![status()]).await;
    for input in [
        "system abort web",
        "system push . --service web",
        "restart --witness",
        "system push . --witness --dry-run",
    ] {
        let output = run(&[&agent], &input.split(' ').collect::<Vec<_>>()).await;
        assert_eq!(output.code, Some(64), "{input}: {}", output.err);
    }
    let help = run(&[], &["system", "push", "--help"]).await.out;
    assert!(
        help.contains("--witness") && help.contains("bin/apply") && !help.contains("SERVICE"),
        "{help}"
    );
}

#[tokio::test]
async fn a_lagging_level_is_explained_and_can_be_raised() {
    let agent = crate::support::operators::agent().await;
    let raise = ["cluster", "raise-level", "--reason", "upgraded", "--yes"];
    assert_contains(&run(&[&agent], &raise).await, &["nothing to do"]);
    agent.script().cluster =
        Some(Ok(v1::ClusterShowResponse { level_held: Some("WHY".into()), ..fleet::cluster() }));
    assert_contains(&run(&[&agent], &["cluster", "show"]).await, &["notice: WHY"]);
    assert_eq!(run(&[&agent], &raise).await.code, Some(0));
    assert!(matches!(
        &agent.script().operator_requests[..],
        [OperatorRequest::Operation(api::Operation::RaiseLevel(_))]
    ));
}

#[tokio::test]
async fn removing_host_on_trial_warns_of_halt() {
    let mut status = status();
    status.system.as_mut().unwrap().hosts[1].change.as_mut().unwrap().rollout = Some(42);
    let agent = crate::support::operators::agent().await;
    agent.script().status = Some(Ok(status));
    for (host, effect) in
        [("h2", "the system rollout halts"), ("h3", "rollouts continue without it")]
    {
        assert_contains(
            &run(&[&agent], &["hosts", "remove", host, "--reason", "lost", "--yes"]).await,
            &[effect],
        );
    }
}

#[tokio::test]
async fn resuming_in_a_fleet_of_one_asks_for_a_witness() {
    for hosts in [1, 3] {
        let mut status = status();
        status.system.as_mut().unwrap().hosts.truncate(hosts);
        let output = run(&[&agent_with_statuses(vec![status]).await], &["system", "resume"]).await;
        assert_eq!(output.err.contains("system watch --witness"), hosts == 1, "{}", output.err);
    }
}

async fn wait_until(is_met: impl Fn() -> bool) {
    let polling = async {
        while !is_met() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), polling)
        .await
        .expect("timed out waiting for CLI requests");
}
