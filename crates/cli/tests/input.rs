//! Input handling: positional and omitted names, id prefixes, and file encodings.

use std::process::Stdio;

use api::{
    Operation, Stale,
    fake::{FakeAgent, Script},
    v1::{PreviewPushResponse, PushResponse, ServiceStatus, StatusResponse},
};
use tokio::io::AsyncWriteExt as _;

use crate::support::{
    command, fleet,
    operators::{agent, agent_with_statuses, assert_contains, operations},
    run, start, wait_for_exit,
};

/// A status with the services `web` and `api`.
fn two_services() -> StatusResponse {
    let mut status = fleet::status();
    let api = ServiceStatus { service: "api".into(), ..fleet::service() };
    status.services.push(api);
    status
}

#[tokio::test]
async fn service_name_is_required_only_if_ambiguous() {
    for input in [&["pause"][..], &["pause", "web"], &["pause", "--service", "web"]] {
        let agent = agent().await;
        let output = run(&[&agent], input).await;
        assert_eq!(output.code, Some(0), "{input:?}: {}", output.err);
        let received = operations(&agent);
        assert!(
            matches!(&received[..], [Operation::Pause(pause)] if pause.service == "web"),
            "{received:?}"
        );
    }
    let agent = agent_with_statuses(vec![two_services()]).await;
    let output = run(&[&agent], &["pause"]).await;
    assert_eq!(output.code, Some(64), "{}", output.err);
    assert!(output.err.contains("web, api") && output.err.contains("--service"), "{}", output.err);
    assert!(agent.script().operator_requests.is_empty());
}

#[tokio::test]
async fn release_is_selected_by_id_prefix() {
    let agent = agent().await;
    let output = run(
        &[&agent],
        &["migration", "resolve", "dir-2", "succeeded", "--reason", "seen", "--yes"],
    )
    .await;
    assert_eq!(output.code, Some(0), "{}", output.err);
    let output =
        run(&[&agent], &["quarantine", "release", "dir-0", "--reason", "disk", "--yes"]).await;
    assert_eq!(output.code, Some(0), "{}", output.err);
    let before = operations(&agent);
    let [Operation::ResolveMigration(resolved), Operation::ReleaseQuarantine(released)] =
        &before[..]
    else {
        panic!("{before:?}")
    };
    assert_eq!((&*resolved.release, &*released.release), ("dir-2222", "dir-0bad"));
    let output =
        run(&[&agent], &["migration", "resolve", "dir-", "succeeded", "--reason", "seen", "--yes"])
            .await;
    assert_eq!(output.code, Some(5), "{}", output.err);
    assert!(output.err.contains("dir-1111, dir-2222"), "{}", output.err);
    assert_eq!(operations(&agent).len(), before.len(), "ambiguous input must send no request");
}

#[tokio::test]
async fn empty_agent_list_is_treated_as_unset() {
    let agent = agent().await;
    let address = agent.address().to_string();
    for agent_list in ["", ",", "h1:port"] {
        let input = ["status", "--agent", &address];
        let output = wait_for_exit(
            command(&[], &input).env("DEPLOYINATOR_AGENTS", agent_list).spawn().unwrap(),
        )
        .await;
        assert_eq!(output.code, Some(0), "{agent_list:?}: {}", output.err);
    }
    let agent_list = format!("{address},");
    let output = wait_for_exit(
        command(&[], &["status"]).env("DEPLOYINATOR_AGENTS", agent_list).spawn().unwrap(),
    )
    .await;
    assert_eq!(output.code, Some(0), "{}", output.err);
    let output = run(&[&agent], &["locks", "break"]).await;
    assert!(output.code == Some(64) && !output.err.contains("--agent"), "{}", output.err);
}

#[tokio::test]
async fn policy_is_read_from_stdin_and_diffed() {
    let agent = agent().await;
    let agents = [agent.address().to_string()];
    let utf16: Vec<u8> =
        "\u{feff}soak = \"300ms\"\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for encoded in [&b"\xef\xbb\xbfsoak = \"300ms\"\r\n"[..], &utf16] {
        let mut child =
            command(&agents, &["policy", "set", "-", "web"]).stdin(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(encoded).await.unwrap();
        let output = wait_for_exit(child).await;
        assert_eq!(output.code, Some(0), "{}", output.err);
        assert_contains(&output, &["soak: ", "→ \"300ms\""]);
    }
    let received = operations(&agent);
    let sets_soak = |received: &Operation| matches!(received, Operation::SetPolicy(set) if set.policy.as_ref().unwrap().soak_ms == Some(300));
    assert!(received.len() == 2 && received.iter().all(sets_soak), "{received:?}");
}

