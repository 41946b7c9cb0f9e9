//! A terminal, a pipe and JSON suggest the same commands.

use std::{fs, path::Path, process::Stdio};

use api::{
    fake::{FakeAgent, Script},
    v1::{self, StatusResponse},
};
use model::{
    fleet::{Refusal, Rejection},
    planner::{Hold, HoldReason, TimedHold},
};
use provision::{local::RECORD_FILE, saved_fleets::Fleets};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Command,
};

use crate::support::{command, fleet, wait_for_exit};

const PREFIX: &str = "deployinator --fleet prod ";

/// Saves the agent as the fleet `prod`, as if `setup` had created it.
async fn save_fleet(config: &Path, agent: &FakeAgent) {
    let mut add = command(&[], &["fleets", "add", "prod", "--agent", &agent.address().to_string()]);
    let added = wait_for_exit(add.env("XDG_CONFIG_HOME", config).spawn().unwrap()).await;
    assert_eq!(added.code, Some(0), "{}", added.err);

    let folder = Fleets::at(config).setup_folder("prod");
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join(RECORD_FILE), "{}").unwrap();
}

/// Checks that each kind of output contains `expected`, and suggests nothing with `wrong`.
async fn assert_advice(script: Script, arguments: &str, expected: &str, wrong: &str) {
    let agent = FakeAgent::start(script).await;
    let config = tempfile::tempdir().unwrap();
    save_fleet(config.path(), &agent).await;

    let program = format!("\"$PROGRAM\" --fleet prod {arguments} 2>&1");
    for line in [
        format!("stty cols 40 rows 50 && {program}"),
        format!("stty cols 80 rows 50 && {program}"),
        format!("{program} | cat"),
        format!("{program} --output json | cat"),
    ] {
        let mut terminal = Command::new("script");
        terminal.args(["-q", "-c", &line, "/dev/null"]).env_clear();
        terminal.envs(std::env::vars().filter(|(name, _)| name == "PATH"));
        terminal.env("PROGRAM", env!("CARGO_BIN_EXE_deployinator")).env("NO_COLOR", "1");
        terminal.env("XDG_CONFIG_HOME", config.path());
        terminal.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
        let text = without_remedies(wait_for_exit(terminal.spawn().unwrap()).await.out);

        assert!(text.contains(expected), "{line}:\n{text}");
        assert!(!text.contains(wrong), "{line}:\n{text}");
        assert!(!text.contains("prod --fleet"), "{line}:\n{text}");
    }
}

/// The command of a remedy in JSON is no advice: it stands for the API call beside it.
fn without_remedies(mut text: String) -> String {
    while let Some(start) = text.find(r#""command":""#) {
        let end = start + text[start..].find(r#"","#).unwrap();
        text.replace_range(start..end, "");
    }
    text
}

fn with_hold(why: HoldReason, needs_person: bool) -> Script {
    let service = "web".parse().unwrap();
    let hold =
        Hold { service, rollout: None, abortable: true, restartable: false, needs_person, why };
    let timed = TimedHold { hold, lasted: std::time::Duration::ZERO, ends_in: None };
    let mut status = fleet::status();
    status.services[0].holds = vec![v1::Hold::from(&timed)];
    with_status(status)
}

fn with_status(status: StatusResponse) -> Script {
    Script { status: Some(Ok(status)), ..Script::default() }
}

#[tokio::test]
async fn dead_host_is_recovered() {
    for arguments in ["status", "status --details", "locks list"] {
        let silent = HoldReason::HostSilent { host: "h2".parse().unwrap(), holds_slot: true };
        let expected = format!("{PREFIX}recover --lost h2");
        assert_advice(with_hold(silent, true), arguments, &expected, "hosts remove").await;
    }
}

#[tokio::test]
async fn followed_status_names_the_fleet_and_keeps_each_remedy_a_single_call() {
    let silent = HoldReason::HostSilent { host: "h2".parse().unwrap(), holds_slot: true };
    let agent = FakeAgent::start(with_hold(silent, true)).await;
    let config = tempfile::tempdir().unwrap();
    save_fleet(config.path(), &agent).await;

    let mut follow = command(&[], &["--fleet", "prod", "status", "--follow", "--output", "json"]);
    let mut child =
        follow.env("XDG_CONFIG_HOME", config.path()).kill_on_drop(true).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let line = lines.next_line().await.unwrap().unwrap();

    assert!(line.contains(&format!("`{PREFIX}recover --lost h2`")), "{line}");
    assert!(line.contains(&format!(r#""command":"{PREFIX}hosts remove h2"#)), "{line}");
}

#[tokio::test]
async fn refusal_recovers_only_a_dead_host() {
    let (service, host) = ("web".parse().unwrap(), "h2".parse::<model::HostId>().unwrap());
    let dead = Rejection::DataInUse { service, host: host.clone() };
    for (rejection, expected, wrong) in [
        (dead, "recover --lost h2", "hosts remove"),
        (Rejection::AdmittedBelowFloor { host }, "hosts remove h2 --reason WHY", "recover"),
    ] {
        let refusal = Some(api::refusal::refused(&rejection.into()));
        let script = Script { refusal, ..with_status(fleet::status()) };
        assert_advice(script, "resume web", &format!("{PREFIX}{expected}"), wrong).await;
    }
}

#[tokio::test]
async fn stored_refusal_rolls_back_all_services() {
    let mut status = StatusResponse { fleet_level: 7, ..fleet::status() };
    let web = &mut status.services[0];
    web.rollback_target.clone_from(&web.completed);
    web.database = Some(v1::Database { partners: vec!["worker".into()], ..Default::default() });
    let worker = v1::ServiceStatus { service: "worker".into(), ..web.clone() };
    status.services.push(worker);

    let stored = "dir-1111 is the current release or is being rolled out; \
                  use `deployinator rollback --quarantine --service web --reason WHY`";
    let refusal = Some(api::refusal::refused(&Refusal::NotNow(stored.into())));
    assert_advice(
        Script { refusal, history: fleet::history(), ..with_status(status) },
        "quarantine add dir-1111 --service web --reason bad",
        &format!("{PREFIX}rollback --service web --service worker --quarantine --reason WHY"),
        "--quarantine --service",
    )
    .await;
}

#[tokio::test]
async fn notice_names_the_fleet() {
    let text = "cannot overlap; run `deployinator policy set beside=false web`".to_owned();
    let notices = vec![v1::Notice { hosts: vec!["h1".into()], text }];
    let script = with_status(StatusResponse { notices, ..fleet::status() });
    let expected = format!("{PREFIX}policy set beside=false web");
    assert_advice(script, "status", &expected, "deployinator policy").await;
}

#[tokio::test]
async fn healthy_host_is_not_called_dead() {
    let out = vec![("h1".parse().unwrap(), "about to begin".into())];
    let script = with_hold(HoldReason::BudgetSpent { out, limit: 1 }, false);
    assert_advice(script, "status --details", "max_unavailable", "h1 --reason").await;
}
