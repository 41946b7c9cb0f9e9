//! Checks that the clients' history is linearizable.
//!
//! With an append-only list, the check is exact and cheap. The list gives the order of appends, and
//! a read of n entries comes right after the n-th append. It remains to check real-time order: a
//! call that returned before another started must come first.

use std::collections::{BTreeMap, BTreeSet};

/// A client call. Its start and end are logical timestamps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Call {
    pub(super) started: u64,
    pub(super) returned: u64,
    pub(super) outcome: Outcome,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The number was appended at this 1-based position.
    Appended { number: u64, position: usize },
    /// The append may have taken effect, or may do so later.
    Unknown { number: u64 },
    /// The append was rejected, and must never take effect.
    Refused { number: u64 },
    /// A read returned a list with this length and last element.
    Read { length: usize, last: Option<u64> },
}

/// Checks a run's calls against the final list.
pub(super) fn check(calls: &[Call], list: &[u64]) -> Result<(), String> {
    let positions: BTreeMap<u64, usize> =
        list.iter().zip(1..).map(|(number, position)| (*number, position)).collect();
    if positions.len() != list.len() {
        let mut seen = BTreeSet::new();
        let twice: Vec<_> = list.iter().filter(|number| !seen.insert(**number)).collect();
        return Err(format!("applied twice: {twice:?}"));
    }
    let mut ordered = Vec::new();
    for call in calls {
        if let Some(rank) = rank(call, list, &positions)? {
            ordered.push((call, rank));
        }
    }
    check_real_time_order(&ordered)
}

/// A call's rank in the linearization: `2n` for the n-th append, and `2n + 1` for a read of n
/// entries.
fn rank(
    call: &Call,
    list: &[u64],
    positions: &BTreeMap<u64, usize>,
) -> Result<Option<usize>, String> {
    match call.outcome {
        Outcome::Appended { number, position } => match positions.get(&number) {
            Some(found) if *found == position => Ok(Some(2 * position)),
            Some(found) => Err(format!("{call:?} ended up at place {found}")),
            None => Err(format!("acknowledged, and lost: {call:?}")),
        },
        Outcome::Unknown { number } => Ok(positions.get(&number).map(|position| 2 * position)),
        Outcome::Refused { number } if positions.contains_key(&number) => {
            Err(format!("refused, but applied: {call:?}"))
        }
        Outcome::Refused { .. } => Ok(None),
        Outcome::Read { length, last }
            if length.checked_sub(1).map(|at| list.get(at)) != last.as_ref().map(Some) =>
        {
            Err(format!("inconsistent read: {call:?}"))
        }
        Outcome::Read { length, .. } => Ok(Some(2 * length + 1)),
    }
}

/// Checks that no call is ordered before one that returned before it started.
fn check_real_time_order(ordered: &[(&Call, usize)]) -> Result<(), String> {
    let mut started: Vec<_> = ordered.iter().collect();
    started.sort_by_key(|(call, _)| call.started);
    // Calls with an unknown outcome do not constrain later calls.
    let mut returned: Vec<_> = ordered
        .iter()
        .filter(|(call, _)| !matches!(call.outcome, Outcome::Unknown { .. }))
        .collect();
    returned.sort_by_key(|(call, _)| call.returned);
    let mut ended = returned.into_iter().peekable();
    let mut furthest = None;
    for (call, position) in started {
        while let Some(earlier) = ended.next_if(|(earlier, _)| earlier.returned < call.started) {
            furthest = furthest.filter(|(_, position)| earlier.1 <= *position).or(Some(*earlier));
        }
        if let Some((earlier, _)) = furthest.filter(|(_, furthest)| position < furthest) {
            return Err(format!(
                "not linearizable: {earlier:?} returned before {call:?} started, but is ordered after it"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(started: u64, returned: u64, outcome: Outcome) -> Call {
        Call { started, returned, outcome }
    }

    fn appended(number: u64, position: usize) -> Outcome {
        Outcome::Appended { number, position }
    }

    fn read(length: usize, last: u64) -> Outcome {
        Outcome::Read { length, last: Some(last) }
    }

    #[test]
    fn linearizable_history_is_accepted() {
        let calls = [
            call(1, 9, appended(7, 2)),
            call(2, 3, appended(5, 1)),
            call(4, 5, read(1, 5)),
            // An append in flight may already be visible.
            call(6, 8, read(2, 7)),
            call(10, 11, Outcome::Unknown { number: 6 }),
            call(10, 12, Outcome::Refused { number: 4 }),
            // An append with an unknown outcome may take effect at any later time.
            call(20, 21, read(2, 7)),
            call(22, 23, read(3, 6)),
            call(0, 1, Outcome::Read { length: 0, last: None }),
        ];
        assert_eq!(check(&calls, &[5, 7, 6]), Ok(()));
    }

    #[test]
    fn non_linearizable_histories_are_rejected() {
        for (calls, list, why) in [
            (vec![call(1, 2, appended(5, 1))], vec![], "lost"),
            (vec![call(1, 2, appended(5, 1))], vec![6, 5], "place 2"),
            (vec![], vec![5, 6, 5], "twice: [5]"),
            (vec![call(1, 2, Outcome::Refused { number: 5 })], vec![5], "refused"),
            (vec![call(1, 2, read(1, 6))], vec![5], "inconsistent read"),
            (vec![call(1, 2, read(2, 6))], vec![5], "inconsistent read"),
            (
                vec![call(1, 2, Outcome::Read { length: 1, last: None })],
                vec![5],
                "inconsistent read",
            ),
            // A stale read.
            (
                vec![
                    call(1, 2, appended(5, 1)),
                    call(3, 4, Outcome::Read { length: 0, last: None }),
                ],
                vec![5],
                "not lin",
            ),
            // A read that returns less than an earlier read.
            (
                vec![call(1, 9, appended(6, 2)), call(2, 3, read(2, 6)), call(4, 5, read(1, 5))],
                vec![5, 6],
                "not lin",
            ),
            // Two reordered appends.
            (vec![call(1, 2, appended(6, 2)), call(3, 4, appended(5, 1))], vec![5, 6], "not lin"),
            // An append that is visible before it was requested.
            (
                vec![call(1, 2, read(1, 5)), call(3, 4, Outcome::Unknown { number: 5 })],
                vec![5],
                "not lin",
            ),
        ] {
            let result = check(&calls, &list);
            assert!(
                result.as_ref().is_err_and(|error| error.contains(why)),
                "{why}: {calls:?} {result:?}"
            );
        }
    }
}
