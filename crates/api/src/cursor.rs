//! A position in the event stream. A client resumes after the last cursor that it received.

use std::{cmp::Ordering, fmt, str::FromStr};

use model::Revision;

use crate::v1::Cursor;

impl Cursor {
    /// The position after all events of `revision`.
    #[must_use]
    pub fn end_of(revision: Revision) -> Self {
        Self { revision: revision.0, index: u32::MAX }
    }
}

impl PartialOrd for Cursor {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Cursor {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.revision, self.index).cmp(&(other.revision, other.index))
    }
}

/// Formats as `42.0`, or as `42` for the position after all events of revision 42.
impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.index {
            u32::MAX => write!(f, "{}", self.revision),
            index => write!(f, "{}.{index}", self.revision),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cursor {0:?}: must be a revision such as 42, or a revision and an index such as 42.0")]
pub struct InvalidCursor(String);

impl FromStr for Cursor {
    type Err = InvalidCursor;

    fn from_str(text: &str) -> Result<Self, InvalidCursor> {
        let invalid = |_| InvalidCursor(text.to_owned());
        match text.split_once('.') {
            Some((revision, index)) => Ok(Self {
                revision: revision.parse().map_err(invalid)?,
                index: index.parse().map_err(invalid)?,
            }),
            None => Ok(Self::end_of(Revision(text.parse().map_err(invalid)?))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_round_trips_through_text() {
        for text in ["42.0", "42.7", "42", "0"] {
            assert_eq!(text.parse::<Cursor>().unwrap().to_string(), text);
        }
        for bad in ["", "r1", "1.", ".1", "1.2.3", "-1"] {
            assert!(bad.parse::<Cursor>().is_err(), "{bad:?} was accepted");
        }
    }

    #[test]
    fn bare_revision_sorts_after_its_events() {
        assert!("42.9".parse::<Cursor>().unwrap() < "42".parse().unwrap());
        assert!("42".parse::<Cursor>().unwrap() < "43.0".parse().unwrap());
    }
}
