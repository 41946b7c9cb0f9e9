//! Colours, wrapping and truncation of terminal text.

pub(super) use api::format::GUTTER;

use super::audience::advise;

/// The start of a suggested command.
const COMMAND: &str = "deployinator ";

/// Applies ANSI colours, if enabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Paint {
    pub(crate) colored: bool,
}

impl Paint {
    fn with(self, code: &str, text: &str) -> String {
        if self.colored { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_owned() }
    }

    pub(crate) fn good(self, text: &str) -> String {
        self.with("32", text)
    }

    pub(crate) fn bad(self, text: &str) -> String {
        self.with("31", text)
    }

    pub(crate) fn busy(self, text: &str) -> String {
        self.with("33", text)
    }

    pub(crate) fn faint(self, text: &str) -> String {
        self.with("2", text)
    }

    pub(crate) fn strong(self, text: &str) -> String {
        self.with("1", text)
    }
}

/// The display width of a text, ignoring escape sequences.
pub(crate) fn columns(text: &str) -> usize {
    let mut escaped = false;
    text.chars()
        .filter(|c| {
            match (*c, escaped) {
                ('\x1b', _) => escaped = true,
                ('m', true) => {
                    escaped = false;
                    return false;
                }
                _ => (),
            }
            !escaped
        })
        .count()
}

/// Truncates a text to `width` columns, and resets its colours.
pub(crate) fn truncate(text: &str, width: usize) -> String {
    if columns(text) <= width {
        return text.to_owned();
    }
    let mut out = String::new();
    let mut used = 0;
    let mut escaped = false;
    for c in text.chars() {
        match (c, escaped) {
            ('\x1b', _) => escaped = true,
            ('m', true) => escaped = false,
            (_, true) => (),
            _ if width <= used + 1 => break,
            _ => used += 1,
        }
        out.push(c);
    }
    out.push('…');
    if text.contains('\x1b') {
        out.push_str("\x1b[0m");
    }
    out
}

/// Wraps lines at spaces, and indents continuation lines. A suggested command or an overlong word
/// gets its own line. The commands are rendered first, because that needs whole sentences.
pub(crate) fn wrap(text: &str, width: Option<usize>, indent: usize) -> String {
    let text = advise(text);
    let Some(width) = width.filter(|width| indent + 20 < *width) else { return text };
    text.split('\n').map(|line| wrap_line(line, width, indent)).collect::<Vec<_>>().join("\n")
}

fn wrap_line(line: &str, width: usize, indent: usize) -> String {
    if let Some((margin, _)) = line.split_once(GUTTER) {
        return fold_output(line, width, columns(margin).min(width / 2));
    }

    let suggests_command = words(line).any(|word| command(word).is_some());
    if (columns(line) <= width && !suggests_command) || command(line.trim_start()).is_some() {
        return line.to_owned();
    }
    let mut out = String::new();
    let mut used = 0;
    let mut at_line_start = true;
    for word in words(line) {
        let command = command(word);
        let needed = columns(word) + usize::from(!at_line_start);
        let is_full = width < used + needed && columns(word) > 0;
        if !out.trim().is_empty() && (is_full || command.is_some()) {
            let trimmed_len = out.trim_end_matches(' ').len();
            out.truncate(trimmed_len);
            out.push('\n');
            out.push_str(&" ".repeat(indent + if command.is_some() { 2 } else { 0 }));
            (used, at_line_start) = (indent, true);
        }
        if !at_line_start {
            out.push(' ');
            used += 1;
        }
        if let Some((command, colors)) = command {
            out.extend(["`", command, "`", colors]);
            used = width;
        } else {
            out.push_str(word);
            used += columns(word);
        }
        at_line_start = false;
    }
    out
}

/// Breaks a program's line at the last column, so that markers such as `^^^` stay aligned. Repeats
/// the gutter, so that the rest cannot be mistaken for the CLI's own output.
fn fold_output(line: &str, width: usize, margin: usize) -> String {
    let mut rows = Vec::new();
    let mut row = String::new();
    for c in line.chars() {
        row.push(c);
        if columns(&row) > width {
            row.pop();
            rows.push(row);
            row = format!("{:margin$}{GUTTER} {c}", "");
        }
    }
    rows.push(row);
    rows.join("\n")
}

