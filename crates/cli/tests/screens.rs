//! Output for an unhealthy fleet: commands can be copied at 80 columns, and short ids are printed
//! and accepted.

use std::{env, process::Stdio};

use api::{
    Operation,
    fake::{FakeAgent, Script},
    v1::{self, Availability, HostStatus, Quarantine, ServiceStatus, StatusResponse},
};
use model::planner::{Hold, HoldReason};
use tokio::process::Command;

use crate::support::{
    fleet,
    operators::{agent_with_statuses, assert_contains, operations},
    run, wait_for_exit,
};

/// Full ids and their short forms.
const DIR: (&str, &str) = ("dir-0123456789abcdef0123456789abcdef01234567", "dir-01234567");
const NIX: (&str, &str) = ("mxgjd2a4zyan9szh09sv6kyxp21zyv6h-web-1.2", "mxgjd2-web-1.2");
const CLUSTER: (&str, &str) = ("c1-88dd8c7e-786f-4d77-a20c-e09a4f66a8b4", "c1-88dd8c7e ");

/// Standard output and error of a command on a terminal of 80 columns, which util-linux's `script`
/// provides.
pub(crate) async fn on_terminal(agent: &FakeAgent, arguments: &[&str]) -> String {
    let input = format!("stty cols 80 rows 50 && \"$PROGRAM\" {}", arguments.join(" "));
    let mut script = Command::new("script");
    script
        .args(["-q", "-c", &input, "/dev/null"])
        .env_clear()
        .envs(env::vars().filter(|(name, _)| name == "PATH"));
    script.env("PROGRAM", env!("CARGO_BIN_EXE_deployinator")).env("NO_COLOR", "1");
    script.env("DEPLOYINATOR_AGENTS", agent.address().to_string());
    script.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
    wait_for_exit(script.spawn().expect("failed to start `script`")).await.out.replace('\r', "")
}

pub(crate) fn hold(why: HoldReason) -> v1::Hold {
    let hold = Hold {
        service: "web".parse().unwrap(),
        rollout: None,
        abortable: true,
        restartable: false,
        needs_person: false,
        why,
    };
    v1::Hold {
        name: hold.why.name().into(),
        text: hold.why.to_string(),
        ends_when: api::render_advice(&hold.ends_when()),
        host: hold.why.host().map(ToString::to_string),
        ..v1::Hold::default()
    }
}

/// A rollout that is halted on a quarantined release, with a silent host.
fn unhealthy_status(release: &str) -> StatusResponse {
    let mut status = StatusResponse { cluster: CLUSTER.0.into(), ..fleet::status() };
    let service = &mut status.services[0];
    service.quarantine = vec![Quarantine {
        release: release.into(),
        reason: "failed".into(),
        ..Quarantine::default()
    }];
    service.migrations[1].release = release.into();
    service.hosts[0].trouble = format!("{release} is not staged");
    service.holds = vec![
        hold(HoldReason::Halted {
            reason: "failed on h1".into(),
            quarantined: Some(release.parse().unwrap()),
            may_retry: false,
        }),
        hold(HoldReason::HostSilent { host: "h2".parse().unwrap(), holds_slot: true }),
    ];
    status
}

#[tokio::test]
#[ignore = "needs script(1)"]
async fn at_80_columns_each_suggested_command_is_alone_on_one_line() {
    let agent = agent_with_statuses(vec![unhealthy_status(DIR.0)]).await;
    let cases: [(&[&str], &str); 6] = [
        (&["status"], "deployinator quarantine lift dir-01234567 --service web --reason WHY"),
        (&["status"], "deployinator locks break h2 --service web --reason WHY"),
        (&["status"], "deployinator hosts admit h4"),
        (&["locks", "list"], "deployinator hosts remove h2 --reason WHY"),
        (&["pause"], "deployinator abort --service web"),
        (&["locks", "break", "h9", "--reason", "x"], "deployinator locks list --service web"),
    ];
    for (arguments, suggested) in cases {
        let screen = on_terminal(&agent, arguments).await;
        println!("$ {arguments:?}\n{screen}");
        assert!(
            screen.lines().any(|line| line.trim_start() == suggested),
            "no {suggested:?} in\n{screen}"
        );
        assert!(!screen.contains("`deployinator"), "{screen}");
        assert!(screen.lines().all(|line| line.chars().count() <= 80), "{screen}");
    }
}

#[tokio::test]
#[ignore = "needs script(1)"]
async fn command_wider_than_terminal_is_not_wrapped() {
    let screen = on_terminal(
        &agent_with_statuses(vec![unhealthy_status(DIR.0)]).await,
        &["migration", "show"],
    )
    .await;
    let suggested = "deployinator migration resolve dir-01234567 succeeded|failed|retry --service web --reason WHY";
    assert!(screen.lines().any(|line| line == suggested), "{screen}");
}

