//! Shortens the output of a failed program. Most runtimes print an error's message above its stack,
//! so the end alone is not enough.

use std::collections::BTreeSet;

/// Starts the line above each instance's output, if a service has several.
pub const INSTANCE_HEADING: &str = "--- instance ";

/// Stands for omitted lines.
const GAP: &str = "[...]\n";
/// How many error messages to keep. The last ones are chosen, because a chain of causes ends with
/// the root cause.
const MAX_MESSAGES: usize = 3;
/// The lines kept per message: the message and the following lines, which continue it or give its
/// location.
const MESSAGE_LINES: usize = 3;
const MAX_MESSAGE_LINE_BYTES: usize = 500;

/// Splits output into each instance's heading line and text. The heading is empty for a single
/// instance.
#[must_use]
pub fn sections(output: &str) -> Vec<(&str, String)> {
    let mut sections: Vec<(&str, String)> = Vec::new();
    for line in output.split_inclusive('\n') {
        match sections.last_mut() {
            _ if line.starts_with(INSTANCE_HEADING) => sections.push((line, String::new())),
            Some((_, text)) => text.push_str(line),
            None => sections.push(("", line.to_owned())),
        }
    }
    sections
}

/// The last `count` lines of `output`, preceded by error messages from the omitted part.
#[must_use]
pub fn last_lines(output: &str, count: usize) -> String {
    let bytes: usize = output.split_inclusive('\n').rev().take(count).map(str::len).sum();
    let (above, end) = output.split_at(output.len() - bytes);
    messages(above, end) + end
}

/// Shortens `output` to at most `limit` bytes: its end, preceded by error messages from the omitted
/// part.
#[must_use]
pub fn last_bytes(output: &str, limit: usize) -> String {
    let (above, end) = split_end(output, limit);
    if messages(above, end).is_empty() {
        return end.to_owned();
    }
    let (above, end) = split_end(output, limit / 2);
    let messages = messages(above, end);
    format!("{}{end}", split_end(&messages, limit - end.len()).1)
}

/// Splits off at most `limit` bytes at the end: whole lines, unless the last one is longer.
fn split_end(text: &str, limit: usize) -> (&str, &str) {
    let earliest = text.ceil_char_boundary(text.len().saturating_sub(limit));
    let line_start = (earliest..text.len()).find(|&at| at == 0 || text.as_bytes()[at - 1] == b'\n');
    text.split_at(line_start.unwrap_or(earliest))
}

/// The last error messages in `above` that `end` does not repeat.
fn messages(above: &str, end: &str) -> String {
    let lines: Vec<&str> = above.lines().collect();
    let mut seen: BTreeSet<&str> = end.lines().collect();
    let next =
        |at: usize| lines.get(at + 1).copied().or_else(|| end.lines().next()).unwrap_or_default();
    let kept: BTreeSet<usize> = (0..lines.len())
        .rev()
        .filter(|&at| is_message(lines[at], next(at)) && seen.insert(lines[at]))
        .take(MAX_MESSAGES)
        .flat_map(|at| at..lines.len().min(at + MESSAGE_LINES))
        .collect();
    let mut text = String::new();
    for &at in &kept {
        let line = lines[at];
        text.push_str(&line[..line.floor_char_boundary(MAX_MESSAGE_LINE_BYTES)]);
        text.push_str(if line.len() > MAX_MESSAGE_LINE_BYTES { GAP } else { "\n" });
        if at + 1 < lines.len() && !kept.contains(&(at + 1)) {
            text.push_str(GAP);
        }
    }
    text
}

fn is_message(line: &str, next: &str) -> bool {
    // Go, Elixir, Java and Node.js.
    const STARTS: [&str; 5] = ["panic: ", "fatal error: ", "** (", "Caused by:", "[cause]: "];
    // Rust, PHP, and the usual names of error types.
    const PARTS: [&str; 7] = [
        " panicked at ",
        "Fatal error: ",
        "Parse error: ",
        "Error: ",
        "Error [",
        "Error)",
        "Exception: ",
    ];
    const FRAME_STARTS: [&str; 2] = ["at ", "from "];

    if STARTS.iter().any(|start| line.trim_start().starts_with(start)) {
        return true;
    }
    // Frames, quoted source code and an error's properties are indented.
    let is_indented = |line: &str| line.starts_with(char::is_whitespace);
    if line.is_empty() || is_indented(line) || line == GAP.trim_end() {
        return false;
    }
    let is_above_stack =
        is_indented(next) && FRAME_STARTS.iter().any(|start| next.trim_start().starts_with(start));
    let is_ruby = line.contains(":in ") && line.contains("': ");
    is_above_stack || is_ruby || PARTS.iter().any(|part| line.contains(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The start of a crash with the message "no database", and one frame of its stack.
    const CRASHES: [(&str, &str); 10] = [
        (
            "Error: no database\nRequire stack:\n- /app/a.js",
            "    at load (node:internal/loader:1:2)",
        ),
        ("error: no database\n    at parse (/app/pg.js:1:2) {", "  onError: undefined,"),
        ("    connect()\nRuntimeError: no database", "[INFO] Worker exiting"),
        ("Exception in thread \"main\" a.Fault: no database", "\tat a.Main.run(Main.java:3)"),
        ("Caused by: java.io.IOException: no database", "\tat a.Main.run(Main.java:3)"),
        (
            "a.rb:1:in 'run': no database (PG::ConnectionBad)\nIs it up?\n",
            "\tfrom a.rb:2:in 'main'",
        ),
        ("panic: no database\n", "goroutine 1 [running]:\nmain.run()\n\t/app/main.go:5 +0x1d\n"),
        ("thread 'main' panicked at a.rs:1:2:\nno database", "   1: a::run\n        at ./a.rs:1:2"),
        ("    ** (RuntimeError) no database", "        (shop 0.1.0) lib/shop.ex:5: Shop.start/2"),
        ("PHP Fatal error:  Uncaught Oops: no database\nStack trace:", "#0 /app/a.php(3): run()"),
    ];

    #[test]
    fn message_above_a_long_stack_is_kept_once() {
        for (start, frame) in CRASHES {
            let stack = format!("{frame}\n").repeat(500);
            let output = format!("booting\n{start}\n{stack}bye\n").repeat(2);
            let reported = last_bytes(&output, 2000);
            assert!(reported.len() <= 2000);
            for shown in [last_lines(&output, 10), last_lines(&reported, 10)] {
                assert_eq!(shown.matches("no database").count(), 1, "{shown}");
                assert!(shown.contains(GAP) && shown.ends_with("bye\n"), "{shown}");
                assert!(shown.lines().count() <= 16, "{shown}");
            }
        }
    }

    #[test]
    fn output_without_a_message_keeps_its_end() {
        assert_eq!(last_lines("a\nb\nc", 2), "b\nc");
        assert_eq!(last_bytes("aa\nbb\ncc\n", 7), "bb\ncc\n");
        assert_eq!(last_bytes("€€€", 7), "€€");
        assert_eq!(last_bytes("Error: a\n", 0), "");
    }

    #[test]
    fn short_output_is_unchanged() {
        for output in ["", "Error: a\n    at b\n"] {
            assert_eq!(last_lines(output, 2), output);
            assert_eq!(last_bytes(output, 18), output);
        }
    }
}
