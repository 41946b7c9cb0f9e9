//! Between the wire and the model. Writing cannot fail; reading checks every field of a request, and names the one that is wrong.
//!
//! Absent on purpose: reading answers. Whoever asks reads the generated types.

mod asked;
mod events;
mod gates;
mod health;
mod policy;
mod previews;
mod remedies;
mod rollouts;
mod system;
#[cfg(test)]
mod tests;
mod types;
mod words;

use std::str::FromStr;

use model::ids::InvalidId;

pub(crate) use asked::policy_sender;
pub use asked::{Push, asker, rollback_and_quarantine, service, write_provenance};
pub(crate) use gates::gate_name;
pub use previews::reasons;
pub use remedies::advised;
pub(crate) use remedies::set_schema;
pub use rollouts::write_outcome;
pub use types::failed;
pub(crate) use words::Given;

/// A message that makes no sense, with the field that is to blame.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct Invalid {
    /// Path of the field, such as `policy.wave`.
    pub field: String,
    /// What is wrong with it.
    pub problem: String,
}

impl Invalid {
    pub(crate) fn new(field: &str, problem: impl Into<String>) -> Self {
        Self { field: field.to_owned(), problem: problem.into() }
    }

    fn within(mut self, outer: &str) -> Self {
        self.field = format!("{outer}.{}", self.field);
        self
    }
}

/// So much of what makes no sense is shown.
const SHOWN_CHARS: usize = 80;

/// Reads a name.
pub(crate) fn named<T: FromStr<Err = InvalidId>>(field: &str, value: &str) -> Result<T, Invalid> {
    value.parse().map_err(|error: InvalidId| {
        let shown: String = error.value.chars().take(SHOWN_CHARS).collect();
        let more = if shown.len() < error.value.len() { "…" } else { "" };
        Invalid::new(field, format!("{:?} {}", shown + more, error.problem))
    })
}

/// Takes a text of a request, which goes into the log and stays there.
fn text(field: &str, value: String, limit_bytes: usize) -> Result<String, Invalid> {
    if value.len() <= limit_bytes {
        return Ok(value);
    }
    Err(Invalid::new(field, format!("must be at most {limit_bytes} bytes long, but is {}", value.len())))
}

/// Takes a message that must be there.
pub(crate) fn needed<T>(field: &str, value: Option<T>) -> Result<T, Invalid> {
    value.ok_or_else(|| Invalid::new(field, "is required"))
}

/// Reads a message that must be there.
pub(crate) fn read<M, T: TryFrom<M, Error = Invalid>>(field: &str, value: Option<M>) -> Result<T, Invalid> {
    T::try_from(needed(field, value)?).map_err(|error| error.within(field))
}

/// Reads a message that may be absent.
fn maybe<M, T: TryFrom<M, Error = Invalid>>(field: &str, value: Option<M>) -> Result<Option<T>, Invalid> {
    value.map(T::try_from).transpose().map_err(|error| error.within(field))
}

/// Reads several messages.
fn read_each<M, T: TryFrom<M, Error = Invalid>>(field: &str, values: Vec<M>) -> Result<Vec<T>, Invalid> {
    values
        .into_iter()
        .enumerate()
        .map(|(index, value)| read(&format!("{field}[{index}]"), Some(value)))
        .collect()
}

/// Writes several messages.
fn each<T, M: From<T>>(values: impl IntoIterator<Item = T>) -> Vec<M> {
    values.into_iter().map(M::from).collect()
}

/// Milliseconds, as the wire has them.
#[must_use]
pub fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
