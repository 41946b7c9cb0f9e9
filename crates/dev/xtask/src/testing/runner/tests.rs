//! A shell script stands in for a test program. The name of a test says what it does, and each run
//! is noted in a file.

use std::fs;

use super::*;

const SCRIPT: &str = r#"
echo "$2" >> runs
first=$(test "$(grep -cx "$2" runs)" = 1 && echo first)
case "$2:$first" in
late_once:first | late_always:*) echo 'Error: deadline has elapsed'; exit 101 ;;
wrong_once:first) echo 'Error: the migration was run 2 times'; exit 101 ;;
aborts:*) kill -KILL $$ ;;
exits:*) exit 0 ;;
hangs:*) exec sleep 600 ;;
skips:*) echo 'skipped: no ssh-keygen' ;;
esac
echo 'test result: ok. 1 passed; 0 failed;'
"#;

fn runner() -> Runner {
    Runner {
        jobs: 1,
        wrapper: &["sh", "-c", SCRIPT],
        allows_skips: false,
        keep_going: false,
        ..Runner::new(&Run::WHOLE)
    }
}

/// Returns whether the step passed, what it printed, and which tests were started.
fn run(runner: &Runner, tests: &[&str]) -> (bool, String, String) {
    let dir = tempfile::tempdir().unwrap();
    let programs = [Program::fake("fake", dir.path(), tests)];
    let tests = programs[0].tests.iter().map(|name| Test { program: &programs[0], name }).collect();
    let result = runner.run(&Shell::new(false).unwrap(), tests).unwrap();
    let runs = fs::read_to_string(dir.path().join("runs")).unwrap().replace('\n', " ");
    match result {
        StepResult::Passed { notes } => (true, notes.join("\n"), runs),
        StepResult::Failed { report } | StepResult::TestsFailed { report, .. } => {
            (false, report, runs)
        }
    }
}

#[test]
fn a_missed_deadline_is_retried_once_and_reported() {
    let (passed, output, runs) = run(&runner(), &["late_once", "good"]);
    assert!(passed && output.contains("retried: fake late_once"), "{output}");
    assert_eq!(runs, "late_once good late_once ");
    let (passed, output, runs) = run(&runner(), &["late_always"]);
    assert!(!passed && output.ends_with("tests: 0 passed, 1 failed, 0 skipped"), "{output}");
    assert_eq!(runs, "late_always late_always ");
}

#[test]
fn other_failures_stop_the_run_without_retry() {
    let (passed, output, runs) = run(&runner(), &["wrong_once", "good"]);
    assert!(
        !passed && output.contains("run 2 times") && output.contains("1 tests were not started"),
        "{output}"
    );
    assert_eq!(runs, "wrong_once ");
}

#[test]
fn abort_early_exit_or_hang_fails_only_that_test() {
    let runner = Runner { keep_going: true, ..runner() };
    let (_, output, _) = run(&runner, &["aborts", "exits", "good"]);
    assert!(output.ends_with("tests: 1 passed, 2 failed, 0 skipped"), "{output}");
    let (passed, output, _) =
        run(&Runner { time_limit: Duration::from_secs(1), ..runner }, &["hangs"]);
    assert!(!passed && output.contains("killed after 1 s"), "{output}");
}

#[test]
fn repeat_runs_only_failed_tests_unless_renamed() {
    let repeat =
        |id: &str| run(&Runner { repeat: vec![id.to_owned()], ..runner() }, &["one", "two"]).2;
    assert_eq!(repeat("fake two"), "two ");
    assert_eq!(repeat("fake renamed"), "one two ");
}

#[test]
fn skipped_test_is_reported_and_fails_in_ci() {
    let (passed, output, _) = run(&Runner { allows_skips: true, ..runner() }, &["skips"]);
    assert!(passed && output.contains("skipped: fake skips: no ssh-keygen"), "{output}");
    let (passed, output, _) = run(&runner(), &["skips"]);
    assert!(!passed && output.contains("every selected test must run"), "{output}");
}