/// Splits a backticked command into its text and its trailing escape sequences. Drops trailing
/// punctuation.
fn command(word: &str) -> Option<(&str, &str)> {
    let (command, rest) =
        word.strip_prefix('`').filter(|rest| rest.starts_with(COMMAND))?.split_once('`')?;
    let colors = rest.trim_start_matches([',', ';', '.']);
    (columns(colors) == 0).then_some((command, colors))
}

/// Prepares the commands that [`wrap`] isolated for copying: removes backticks, and reduces the
/// indentation to fit.
pub(super) fn copyable(text: &str, width: Option<usize>) -> String {
    let Some(width) = width else { return text.to_owned() };
    let bare = |line: &str| {
        let Some((command, colors)) = command(line.trim_start()) else { return line.to_owned() };
        let indent =
            (line.len() - line.trim_start().len()).min(width.saturating_sub(columns(command)));
        format!("{}{command}{colors}", " ".repeat(indent))
    };
    text.split('\n').map(bare).collect::<Vec<_>>().join("\n")
}

/// Whether a line has a suggested command, before or after [`copyable`].
pub(super) fn has_command(line: &str) -> bool {
    line.split('`').any(|part| part.trim_start().starts_with(COMMAND))
}

/// Splits at spaces, but not inside backticks: a command that is broken over lines cannot be
/// pasted.
fn words(line: &str) -> impl Iterator<Item = &str> {
    let mut ticks_left = line.matches('`').count();
    let mut quoted = false;
    line.split(move |c| {
        if c == '`' {
            ticks_left -= 1;
            quoted = !quoted && ticks_left > 0;
        }
        c == ' ' && !quoted
    })
}

/// Pads a text with spaces to `width` columns.
pub(crate) fn pad(text: &str, width: usize) -> String {
    format!("{text}{}", " ".repeat(width.saturating_sub(columns(text))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colours_take_no_columns() {
        let painted = Paint { colored: true }.good("four");
        assert_eq!(columns(&painted), 4);
        assert_eq!(columns(&pad(&painted, 6)), 6);
        assert_eq!(columns(&truncate(&painted, 3)), 3);
        assert_eq!(truncate("four", 4), "four");
        assert_eq!(truncate("fourteen", 4), "fou…");
    }

    #[test]
    fn wrap_does_not_split_commands() {
        let command = "`deployinator rollback web --to dir-0123456789abcdef`";
        assert_eq!(
            wrap(&format!("run {command} now"), Some(30), 2),
            format!("run\n    {command}\n  now")
        );
        assert_eq!(wrap(&format!("    {command}"), Some(30), 2), format!("    {command}"));
        assert!(
            wrap(&format!("it`s open {}", "x ".repeat(30)), Some(30), 2)
                .lines()
                .all(|line| line.len() <= 30)
        );
    }

    #[test]
    fn command_gets_own_line_and_fitting_indent() {
        let render = |text: &str| copyable(&wrap(&wrap(text, Some(40), 8), Some(40), 4), Some(40));
        assert_eq!(
            render("see `deployinator status`; or wait"),
            "see\n          deployinator status\n        or wait"
        );
        let long = "deployinator hosts remove h2 --reason W";
        assert_eq!(render(&format!("gone: `{long}`")), format!("gone:\n {long}"));
        assert_eq!(
            render("  │ run `deployinator status`"),
            "  │ run `deployinator status`",
            "program output should be unchanged"
        );
        assert_eq!(
            render("  │ a long line of output that says to run `deployinator status`"),
            "  │ a long line of output that says to r\n  │ un `deployinator status`"
        );
    }

    #[test]
    fn a_long_line_is_broken_at_spaces_and_indented() {
        let text = "  waits: one two three four five six seven eight nine";
        let wrapped = wrap(text, Some(30), 9);
        assert_eq!(
            wrapped,
            "  waits: one two three four\n         five six seven eight\n         nine"
        );
        assert_eq!(wrap(text, None, 9), text, "piped output is not wrapped");
        let painted = Paint { colored: true }.bad("red");
        let line = format!("{painted} {}", "x ".repeat(40));
        assert!(wrap(&line, Some(40), 2).lines().all(|line| columns(line) <= 40));
    }
}
