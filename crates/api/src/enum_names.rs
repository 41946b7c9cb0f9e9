//! Display and JSON names of protocol enums. A value from a newer agent is shown as its number, and
//! is not an error.

use std::fmt;

use model::RolloutId;
use serde::Serializer;

use crate::v1;

macro_rules! impl_display {
    ($($enum_name:ident)+) => {$(
        /// The display name, such as "rolled back".
        impl fmt::Display for v1::$enum_name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&display_name(self.as_str_name(), stringify!($enum_name)))
            }
        }
    )+};
}

impl_display! {
    AfterCanary AlarmAction Availability Cause GatePoint GateState HostOrder HostPhase JobOutcome LogStream MigratePer MigrationAheadWord MigrationWord OnFailure
    Outcome PartState PreviewEnd PreviewStart RevertAction RolloutKind RolloutWord SettledWord Verdict
}

/// Strips the enum's prefix from a value name: `HOST_PHASE_PARKED` becomes "parked".
fn display_name(name: &str, enum_name: &str) -> String {
    let prefix_len = enum_name.len() + enum_name.chars().filter(char::is_ascii_uppercase).count();
    name.get(prefix_len..).unwrap_or(name).to_lowercase().replace('_', " ")
}

/// The display name of a raw enum value.
#[must_use]
pub fn enum_label<L: TryFrom<i32> + fmt::Display>(number: i32) -> String {
    L::try_from(number)
        .map_or_else(|_| format!("{number} (unknown to this version)"), |value| value.to_string())
}

/// Like [`enum_label`], but an unknown value is only its number.
#[must_use]
pub fn code<L: TryFrom<i32> + fmt::Display>(number: i32) -> String {
    L::try_from(number).map_or_else(|_| number.to_string(), |value| value.to_string())
}

/// Serializes an enum value in snake case, such as "not_needed", or as null if it is unspecified.
pub(crate) fn serialize<L, W, S>(value: &W, serializer: S) -> Result<S::Ok, S::Error>
where
    L: TryFrom<i32> + fmt::Display,
    W: Copy + Into<Option<i32>>,
    S: Serializer,
{
    let Some(number) = (*value).into().filter(|number| *number != 0) else {
        return serializer.serialize_none();
    };
    serializer.serialize_str(&code::<L>(number).replace(' ', "_"))
}

/// Serializes a rollout id in its display form, such as "r12".
pub(crate) fn serialize_rollout<N, S>(number: &N, serializer: S) -> Result<S::Ok, S::Error>
where
    N: Copy + Into<Option<u64>>,
    S: Serializer,
{
    match (*number).into() {
        Some(number) => serializer.collect_str(&RolloutId(number)),
        None => serializer.serialize_none(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn enum_names_omit_type_prefix() {
        assert_eq!(v1::HostPhase::Parked.to_string(), "parked");
        assert_eq!(v1::Outcome::FailedInMigration.to_string(), "failed in migration");
        assert_eq!(v1::MigrationAheadWord::NotReached.to_string(), "not reached");
        assert_eq!(enum_label::<v1::Cause>(1), "release");
        assert_eq!(enum_label::<v1::Cause>(99), "99 (unknown to this version)");
    }
}
