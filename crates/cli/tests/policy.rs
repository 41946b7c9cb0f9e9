//! The warnings and the confirmation of `policy set`.

use std::{io::ErrorKind, process::Stdio};

use api::{Operation, fake::FakeAgent, v1};
use tempfile::NamedTempFile;
use tokio::{io::AsyncWriteExt as _, process::Command};

use crate::{
    gates,
    support::{
        Output,
        operators::{agent_with_statuses, assert_contains, operations},
        run, wait_for_exit,
    },
};

/// Returns an agent whose service has the gate `review` and two alarms, and a policy file that
/// contains `text`.
async fn gated_agent_and_file(text: &str) -> (FakeAgent, NamedTempFile) {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    (agent_with_statuses(vec![gates::status(&[])]).await, file)
}

/// Runs the CLI on a terminal. `None` if `script` is not installed.
pub(crate) async fn on_terminal(agent: &FakeAgent, arguments: &str, input: &str) -> Option<Output> {
    let line = format!("'{}' {arguments}", env!("CARGO_BIN_EXE_deployinator"));
    let mut script = Command::new("script");
    script
        .args(["-qec", &line, "/dev/null"])
        .env_clear()
        .env("DEPLOYINATOR_AGENTS", agent.address().to_string());
    let mut child =
        match script.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn() {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                eprintln!("skipped: this machine has no `script`");
                return None;
            }
            spawned => spawned.unwrap(),
        };
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(input.as_bytes()).await.unwrap();
    Some(wait_for_exit(child).await)
}

#[tokio::test]
async fn ambiguous_window_warns_and_prints_its_hours() {
    let (agent, file) =
        gated_agent_and_file("[[gate]]\nname = 'office'\nopen = ['Mon-Fri', '09:00-17:00']").await;
    let path = file.path().to_str().unwrap();
    let warning = "gate office: \"09:00-17:00\" applies to every day";
    let set = run(&[&agent], &["policy", "set", path]).await;
    assert!(set.code == Some(0) && set.err.contains(warning), "{}", set.err);
    assert_contains(
        &set,
        &["gate office is open Mon-Fri all day, Sat-Sun 09:00-17:00 in UTC (136h a week)"],
    );
    let release = tempfile::tempdir().unwrap();
    let pushed =
        run(&[&agent], &["push", release.path().to_str().unwrap(), "--policy", path]).await;
    assert!(pushed.err.contains(warning), "{}", pushed.err);
}

#[tokio::test]
async fn empty_policy_lists_removed_gates_and_alarms() {
    let (agent, file) = gated_agent_and_file("# the policy of web\n").await;
    let output =
        run(&[&agent], &["policy", "set", file.path().to_str().unwrap(), "--output", "json"]).await;
    assert_eq!((output.code, operations(&agent).len()), (Some(0), 1), "{}", output.err);
    assert!(
        output.err.contains("removes from web: gate review, alarm errors, alarm odd"),
        "{}",
        output.err
    );
}

#[tokio::test]
#[ignore = "needs script(1)"]
async fn a_push_asks_before_an_empty_policy_removes_gates() {
    let (agent, file) = gated_agent_and_file("").await;
    let arguments = format!(
        "push s3://releases/{}.tar.zst web --policy {}",
        "0".repeat(64),
        file.path().display()
    );
    let Some(output) = on_terminal(&agent, &arguments, "no\n").await else { return };
    assert_eq!((output.code, agent.script().pushed.len()), (Some(5), 0), "{}", output.out);
    assert!(output.out.contains("removes from web: gate review"), "{}", output.out);
}

#[tokio::test]
#[ignore = "needs script(1)"]
async fn empty_policy_on_standard_input_is_confirmed_on_the_terminal() {
    let (agent, file) = gated_agent_and_file("").await;
    let arguments = format!("policy set - < {}", file.path().display());
    let Some(output) = on_terminal(&agent, &arguments, "no\n").await else { return };
    assert_eq!((output.code, operations(&agent).len()), (Some(5), 0), "{}", output.out);
}