#[tokio::test]
async fn status_without_quorum_suggests_recovery() {
    let stale =
        Stale { reason: "no leader answers".into(), missing: vec!["h2".into(), "h3".into()] };
    let output =
        run(&[&agent_with_statuses(vec![fleet::stale(fleet::status(), stale)]).await], &["status"])
            .await;
    assert_eq!(output.code, Some(69), "{}", output.err);
    assert_contains(
        &output,
        &["next: ", "`deployinator cluster recover --lost h2 h3 --reason WHY --dry-run`"],
    );
}

/// An enum value that this version does not know.
const UNKNOWN_VALUE: i32 = 99;

#[tokio::test]
async fn unknown_enum_values_are_shown_as_numbers() {
    let mut newer = fleet::status();
    let service = &mut newer.services[0];
    let active = service.active.as_mut().unwrap();
    (active.kind, active.phase.as_mut().unwrap().word) = (UNKNOWN_VALUE, UNKNOWN_VALUE + 1);
    service.hosts[0].availability = UNKNOWN_VALUE + 2;
    service.hosts[1].change.as_mut().unwrap().phase = UNKNOWN_VALUE + 3;
    let agent = agent_with_statuses(vec![newer]).await;
    let output = run(&[&agent], &["status"]).await;
    assert_eq!(output.code, Some(0), "{}{}", output.out, output.err);
    assert_contains(&output, &["99 (unknown", "100 (unknown", "101 (unknown", "102 (unknown"]);
    let output = run(&[&agent], &["status", "--output", "json"]).await;
    assert_eq!(output.code, Some(0), "{}{}", output.out, output.err);
    assert_contains(
        &output,
        &[r#""why":"99""#, r#""state":"100""#, r#""availability":"101""#, r#""phase":"102""#],
    );

    let preview = PreviewPushResponse { end: UNKNOWN_VALUE, exit_code: 77, ..fleet::preview() };
    let agent = FakeAgent::start(Script { preview: Some(Ok(preview)), ..Script::default() }).await;
    let output = run(&[&agent], &["push", ".", "web", "--dry-run"]).await;
    assert_eq!(
        output.code,
        Some(1),
        "a code that is not known is a failure: {}{}",
        output.out,
        output.err
    );
    assert_contains(&output, &["would end: 99 (unknown"]);
    let output = run(&[&agent], &["push", ".", "web", "--dry-run", "--output", "json"]).await;
    assert_eq!(output.code, Some(1), "{}{}", output.out, output.err);
    assert_contains(&output, &[r#""exit_code":1,"#]);
}

#[tokio::test]
async fn pushing_current_release_reports_no_change() {
    let release = Some(fleet::release("dir-1111"));
    let script = || Script {
        push: Some(Ok(PushResponse {
            job_changes: Vec::new(),
            warnings: Vec::new(),
            rollout: 30,
            joined: true,
            release: release.clone(),
            after: None,
        })),
        status: Some(Ok(fleet::status())),
        ..Script::default()
    };
    let output = run(&[&FakeAgent::start(script()).await], &["push", ".", "web"]).await;
    assert_eq!(output.code, Some(0), "{}", output.err);
    assert_contains(&output, &["web already runs dir-1111: r30 has completed"]);
    assert!(!output.out.contains("follow it"), "{}", output.out);
    let in_progress = Script {
        push: Some(Ok(PushResponse {
            job_changes: Vec::new(),
            warnings: Vec::new(),
            rollout: 42,
            joined: true,
            release: release.clone(),
            after: None,
        })),
        ..script()
    };
    let output = run(&[&FakeAgent::start(in_progress).await], &["deploy", ".", "web"]).await;
    assert_contains(
        &output,
        &["joined rollout r42", "follow it: `deployinator watch r42 --service web`"],
    );
}

#[tokio::test]
#[ignore = "needs script(1)"]
async fn push_asks_before_it_sends_credentials() {
    let agent =
        crate::support::operators::agent_with_statuses(vec![crate::gates::status(&[])]).await;
    let root = tempfile::tempdir().unwrap();
    std::fs::write(root.path().join(".npmrc"), "token").unwrap();
    for (option, asks) in [
        ("", true),
        ("--dry-run", true),
        ("--exclude .npmrc", false),
        ("--exclude '!.npmrc'", false),
    ] {
        let arguments = format!("push {} --service web {option}", root.path().display());
        let Some(output) = crate::policy::on_terminal(&agent, &arguments, "no\n").await else {
            return;
        };
        assert_eq!(output.out.contains("not confirmed"), asks, "{}", output.out);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn recovery_fails_if_the_new_cluster_stays_silent() {
    let agent = FakeAgent::start(Script {
        cluster: Some(Ok(fleet::cluster())),
        recovery: Some(Ok(fleet::recovery())),
        ..Script::default()
    })
    .await;
    let arguments = ["cluster", "recover", "--lost", "h2", "h3", "--reason", "burned", "--yes"];
    let output = start(&[&agent], &arguments).wait_with_output().await.unwrap();
    assert_eq!(output.status.code(), Some(75));
    assert!(String::from_utf8_lossy(&output.stdout).contains("does not answer yet"));
}
