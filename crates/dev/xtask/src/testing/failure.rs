//! Reads a failed test's output, to decide whether it may be tried again.
//!
//! Only a missed deadline is retried, because a busy machine can cause it. Any other failure under
//! load may be a race.

/// Marks a missed deadline, as an error's root cause or the start of a panic message. Matches
/// Tokio's timeout error.
const DEADLINE: &str = "deadline has elapsed";
/// The end of the message when a Tokio timeout is unwrapped.
const ELAPSED: &str = ": Elapsed(())";
/// The prefix of a line that reports a violation found before a timeout, which rules out a retry.
const NO_RETRY: &str = "no retry: ";
/// The longest summary of a failure, in words.
const SUMMARY_WORDS: usize = 60;

/// Whether a missed deadline is all that went wrong.
pub(super) fn is_missed_deadline(output: &str) -> bool {
    let lines: Vec<&str> = output.lines().collect();
    let mut panics =
        lines.windows(2).filter(|pair| is_panic(pair[0])).map(|pair| pair[1]).peekable();
    let has_panicked = panics.peek().is_some();
    if !panics.all(|message| message.starts_with(DEADLINE) || message.ends_with(ELAPSED))
        || lines.iter().any(|it| it.starts_with(NO_RETRY))
    {
        return false;
    }
    // A test that re-executes itself in a namespace prints two errors. The first error has the
    // cause.
    let mut report = lines.iter().skip_while(|line| !is_error(line));
    match report.next() {
        None => has_panicked,
        Some(first) => {
            let mut causes = report.take_while(|line| !is_error(line));
            first.strip_prefix("Error: ") == Some(DEADLINE)
                || causes.any(|line| cause(line) == DEADLINE)
        }
    }
}

/// The start of the test's own error or panic, in one line. Logs of its agents may come before it.
pub(super) fn summary(output: &str) -> String {
    let report = output.lines().skip_while(|line| !is_error(line) && !is_panic(line));
    report.flat_map(str::split_whitespace).take(SUMMARY_WORDS).collect::<Vec<_>>().join(" ")
}

fn is_panic(line: &str) -> bool {
    line.contains("thread '") && line.contains(" panicked at ")
}

fn is_error(line: &str) -> bool {
    line.starts_with("Error: ")
}

/// A line below `Caused by:`, without its number.
fn cause(line: &str) -> &str {
    line.trim_start().trim_start_matches(|c: char| c.is_ascii_digit()).trim_start_matches(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT_OUTPUT: &str = "--- h1 ---\na log\nError: waited 45s until it leads\n\nCaused by:\n    deadline has elapsed\n";
    const PANIC: &str = "\nthread 'a' (7) panicked at a.rs:1:1:\n";

    #[test]
    fn a_missed_deadline_may_be_retried() {
        for output in [
            TIMEOUT_OUTPUT,
            "Error: deadline has elapsed\n",
            "Error: the status\n\nCaused by:\n    0: waited\n    1: deadline has elapsed\n",
            &format!("{PANIC}deadline has elapsed: waited 30s for the keeper\n"),
            &format!("{PANIC}a leader: Elapsed(())\n"),
            &format!("{TIMEOUT_OUTPUT}Error: in its own namespace the test ended with 101\n"),
        ] {
            assert!(is_missed_deadline(output), "{output}");
        }
    }

    #[test]
    fn other_failures_are_not_retried() {
        for output in [
            "",
            "Error: the migration was run 2 times\n",
            "Error: requests failed: deadline has elapsed\n",
            "deadline has elapsed\nError: 1 is not 2\n",
            &format!("Error: 1 is not 2\n{TIMEOUT_OUTPUT}"),
            &format!("{PANIC}assertion failed: deadline has elapsed\n"),
            &format!("{PANIC}deadline has elapsed\nError: 1 is not 2\n"),
            &format!("{PANIC}a task has failed\n{TIMEOUT_OUTPUT}"),
            &format!("no retry: 3 requests failed\n{TIMEOUT_OUTPUT}"),
        ] {
            assert!(!is_missed_deadline(output), "{output}");
        }
    }

    #[test]
    fn the_summary_leaves_out_the_logs() {
        assert_eq!(
            summary(TIMEOUT_OUTPUT),
            "Error: waited 45s until it leads Caused by: deadline has elapsed"
        );
    }
}
