//! A shell script stands in for a test program. The name of a test says what it does, and each run is noted in a file.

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
    let programs = [Program::of("fake", dir.path(), tests)];
    let tests = programs[0].tests.iter().map(|name| Test { program: &programs[0], name }).collect();
    let result = runner.run(&Shell::new(false).unwrap(), tests).unwrap();
    let runs = fs::read_to_string(dir.path().join("runs")).unwrap().replace('\n', " ");
    match result {
        StepResult::Passed { notes } => (true, notes.join("\n"), runs),
        StepResult::Failed { report } | StepResult::TestsFailed { report, .. } => (false, report, runs),
    }
}

#[test]
fn a_missed_deadline_is_retried_once_and_reported() {
    let (passed, said, runs) = run(&runner(), &["late_once", "good"]);
    assert!(passed && said.contains("retried: fake late_once"), "{said}");
    assert_eq!(runs, "late_once good late_once ");
    let (passed, said, runs) = run(&runner(), &["late_always"]);
    assert!(!passed && said.ends_with("tests: 0 passed, 1 failed, 0 skipped"), "{said}");
    assert_eq!(runs, "late_always late_always ");
}

#[test]
fn any_other_failure_ends_the_run_though_a_second_try_would_pass() {
    let (passed, said, runs) = run(&runner(), &["wrong_once", "good"]);
    assert!(!passed && said.contains("run 2 times") && said.contains("1 tests were not started"), "{said}");
    assert_eq!(runs, "wrong_once ");
}

#[test]
fn a_test_that_aborts_exits_early_or_hangs_fails_and_hides_no_other() {
    let runner = Runner { keep_going: true, ..runner() };
    let (_, said, _) = run(&runner, &["aborts", "exits", "good"]);
    assert!(said.ends_with("tests: 1 passed, 2 failed, 0 skipped"), "{said}");
    let (passed, said, _) = run(&Runner { time_limit: Duration::from_secs(1), ..runner }, &["hangs"]);
    assert!(!passed && said.contains("ended after 1 s"), "{said}");
}

#[test]
fn a_repeat_runs_only_the_failed_tests_unless_one_is_gone() {
    let repeat = |id: &str| run(&Runner { repeat: vec![id.to_owned()], ..runner() }, &["one", "two"]).2;
    assert_eq!(repeat("fake two"), "two ");
    assert_eq!(repeat("fake renamed"), "one two ");
}

#[test]
fn a_skip_is_named_and_fails_in_ci() {
    let (passed, said, _) = run(&Runner { allows_skips: true, ..runner() }, &["skips"]);
    assert!(passed && said.contains("skipped: fake skips: no ssh-keygen"), "{said}");
    let (passed, said, _) = run(&runner(), &["skips"]);
    assert!(!passed && said.contains("every selected test must run"), "{said}");
}
