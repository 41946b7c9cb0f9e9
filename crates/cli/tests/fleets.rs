//! Saved fleets.

use std::{fs, path::Path};

use api::{fake::FakeAgent, v1::StatusResponse};

use crate::support::{
    Output, command, fleet,
    operators::{agent, agent_with_statuses, assert_contains},
    wait_for_exit,
};

/// Runs the CLI with the given `HOME`, and no agents in the environment.
async fn run_in(home: &Path, arguments: &[&str]) -> Output {
    wait_for_exit(command(&[], arguments).env("HOME", home).spawn().unwrap()).await
}

async fn add_fleet(home: &Path, name: &str, agent: &FakeAgent) {
    let output =
        run_in(home, &["fleets", "add", name, "--agent", &agent.address().to_string()]).await;
    assert_eq!(output.code, Some(0), "{}", output.err);
}

#[tokio::test]
async fn fleet_is_selected_by_name_or_default() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let prod = agent().await;
    let other = agent().await;
    assert!(run_in(home, &["fleets", "list"]).await.out.contains("no fleets are saved"));
    add_fleet(home, "prod", &prod).await;
    let by_name = run_in(home, &["--fleet", "prod", "status"]).await;
    assert_eq!(by_name.code, Some(0), "{}", by_name.err);

    assert_eq!(run_in(home, &["fleets", "use", "prod"]).await.code, Some(0));
    let unnamed = run_in(home, &["status"]).await.out;
    assert!(unnamed.starts_with("fleet prod  "), "{unnamed}");
    assert!(unnamed.contains("`deployinator "), "{unnamed}");
    let suggested = unnamed.replace("`deployinator ", "`deployinator --fleet prod ");
    assert_eq!(by_name.out, suggested, "hints should name the selected fleet");
    let json = run_in(home, &["--fleet", "prod", "status", "--output", "json"]).await.out;
    assert!(json.contains(r#""command":"deployinator --fleet prod "#), "{json}");
    let list = run_in(home, &["fleets", "list", "--output", "json"]).await;
    let expected =
        format!(r#"{{"fleets":[{{"agents":["{}"],"name":"prod","used":true}}]}}"#, prod.address());
    assert_eq!(list.out.trim(), expected);

    // `--agent` and the environment take precedence over the default fleet.
    drop(prod);
    let listed =
        command(&[other.address().to_string()], &["status"]).env("HOME", home).spawn().unwrap();
    assert_eq!(wait_for_exit(listed).await.code, Some(0));
    let named = ["status", "--agent", &other.address().to_string()];
    assert_eq!(run_in(home, &named).await.code, Some(0));
    assert_eq!(run_in(home, &[&["--fleet", "prod"], &named[..]].concat()).await.code, Some(0));

    assert_eq!(run_in(home, &["fleets", "remove", "prod"]).await.code, Some(0));
    let gone = run_in(home, &["--fleet", "prod", "status"]).await;
    assert_eq!(gone.code, Some(64));
    assert!(gone.err.contains("unknown fleet \"prod\"; known fleets: none"), "{}", gone.err);
    assert!(
        !home.join(".config/deployinator/fleet").exists(),
        "the fleet is no longer the default"
    );
}

#[tokio::test]
async fn fleet_can_be_replaced_and_bad_file_gets_hint() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let prod = agent().await;
    add_fleet(home, "prod", &prod).await;
    for (arguments, code, message) in [
        (&["fleets", "add", "test"][..], 64, "--agent is required"),
        (&["fleets", "add", "../test", "--agent", "h9"], 64, "must be at most 63 letters"),
        (&["fleets", "use", "test"], 64, "known fleets: prod"),
    ] {
        let output = run_in(home, arguments).await;
        assert_eq!(output.code, Some(code), "{arguments:?}: {}", output.err);
        assert!(output.err.contains(message), "{arguments:?}: {}", output.err);
    }
    assert_eq!(run_in(home, &["fleets", "use", "prod"]).await.code, Some(0));
    fs::write(home.join(".config/deployinator/fleets/prod.json"), "{").unwrap();
    let broken = run_in(home, &["status"]).await;
    assert_eq!(broken.code, Some(64));
    assert!(
        broken.err.contains("`deployinator fleets add prod --agent ADDRESS`"),
        "{}",
        broken.err
    );
    assert_eq!(run_in(home, &["explain"]).await.code, Some(0), "no agent should be contacted");
    assert_contains(&run_in(home, &["fleets", "list"]).await, &["prod", "default"]);
    add_fleet(home, "prod", &prod).await;
    assert_eq!(run_in(home, &["status"]).await.code, Some(0), "the fleet is still the default");

    let without_home = wait_for_exit(command(&[], &["fleets", "list"]).spawn().unwrap()).await;
    assert_eq!(without_home.code, Some(64), "{}", without_home.err);
}

#[tokio::test]
async fn advice_names_the_fleet_that_has_failed() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let leaderless = StatusResponse {
        stale: true,
        stale_reason: "no leader answers; no answer from h2, h3".into(),
        missing: vec!["h2".into(), "h3".into()],
        ..fleet::status()
    };
    let staging = agent_with_statuses(vec![leaderless]).await;
    let current = StatusResponse { fleet_level: 3, ..fleet::status() };
    let prod = agent_with_statuses(vec![current]).await;
    add_fleet(home, "staging", &staging).await;
    add_fleet(home, "prod", &prod).await;

    for format in ["text", "json"] {
        let line =
            format!("--fleet prod --output {format} push --from-fleet staging --service web");
        let output = run_in(home, &line.split(' ').collect::<Vec<_>>()).await;
        let text = output.out + &output.err;
        assert_eq!(output.code, Some(69), "{text}");
        assert!(text.contains("deployinator --fleet staging cluster recover"), "{text}");
        assert!(!text.contains("--fleet prod"), "{text}");
    }

    let frozen =
        run_in(home, &["--fleet", "prod", "freeze", "--reason", "x", "--output", "json"]).await;
    assert!(frozen.out.contains("deployinator --fleet prod thaw"), "{}{}", frozen.out, frozen.err);
}
