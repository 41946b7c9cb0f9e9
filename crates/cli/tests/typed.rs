//! Input handling: positional and omitted names, id prefixes, and file encodings.

use std::process::Stdio;

use api::{
    Operation, Stale,
    fake::{FakeAgent, Script},
    v1::{PreviewPushResponse, PushResponse, ServiceStatus, StatusResponse},
};
use tokio::io::AsyncWriteExt as _;

use crate::support::{
    command, ended, fleet,
    operators::{agent, asked, contains, with},
    run,
};

/// A status with the services `web` and `api`.
fn two() -> StatusResponse {
    let mut status = fleet::status();
    let api = ServiceStatus { service: "api".into(), ..fleet::service() };
    status.services.push(api);
    status
}

#[tokio::test]
async fn the_only_service_needs_no_name_and_of_several_one_has_to_be_named() {
    for typed in [&["pause"][..], &["pause", "web"], &["pause", "--service", "web"]] {
        let agent = agent().await;
        let said = run(&[&agent], typed).await;
        assert_eq!(said.code, Some(0), "{typed:?}: {}", said.err);
        let asked = asked(&agent);
        assert!(matches!(&asked[..], [Operation::Pause(pause)] if pause.service == "web"), "{asked:?}");
    }
    let agent = with(vec![two()]).await;
    let said = run(&[&agent], &["pause"]).await;
    assert_eq!(said.code, Some(64), "{}", said.err);
    assert!(said.err.contains("web, api") && said.err.contains("--service"), "{}", said.err);
    assert!(agent.script().operated.is_empty());
}

#[tokio::test]
async fn a_release_is_named_by_the_beginning_of_its_id() {
    let agent = agent().await;
    let said =
        run(&[&agent], &["migration", "resolve", "dir-2", "succeeded", "--reason", "seen", "--yes"]).await;
    assert_eq!(said.code, Some(0), "{}", said.err);
    let said = run(&[&agent], &["quarantine", "release", "dir-0", "--reason", "disk", "--yes"]).await;
    assert_eq!(said.code, Some(0), "{}", said.err);
    let before = asked(&agent);
    let [Operation::ResolveMigration(resolved), Operation::ReleaseQuarantine(released)] = &before[..] else {
        panic!("{before:?}")
    };
    assert_eq!((&*resolved.release, &*released.release), ("dir-2222", "dir-0bad"));
    let said =
        run(&[&agent], &["migration", "resolve", "dir-", "succeeded", "--reason", "seen", "--yes"]).await;
    assert_eq!(said.code, Some(5), "{}", said.err);
    assert!(said.err.contains("dir-1111, dir-2222"), "{}", said.err);
    assert_eq!(asked(&agent).len(), before.len(), "what is not clear is not asked for");
}

#[tokio::test]
async fn an_empty_list_of_agents_is_none_and_does_not_stand_in_usage_lines() {
    let agent = agent().await;
    let address = agent.address().to_string();
    for listed in ["", ",", "h1:port"] {
        let typed = ["status", "--agent", &address];
        let said = ended(command(&[], &typed).env("DEPLOYINATOR_AGENTS", listed).spawn().unwrap()).await;
        assert_eq!(said.code, Some(0), "{listed:?}: {}", said.err);
    }
    let listed = format!("{address},");
    let said = ended(command(&[], &["status"]).env("DEPLOYINATOR_AGENTS", listed).spawn().unwrap()).await;
    assert_eq!(said.code, Some(0), "{}", said.err);
    let said = run(&[&agent], &["locks", "break"]).await;
    assert!(said.code == Some(64) && !said.err.contains("--agent"), "{}", said.err);
}

