//! Finds the commands in advice, and quotes them for a shell.

use std::borrow::Cow;

use api::v1::Hold;

const VERDICTS: &str = "succeeded|failed|retry";

/// A part of a sentence of advice, and the commands that follow it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Suggestion {
    pub(crate) text: String,
    pub(crate) commands: Vec<String>,
}

/// Extracts the commands from a hold's advice. The advice can quote a program's untrusted output,
/// so only commands that the hold declares as remedies, or that have a known form, are offered for
/// copying.
pub(crate) fn remedies(hold: &Hold, service: &str) -> Vec<Suggestion> {
    // Older agents may declare no remedies. Their advice never quotes output, so all of its
    // commands are trusted.
    let is_undeclared = hold.needs_person.is_none() && hold.remedies.is_empty();
    split(&format!("It waits until {}", hold.ends_when), |command| {
        is_undeclared
            || is_push(command)
            || hold.remedies.iter().any(|remedy| remedy.command == command)
            || command
                .strip_prefix("deployinator locks list --service ")
                .is_some_and(|name| name == service || name == api::SYSTEM)
    })
}

/// Whether this is a `push` command. It is never a declared remedy, because the user must supply
/// the release.
fn is_push(command: &str) -> bool {
    let services = command.strip_prefix("deployinator push RELEASE --service ");
    services.is_some_and(|all| {
        all.split(" --service ").all(|name| name.parse::<model::ServiceName>().is_ok())
    })
}

/// Splits advice at the backquoted commands that `is_trusted` accepts.
pub(crate) fn split(advice: &str, is_trusted: impl Fn(&str) -> bool) -> Vec<Suggestion> {
    let tidy =
        |parts: &[&str]| parts.join("`").trim_start_matches([';', ',', '.']).trim().to_owned();
    let mut suggestions = Vec::new();
    let mut text = Vec::new();
    for part in advice.split('`') {
        if part.starts_with("deployinator ") && is_trusted(part) {
            suggestions.push(Suggestion { text: tidy(&text), commands: alternatives(part) });
            text.clear();
        } else {
            text.push(part);
        }
    }
    let text = tidy(&text);
    suggestions.extend((!text.is_empty()).then_some(Suggestion { text, commands: Vec::new() }));
    suggestions
}

fn alternatives(command: &str) -> Vec<String> {
    if command.contains(VERDICTS) {
        return VERDICTS.split('|').map(|verdict| command.replace(VERDICTS, verdict)).collect();
    }
    vec![api::sentences::without_aliases(command)]
}

/// Whether the user has to replace this word.
pub(crate) fn is_placeholder(word: &str) -> bool {
    matches!(word, "WHY" | "HOST" | "FILE")
}

/// Quotes one shell argument. A word with a NUL byte cannot be quoted, and becomes an empty
/// argument.
pub(crate) fn quote(word: &str) -> Cow<'_, str> {
    shlex::try_quote(word).unwrap_or(Cow::Borrowed("''"))
}
