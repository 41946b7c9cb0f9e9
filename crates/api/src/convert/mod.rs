//! Conversions between wire types and the model. Encoding cannot fail. Parsing validates every
//! field of a request.
//!
//! Out of scope: parsing responses. Clients use the generated types directly.

mod definitions;
mod enums;
mod events;
mod gates;
mod health;
mod jobs;
mod policy;
mod previews;
mod probation;
mod remedies;
mod requests;
mod reverts;
mod rollouts;
mod secrets;
mod system;
#[cfg(test)]
mod tests;
mod types;

use std::str::FromStr;

use model::ids::InvalidId;

pub(crate) use enums::FromWire;
pub(crate) use gates::gate_name;
pub use previews::reasons;
pub use remedies::render_advice;
pub(crate) use remedies::set_schema;
pub(crate) use requests::parse_policy_operator;
pub use requests::{Push, parse_operator, provenance_to_wire, rollback_and_quarantine, service};
pub use rollouts::outcome_to_wire;
pub use secrets::{check_secret_values, secret_notices, service_secrets};
pub use types::failure_to_wire;

/// A validation error in a field of a request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct Invalid {
    /// Path of the field, such as `policy.wave`.
    pub field: String,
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

/// The maximum length of an invalid value that an error quotes.
const MAX_QUOTED_CHARS: usize = 80;

/// Parses an identifier.
pub(crate) fn parse_id<T: FromStr<Err = InvalidId>>(
    field: &str,
    value: &str,
) -> Result<T, Invalid> {
    value.parse().map_err(|error: InvalidId| {
        let shown: String = error.value.chars().take(MAX_QUOTED_CHARS).collect();
        let more = if shown.len() < error.value.len() { "…" } else { "" };
        Invalid::new(field, format!("{:?} {}", shown + more, error.problem))
    })
}

/// Checks the length of a string that will be stored in the Raft log.
fn check_length(field: &str, value: String, limit_bytes: usize) -> Result<String, Invalid> {
    if value.len() <= limit_bytes {
        return Ok(value);
    }
    Err(Invalid::new(
        field,
        format!("must be at most {limit_bytes} bytes long, but is {}", value.len()),
    ))
}

/// Unwraps a required field.
pub(crate) fn required<T>(field: &str, value: Option<T>) -> Result<T, Invalid> {
    value.ok_or_else(|| Invalid::new(field, "is required"))
}

/// Parses a required message.
pub(crate) fn parse_required<M, T: TryFrom<M, Error = Invalid>>(
    field: &str,
    value: Option<M>,
) -> Result<T, Invalid> {
    T::try_from(required(field, value)?).map_err(|error| error.within(field))
}

/// Parses an optional message.
fn parse_optional<M, T: TryFrom<M, Error = Invalid>>(
    field: &str,
    value: Option<M>,
) -> Result<Option<T>, Invalid> {
    value.map(T::try_from).transpose().map_err(|error| error.within(field))
}

/// Parses a repeated field.
fn parse_repeated<M, T: TryFrom<M, Error = Invalid>>(
    field: &str,
    values: Vec<M>,
) -> Result<Vec<T>, Invalid> {
    values
        .into_iter()
        .enumerate()
        .map(|(index, value)| parse_required(&format!("{field}[{index}]"), Some(value)))
        .collect()
}

/// Converts each value to its wire type.
fn convert_all<T, M: From<T>>(values: impl IntoIterator<Item = T>) -> Vec<M> {
    values.into_iter().map(M::from).collect()
}

/// Converts to milliseconds, saturating at `u64::MAX`.
#[must_use]
pub fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