#[tokio::test]
async fn a_policy_is_read_from_standard_input_and_what_it_changes_is_told() {
    let agent = agent().await;
    let agents = [agent.address().to_string()];
    let utf16: Vec<u8> = "\u{feff}soak = \"300ms\"\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for saved in [&b"\xef\xbb\xbfsoak = \"300ms\"\r\n"[..], &utf16] {
        let mut child =
            command(&agents, &["policy", "set", "-", "web"]).stdin(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(saved).await.unwrap();
        let said = ended(child).await;
        assert_eq!(said.code, Some(0), "{}", said.err);
        contains(&said, &["soak: ", "→ \"300ms\""]);
    }
    let asked = asked(&agent);
    let soaks = |asked: &Operation| matches!(asked, Operation::SetPolicy(set) if set.policy.as_ref().unwrap().soak_ms == Some(300));
    assert!(asked.len() == 2 && asked.iter().all(soaks), "{asked:?}");
}

#[tokio::test]
async fn a_status_without_a_majority_says_what_to_do() {
    let stale = Stale { reason: "no leader answers".into(), missing: vec!["h2".into(), "h3".into()] };
    let said = run(&[&with(vec![fleet::old(fleet::status(), stale)]).await], &["status"]).await;
    assert_eq!(said.code, Some(69), "{}", said.err);
    contains(&said, &["next: ", "`deployinator cluster recover --lost h2 h3 --reason WHY --dry-run`"]);
}

/// An enum value that this version does not know.
const NEWER: i32 = 99;

#[tokio::test]
async fn words_of_newer_agents_are_told_by_their_number() {
    let mut newer = fleet::status();
    let service = &mut newer.services[0];
    let active = service.active.as_mut().unwrap();
    (active.kind, active.phase.as_mut().unwrap().word) = (NEWER, NEWER + 1);
    service.hosts[0].availability = NEWER + 2;
    service.hosts[1].change.as_mut().unwrap().phase = NEWER + 3;
    let agent = with(vec![newer]).await;
    let said = run(&[&agent], &["status"]).await;
    assert_eq!(said.code, Some(0), "{}{}", said.out, said.err);
    contains(&said, &["99 (unknown", "100 (unknown", "101 (unknown", "102 (unknown"]);
    let said = run(&[&agent], &["status", "--output", "json"]).await;
    assert_eq!(said.code, Some(0), "{}{}", said.out, said.err);
    contains(&said, &[r#""why":"99""#, r#""state":"100""#, r#""availability":"101""#, r#""phase":"102""#]);

    let preview = PreviewPushResponse { end: NEWER, exit_code: 77, ..fleet::preview() };
    let agent = FakeAgent::start(Script { preview: Some(Ok(preview)), ..Script::default() }).await;
    let said = run(&[&agent], &["push", ".", "web", "--dry-run"]).await;
    assert_eq!(said.code, Some(1), "a code that is not known is a failure: {}{}", said.out, said.err);
    contains(&said, &["would end: 99 (unknown"]);
    let said = run(&[&agent], &["push", ".", "web", "--dry-run", "--output", "json"]).await;
    assert_eq!(said.code, Some(1), "{}{}", said.out, said.err);
    contains(&said, &[r#""exit_code":1,"#]);
}

#[tokio::test]
async fn pushing_what_runs_says_so_and_names_nothing_to_follow() {
    let release = Some(fleet::release("dir-1111"));
    let script = || Script {
        push: Some(Ok(PushResponse { rollout: 30, joined: true, release: release.clone(), after: None })),
        status: Some(Ok(fleet::status())),
        ..Script::default()
    };
    let said = run(&[&FakeAgent::start(script()).await], &["push", ".", "web"]).await;
    assert_eq!(said.code, Some(0), "{}", said.err);
    contains(&said, &["web already runs dir-1111: r30 has completed"]);
    assert!(!said.out.contains("follow it"), "{}", said.out);
    let under_way = Script {
        push: Some(Ok(PushResponse { rollout: 42, joined: true, release: release.clone(), after: None })),
        ..script()
    };
    let said = run(&[&FakeAgent::start(under_way).await], &["deploy", ".", "web"]).await;
    contains(&said, &["joined rollout r42", "follow it: `deployinator watch r42 --service web`"]);
}
