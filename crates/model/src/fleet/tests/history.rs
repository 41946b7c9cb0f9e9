//! Replays short logs of each fleet level. The simulator's recorded logs cover level 3 in depth.
//!
//! `history.golden` is from level 1, and `history_N.golden` from level N. Each line has an entry
//! and its reply; the last has the final state. If this test fails, replicas of two releases would
//! diverge: see *Changing what apply does* in ARCHITECTURE. To record an unreleased level, run
//! `cargo test -p model fresh_log_replays -- --nocapture`.

use std::cell::RefCell;

use super::{
    format::{populated_fleet, sample_mutations},
    *,
};

/// The logs, by fleet level.
const GOLDEN: [(u32, &str); 3] = [
    (1, include_str!("history.golden")),
    (2, include_str!("history_2.golden")),
    (3, include_str!("history_3.golden")),
];

thread_local! {
    static RECORD: RefCell<Vec<(Command, Reply)>> = const { RefCell::new(Vec::new()) };
}

/// Records an entry that the current test has applied.
pub(super) fn record(command: &Command, reply: &Reply) {
    RECORD.with_borrow_mut(|record| record.push((command.clone(), reply.clone())));
}

fn to_json(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).unwrap()
}

/// Replays a log, and checks each reply and the final state.
fn replay(history: &str) -> Fleet {
    let (log, state) = history.trim_end().rsplit_once('\n').unwrap();
    let mut fleet = Fleet::default();
    for (number, recorded) in log.lines().enumerate() {
        let (command, reply): (Command, Reply) = serde_json::from_str(recorded).unwrap();
        let actual = fleet.apply(Revision(number as u64 + 1), &command);
        assert_eq!(to_json(&actual), to_json(&reply), "entry {} is {command:?}", number + 1);
    }
    let recorded: Fleet = serde_json::from_str(state).unwrap();
    assert_eq!(fleet, recorded);
    fleet
}

#[test]
fn golden_logs_replay_identically() {
    for (level, history) in GOLDEN {
        assert_eq!(replay(history).level, level);
    }
}

/// Sends every kind of command at this level. Returns the log and the final state.
fn record_log(level: u32) -> (String, Fleet) {
    RECORD.take();
    let mut fixture = populated_fleet();
    fixture.apply(Mutation::RaiseLevel { level });
    if level >= crate::fleet::LEVEL_3 {
        // The outbox records the end of a rollout only while it has a subscriber.
        fixture.apply(super::outbox::subscribe("early"));
    }
    // Departures go last, or later commands for those hosts would be refused.
    let (departures, others): (Vec<Mutation>, Vec<Mutation>) = sample_mutations()
        .into_iter()
        .partition(|mutation| matches!(mutation, Mutation::Depart { .. }));
    for mutation in others
        .into_iter()
        .chain(departures)
        .filter(|mutation| !matches!(mutation, Mutation::RaiseLevel { .. }))
    {
        fixture.apply(if level == 1 {
            mutation
        } else {
            mutation.with_default_caller(|| Caller::loopback(&h(1)))
        });
    }
    let history = RECORD
        .with_borrow(|record| record.iter().map(|entry| to_json(entry) + "\n").collect::<String>());
    (history + &to_json(&fixture.fleet), fixture.fleet)
}

#[test]
fn fresh_log_replays_identically() {
    for (level, _) in GOLDEN {
        let (history, fleet) = record_log(level);
        println!("level {level}\n{history}");
        assert_eq!(replay(&history), fleet);
    }
}
