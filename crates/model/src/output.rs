//! Filters for text from users and programs, before it reaches a terminal, a CI log or the agent's
//! log.

use std::{borrow::Cow, fmt::Write as _};

/// CI runners interpret these anywhere in a line.
const WORKFLOW_COMMANDS: [(&str, &str); 2] = [("##[", "## ["), ("##vso[", "## vso[")];
/// A query parameter whose name contains one of these is taken to be a credential.
const CREDENTIAL_WORDS: [&str; 8] =
    ["token", "key", "sig", "secret", "pass", "auth", "cred", "jwt"];
/// The replacement for a query that contains a credential. The URL stays valid.
const REDACTED: &str = "redacted";

/// Escapes a line so that it cannot move the cursor, start another line or issue a workflow
/// command. Control characters appear in caret notation.
#[must_use]
pub fn sanitize(text: &str) -> Cow<'_, str> {
    let text = text.strip_suffix('\r').unwrap_or(text);
    if !text.contains(needs_escape) && !text.contains("##") {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len() + 8);
    for c in text.chars() {
        match c {
            '\x7f' => escaped.push_str("^?"),
            '\0'..'\x20' if c != '\t' => escaped.extend(['^', char::from(c as u8 + b'@')]),
            c if needs_escape(c) => drop(write!(escaped, "<U+{:04X}>", u32::from(c))),
            c => escaped.push(c),
        }
    }
    Cow::Owned(
        WORKFLOW_COMMANDS
            .iter()
            .fold(escaped, |escaped, (command, inert)| escaped.replace(command, inert)),
    )
}

/// Applies [`sanitize`] to each line.
#[must_use]
pub fn sanitize_lines(text: &str) -> String {
    text.split('\n').map(sanitize).collect::<Vec<_>>().join("\n")
}

/// The same JSON value, with everything escaped that [`sanitize`] would replace.
#[must_use]
pub fn sanitize_json(json: &str) -> Cow<'_, str> {
    let is_raw = |c: char| c != '\n' && needs_escape(c);
    if !json.contains(is_raw) && !json.contains("##") {
        return Cow::Borrowed(json);
    }
    let escape = |c: char| if is_raw(c) { format!("\\u{:04x}", u32::from(c)) } else { c.into() };
    Cow::Owned(json.chars().map(escape).collect::<String>().replace("##", "#\\u0023"))
}

/// Breaks up a `::` at the start of a line of final output, which GitHub's runner would interpret
/// as a command.
#[must_use]
pub fn without_commands(output: &str) -> Cow<'_, str> {
    let is_command = |line: &str| line.trim_start().starts_with("::");
    if !output.lines().any(is_command) {
        return Cow::Borrowed(output);
    }
    let inert =
        |line: &str| if is_command(line) { line.replacen("::", ": :", 1) } else { line.to_owned() };
    Cow::Owned(output.split_inclusive('\n').map(inert).collect())
}

/// Whether `c` is a control character, changes the text direction, or ends a line.
fn needs_escape(c: char) -> bool {
    let is_layout_control =
        matches!(c, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    c != '\t' && (c.is_control() || is_layout_control)
}

/// Replaces the query of each web address in `text` that carries a credential. JSON stays valid.
#[must_use]
pub fn redact(text: &str) -> Cow<'_, str> {
    let mut redacted = String::new();
    let mut copied = 0;
    for (at, _) in text.match_indices("://") {
        if at < copied || !(text[..at].ends_with("http") || text[..at].ends_with("https")) {
            continue;
        }
        let address =
            text[at..].split(|c: char| !c.is_ascii_graphic() || "#\"\\".contains(c)).next();
        // Trailing punctuation belongs to the sentence, not the URL.
        let address = address.unwrap_or_default().trim_end_matches([':', ',', ';', ')', '`']);
        if let Some((path, _)) = address.split_once('?').filter(|(_, query)| has_credential(query))
        {
            redacted.extend([&text[copied..at + path.len()], "?", REDACTED]);
            copied = at + address.len();
        }
    }
    if copied == 0 { Cow::Borrowed(text) } else { Cow::Owned(redacted + &text[copied..]) }
}

/// Whether [`redact`] hides a part of this address.
#[must_use]
pub fn has_token(address: &str) -> bool {
    matches!(redact(address), Cow::Owned(_))
}

fn has_credential(query: &str) -> bool {
    let mut names = query
        .split(['&', ';'])
        .filter_map(|part| Some(part.split_once('=')?.0.to_ascii_lowercase()));
    names.any(|name| name != "author" && CREDENTIAL_WORDS.iter().any(|word| name.contains(word)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_and_ci_commands_are_escaped() {
        assert_eq!(
            sanitize("a\x1b[2J\rb\nc\u{9b}\u{202e}\td\r"),
            "a^[[2J^Mb^Jc<U+009B><U+202E>\td"
        );
        assert_eq!(
            sanitize("x ###[error]y ##vso[task.complete]"),
            "x ### [error]y ## vso[task.complete]"
        );
        assert_eq!(sanitize("::1 - GET / ## ü"), "::1 - GET / ## ü");
        assert_eq!(without_commands("a ::b\n  ::error::c\n"), "a ::b\n  : :error::c\n");
    }

    #[test]
    fn json_keeps_its_value() {
        let value = serde_json::json!({ "text": "###[error] ##[x] \u{9b}\u{7f}\u{2028}\n" });
        let json = value.to_string();
        let escaped = sanitize_json(&json);
        assert!(escaped.is_ascii() && !escaped.contains("##["), "{escaped}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&escaped).unwrap(), value);
    }

    #[test]
    fn only_queries_with_a_credential_are_hidden() {
        for (text, expected) in [
            ("read https://h/a?private_token=x: 401", "read https://h/a?redacted: 401"),
            ("http://h/a?v=1&API_KEY=x#sha256=00", "http://h/a?redacted#sha256=00"),
            (
                r#"{"http://h/a?sig=1":"http://h/b?job_token=2\n"}"#,
                r#"{"http://h/a?redacted":"http://h/b?redacted\n"}"#,
            ),
            ("http://h/a?next=https://g/b?token=1", "http://h/a?next=https://g/b?redacted"),
        ] {
            assert_eq!(redact(text), expected);
            assert!(!has_token(expected));
        }
        for plain in
            ["https://h/a?build=3", "s3://b/k?region=eu-west-1", "https://h/token=1", "ü://?key=1"]
        {
            assert_eq!(redact(plain), plain);
        }
    }
}
