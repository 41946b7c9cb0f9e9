//! An error is not an answer: it passes no guard, and lost output is no success.

use crate::support::{
    fleet,
    operators::{agent, operations},
    run,
};

#[tokio::test]
async fn guard_without_a_status_sends_no_request() {
    for command in [
        "hosts remove h2 --reason gone --yes",
        "policy set /dev/null web",
        "start web",
        "abort web",
    ] {
        let agent = agent().await;
        agent.script().status = None;
        let output = run(&[&agent], &Vec::from_iter(command.split(' '))).await;
        assert_eq!(output.code, Some(69), "{command}: {}", output.err);
        assert!(operations(&agent).is_empty(), "{command}");
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn lost_output_fails_a_query_but_not_a_change() {
    use crate::support::{command, wait_for_exit};

    let agent = agent().await;
    for (arguments, code) in [
        ("policy show web", 1),
        ("status --output json", 1),
        ("init --schema", 1),
        ("completions bash", 1),
        ("--help", 1),
        ("pause web", 0),
    ] {
        let full = std::fs::File::create("/dev/full").unwrap();
        let words = Vec::from_iter(arguments.split(' '));
        let child = command(&[agent.address().to_string()], &words).stdout(full).spawn().unwrap();
        let output = wait_for_exit(child).await;
        assert_eq!(output.code, Some(code), "{arguments}");
        assert!(output.err.contains("write to standard output"), "{arguments}: {}", output.err);
    }
}

#[tokio::test]
async fn backup_to_dash_goes_to_standard_output() {
    let agent = agent().await;
    agent.script().backup = Some(fleet::backup());
    let output = run(&[&agent], &["cluster", "backup", "--to", "-"]).await;
    assert_eq!((output.code, output.out.into_bytes()), (Some(0), fleet::backup().1));
}