#[tokio::test]
#[ignore = "needs script(1)"]
async fn ids_are_short_in_text_and_whole_in_json() {
    for (full, short) in [DIR, NIX] {
        let agent = agent_with_statuses(vec![unhealthy_status(full)]).await;
        for arguments in [&["status"][..], &["quarantine", "list"], &["migration", "show"]] {
            for text in [run(&[&agent], arguments).await.out, on_terminal(&agent, arguments).await]
            {
                assert!(text.contains(short) && !text.contains(full), "{text}");
            }
            let json = run(&[&agent], &[arguments, &["--output", "json"]].concat()).await.out;
            assert!(json.contains(full) && !json.contains(&format!("\"{short}\"")), "{json}");
        }
        assert_contains(&run(&[&agent], &["status"]).await, &[CLUSTER.1]);
        assert_contains(&run(&[&agent], &["status", "--output", "json"]).await, &[CLUSTER.0]);
    }
}

#[tokio::test]
async fn a_printed_id_is_accepted() {
    for (full, short) in [DIR, NIX] {
        let mut history = fleet::history();
        history.rollouts[0].target = Some(fleet::release(full));
        let agent = FakeAgent::start(Script {
            status: Some(Ok(unhealthy_status(full))),
            history,
            ..Script::default()
        })
        .await;
        for input in [&["quarantine", "lift", short][..], &["migration", "resolve", short, "retry"]]
        {
            let output = run(&[&agent], &[input, &["--reason", "fixed", "--yes"]].concat()).await;
            assert_eq!(output.code, Some(0), "{}", output.err);
            assert!(
                !output.out.contains(full) && !output.err.contains(full),
                "{}{}",
                output.out,
                output.err
            );
        }
        let received = operations(&agent);
        let [Operation::ReleaseQuarantine(lifted), Operation::ResolveMigration(resolved)] =
            &received[..]
        else {
            panic!("{received:?}")
        };
        assert_eq!([&lifted.release, &resolved.release], [full; 2]);
        assert_contains(&run(&[&agent], &["migration", "show", short]).await, &["result unknown"]);
        assert_contains(
            &run(&[&agent], &["rollback", "--to", short, "--dry-run", "--output", "json"]).await,
            &[full],
        );
    }
}

#[tokio::test]
async fn logs_accept_short_id_of_pruned_release() {
    let agent = FakeAgent::start(Script { logs: [vec![]].into(), ..Script::default() }).await;
    run(&[&agent], &["logs", "web", "--release", NIX.1]).await;
    let sent = agent.script().logs_requests[0].release.clone().unwrap();
    assert!(!sent.is_empty() && NIX.0.starts_with(&sent), "{sent}");
}

#[tokio::test]
async fn degraded_service_without_hold_suggests_commands() {
    let host = |name: &str, availability: Availability| HostStatus {
        host: name.into(),
        availability: availability.into(),
        current: Some(fleet::release("dir-1111")),
        ..HostStatus::default()
    };
    let silent = HostStatus { silent_ms: Some(40_000), ..host("h2", Availability::Unknown) };
    let hosts = vec![host("h1", Availability::In), silent, host("h3", Availability::Out)];
    let completed = Some(fleet::release("dir-1111"));
    let service =
        ServiceStatus { service: "web".into(), hosts, completed, ..ServiceStatus::default() };
    let mut status = StatusResponse { services: vec![service], ..fleet::status() };
    let output = run(&[&agent_with_statuses(vec![status.clone()]).await], &["status"]).await;
    assert_contains(
        &output,
        &[
            "needs action: h2 is unreachable",
            "needs action: web is failing on h3",
            "`deployinator hosts remove h2 --reason WHY`",
            "`deployinator logs --service web --host h3`",
        ],
    );
    status.services[0].hosts.truncate(1);
    let output = run(&[&agent_with_statuses(vec![status]).await], &["status"]).await;
    assert!(
        output.out.contains("web  running dir-1111") && !output.out.contains("needs action"),
        "{}",
        output.out
    );
}

#[tokio::test]
#[ignore = "needs script(1)"]
async fn truncated_follow_screen_keeps_actionable_holds() {
    let mut tall = unhealthy_status(DIR.0);
    let quiet =
        |number| ServiceStatus { service: format!("app{number}"), ..ServiceStatus::default() };
    tall.services.splice(0..0, (0..60).map(quiet));
    let agent = crate::follow::scripted_agent(vec![tall, fleet::status()]).await;
    let output = on_terminal(&agent, &["status", "--follow", "--details"]).await;
    let [_, tall, small] = output.split("\x1b[H").collect::<Vec<_>>()[..] else {
        panic!("{output}")
    };
    assert_eq!(tall.lines().count(), 50, "{tall}");
    assert!(tall.lines().nth(1).unwrap().starts_with("web  "), "{tall}");
    for expected in
        ["needs action: halted", "deployinator abort --service web", "app0", "shortened to fit"]
    {
        assert!(tall.contains(expected), "no {expected:?} in {tall}");
    }
    assert!(small.contains("rollout slots") && !small.contains("shortened"), "{small}");
}
