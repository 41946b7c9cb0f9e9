//! Follows the advice in a command's output.

/// The texts in backticks. A long one may be wrapped over several lines.
fn quoted(output: &str) -> impl Iterator<Item = String> {
    let unwrap = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    output.split('`').skip(1).step_by(2).map(unwrap)
}

/// The first printed command that contains `words`.
pub(super) fn command(output: &str, words: &str) -> Option<String> {
    quoted(output).find(|command| command.contains(words))
}

/// The first printed manifest line for `key`, which is in backticks or on a line of its own.
pub(super) fn manifest_line(output: &str, key: &str) -> Option<String> {
    let start = format!("{key} = ");
    let lines = output.lines().map(|line| line.trim().to_owned());
    quoted(output).chain(lines).find(|line| line.starts_with(&start))
}

/// Puts `line` into each service's table, in place of any line for the same key.
pub(super) fn with_line(manifest: &str, line: &str) -> String {
    let key = line.split_inclusive('=').next().unwrap_or(line);
    let mut lines = Vec::new();
    for old in manifest.lines().filter(|old| !old.starts_with(key)) {
        lines.push(old);
        if old.starts_with("[service.") {
            lines.push(line);
        }
    }
    lines.join("\n") + "\n"
}
