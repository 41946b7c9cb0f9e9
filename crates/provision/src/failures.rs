//! Adds context and advice to failures.

use api::Failure;
use model::HostId;

/// The advice for a fleet of which no host answers.
pub const RECOVER_HINT: &str = "if hosts or their state are lost: `deployinator recover`";

/// The advice for a host that SSH cannot reach.
pub fn lost_host_hint(name: &HostId) -> String {
    format!("if it is gone, and powered off: `deployinator recover --lost {name}`")
}

/// Adds a note that no host was changed. For failures that occur before the first change.
pub fn unchanged(failure: impl Into<Failure>) -> Failure {
    with_note(failure, "no host was changed")
}

/// Adds a line to the failure's text.
pub(crate) fn with_note(failure: impl Into<Failure>, note: &str) -> Failure {
    let failure = failure.into();
    Failure { text: format!("{}\n  {note}", failure.text), ..failure }
}

/// Adds a further remedy to the failure's advice.
pub fn with_hint(failure: Failure, hint: &str) -> Failure {
    let next = failure.next.map_or(hint.to_owned(), |next| format!("{next}; {hint}"));
    Failure { next: Some(next), ..failure }
}

/// Adds the advice to run the command again. For failures that occur after a host was changed.
pub fn incomplete(failure: impl Into<Failure>) -> Failure {
    let failure = failure.into();
    let mut next = failure.next.unwrap_or_else(|| "fix the cause".to_owned());
    if !next.contains("the same command again") {
        next += "; then run the same command again to resume";
    }
    Failure::failed(failure.text, &next)
}

/// Like `collect`, but reports every failure, so that the user can fix all hosts at once.
pub fn collect_all<T>(
    results: impl Iterator<Item = Result<T, Failure>>,
) -> Result<Vec<T>, Failure> {
    let mut values = Vec::new();
    let mut causes = Vec::new();
    let mut remedies = Vec::new();
    let mut exit = None;
    for result in results {
        match result {
            Ok(value) => values.push(value),
            Err(failure) => {
                exit.get_or_insert(failure.exit);
                causes.push(failure.text);
                remedies.extend(failure.next);
            }
        }
    }
    let Some(exit) = exit else { return Ok(values) };
    causes.dedup();
    remedies.dedup();
    let next = (!remedies.is_empty()).then(|| remedies.join("\n        "));
    Err(Failure::new(exit, causes.join("\n  "), next.as_deref()))
}
