//! The words of closed lists, as people read them and as programs do. An agent may have newer ones: they are told by their number, and keep no
//! answer from being read.

use std::fmt;

use model::RolloutId;
use serde::Serializer;

use crate::v1;

macro_rules! lists {
    ($($list:ident)+) => {$(
        /// As people read it: "rolled back".
        impl fmt::Display for v1::$list {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&spoken(self.as_str_name(), stringify!($list)))
            }
        }
    )+};
}

lists! {
    AlarmAction Availability Cause GatePoint GateState HostOrder HostPhase LogStream MigratePer MigrationAheadWord MigrationWord OnFailure
    Outcome PartState PreviewEnd PreviewStart RolloutKind RolloutWord SettledWord Verdict
}

/// "parked" of `HOST_PHASE_PARKED`: the protocol has the name of the list before each word.
fn spoken(name: &str, list: &str) -> String {
    let before = list.len() + list.chars().filter(char::is_ascii_uppercase).count();
    name.get(before..).unwrap_or(name).to_lowercase().replace('_', " ")
}

/// A word as it came, for people.
#[must_use]
pub fn word<L: TryFrom<i32> + fmt::Display>(number: i32) -> String {
    L::try_from(number)
        .map_or_else(|_| format!("{number} (unknown to this version)"), |word| word.to_string())
}

/// The same for programs, which get the number alone of one that this version does not know.
#[must_use]
pub fn code<L: TryFrom<i32> + fmt::Display>(number: i32) -> String {
    L::try_from(number).map_or_else(|_| number.to_string(), |word| word.to_string())
}

/// A word as programs read it: "not_needed"; nothing where it is not given.
pub(crate) fn write<L, W, S>(word: &W, serializer: S) -> Result<S::Ok, S::Error>
where
    L: TryFrom<i32> + fmt::Display,
    W: Copy + Into<Option<i32>>,
    S: Serializer,
{
    let Some(number) = (*word).into().filter(|number| *number != 0) else {
        return serializer.serialize_none();
    };
    serializer.serialize_str(&code::<L>(number).replace(' ', "_"))
}

/// A rollout as people and programs know it: "r12".
pub(crate) fn write_rollout<N, S>(number: &N, serializer: S) -> Result<S::Ok, S::Error>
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
    fn words_are_those_of_the_protocol_without_the_name_of_their_list() {
        assert_eq!(v1::HostPhase::Parked.to_string(), "parked");
        assert_eq!(v1::Outcome::FailedInMigration.to_string(), "failed in migration");
        assert_eq!(v1::MigrationAheadWord::NotReached.to_string(), "not reached");
        assert_eq!(word::<v1::Cause>(1), "release");
        assert_eq!(word::<v1::Cause>(99), "99 (unknown to this version)");
    }
}