#[tokio::test]
#[ignore = "needs script(1)"]
async fn empty_policy_asks_before_it_turns_off_a_probation() {
    let (agent, file) = gated_agent_and_file("").await;
    if let Some(Ok(status)) = &mut agent.script().status {
        let policy = model::policy::Policy::default();
        status.services[0].policy = Some(v1::Policy { probation_ms: 300_000, ..policy.into() });
    }
    let arguments = format!("policy set {}", file.path().display());
    let Some(output) = on_terminal(&agent, &arguments, "no\n").await else { return };
    assert_eq!((output.code, operations(&agent).len()), (Some(5), 0), "{}", output.out);
    assert!(output.out.contains("turn off the probation"), "{}", output.out);
}

#[tokio::test]
#[ignore = "needs script(1)"]
async fn on_a_terminal_removing_a_gate_needs_confirmation() {
    for (text, option, input, code) in [
        ("", "", "no\n", 5),
        ("", "", "yes\n", 0),
        ("", "--yes", "", 0),
        ("canary = 1", "", "no\n", 5),
        (gates::POLICY, "", "", 0),
    ] {
        let (agent, file) = gated_agent_and_file(text).await;
        let arguments = format!("policy set {} {option}", file.path().display());
        let Some(output) = on_terminal(&agent, &arguments, input).await else { return };
        assert_eq!(output.code, Some(code), "{}", output.out);
        assert_eq!(output.out.contains("type yes"), !input.is_empty(), "{}", output.out);
        assert_eq!(operations(&agent).len(), usize::from(code == 0));
    }
}

fn policies_set(agent: &FakeAgent) -> Vec<(String, v1::Policy)> {
    let policy = |operation| match operation {
        Operation::SetPolicy(it) => (it.service, it.policy.unwrap()),
        other => panic!("{other:?}"),
    };
    operations(agent).into_iter().map(policy).collect()
}

#[tokio::test]
async fn setting_one_key_keeps_the_others() {
    let (agent, _) = gated_agent_and_file("").await;
    for (setting, code) in [
        ("deadlines.healthy=7s", 0),
        ("canary=3", 0),
        ("sook=1s", 64),
        ("soak=", 64),
        ("gate.name=x", 64),
    ] {
        let output = run(&[&agent], &["policy", "set", setting]).await;
        assert_eq!(output.code, Some(code), "{setting}: {}", output.err);
    }

    let before = gates::status(&[]).services[0].effective_policy();
    let expected = [
        v1::Policy { healthy_deadline_ms: Some(7000), ..before.clone() },
        v1::Policy { canary: Some(3), ..before },
    ];
    assert_eq!(policies_set(&agent), expected.map(|policy| ("web".to_owned(), policy)));
}

#[tokio::test]
async fn each_shown_policy_returns_to_its_service() {
    let mut status = gates::status(&[]);
    status.services.push(v1::ServiceStatus { service: "worker".into(), ..Default::default() });
    let [web, worker] = [0, 1]
        .map(|at| (status.services[at].service.clone(), status.services[at].effective_policy()));
    let agent = agent_with_statuses(vec![status]).await;
    let file = NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    std::fs::write(path, run(&[&agent], &["policy", "show"]).await.out).unwrap();

    run(&[&agent], &["policy", "set", path]).await;
    run(&[&agent], &["policy", "set", path, "worker"]).await;
    assert_eq!(run(&[&agent], &["policy", "set", path, "blog"]).await.code, Some(64));
    assert_eq!(policies_set(&agent), [web, worker.clone(), worker]);
}

#[tokio::test]
async fn output_of_a_failed_show_is_not_a_policy() {
    let refusing = agent_with_statuses(vec![gates::status(&[])]).await;
    refusing.script().statuses.clear();
    refusing.script().status = Some(Err(api::refusal::rejected("no", None)));
    let (agent, file) =
        gated_agent_and_file(&run(&[&refusing], &["policy", "show"]).await.out).await;

    let output = run(&[&agent], &["policy", "set", file.path().to_str().unwrap()]).await;
    assert_eq!((output.code, operations(&agent).len()), (Some(64), 0), "{}", output.err);
}
