//! An old log means for ever what it meant: entry by entry the same answers, and the same state at the end.
//!
//! `history.golden` holds what this machine did at level 1, `history_N.golden` at level N: one entry and its reply a line, and the state in the last one. When a change of
//! `apply` breaks this test, replicas of two releases would differ: gate the change, as ARCHITECTURE says under *Changing what apply
//! does*. What no release has applied yet may be recorded anew: `cargo test -p model played_again -- --nocapture`, which prints it.

use std::cell::RefCell;

use super::{
    format::{every_act, rich},
    *,
};

/// By the level that it was written at.
const GOLDEN: [(u32, &str); 3] = [
    (1, include_str!("history.golden")),
    (2, include_str!("history_2.golden")),
    (3, include_str!("history_3.golden")),
];

thread_local! {
    static RECORD: RefCell<Vec<(Command, Reply)>> = const { RefCell::new(Vec::new()) };
}

/// Takes note of an entry that was applied in this test.
pub(super) fn record(command: &Command, reply: &Reply) {
    RECORD.with_borrow_mut(|record| record.push((command.clone(), reply.clone())));
}

fn line(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).unwrap()
}

/// Plays what was written, entry by entry; the state in the last line is what it owes.
fn play(history: &str) -> Fleet {
    let (log, state) = history.trim_end().rsplit_once('\n').unwrap();
    let mut fleet = Fleet::default();
    for (number, recorded) in log.lines().enumerate() {
        let (command, reply): (Command, Reply) = serde_json::from_str(recorded).unwrap();
        let now = fleet.apply(Revision(number as u64 + 1), &command);
        assert_eq!(line(&now), line(&reply), "entry {} is {command:?}", number + 1);
    }
    let recorded: Fleet = serde_json::from_str(state).unwrap();
    assert_eq!(fleet, recorded);
    fleet
}

#[test]
fn the_log_of_an_earlier_release_has_the_same_answers_and_ends_in_the_same_state() {
    for (level, history) in GOLDEN {
        assert_eq!(play(history).level, level);
    }
}

/// Everything that can be asked, at this level, with the answers and the state at the end.
fn write(level: u32) -> (String, Fleet) {
    RECORD.take();
    let mut lab = rich();
    lab.apply(Act::RaiseLevel { level });
    if crate::fleet::LEVEL_3 <= level {
        // The outbox records the end of a rollout only while it has a target.
        lab.apply(super::outbox::subscribe("early"));
    }
    // Whoever departs takes what follows with it.
    let (last, first): (Vec<Act>, Vec<Act>) =
        every_act().into_iter().partition(|act| matches!(act, Act::Depart { .. }));
    for act in first.into_iter().chain(last).filter(|act| !matches!(act, Act::RaiseLevel { .. })) {
        lab.apply(if level == 1 { act } else { act.with_default_caller(|| Caller::on(&h(1))) });
    }
    let history =
        RECORD.with_borrow(|record| record.iter().map(|entry| line(entry) + "\n").collect::<String>());
    (history + &line(&lab.fleet), lab.fleet)
}

#[test]
fn what_was_written_down_is_played_again_to_the_same_end() {
    for (level, _) in GOLDEN {
        let (history, fleet) = write(level);
        println!("level {level}\n{history}");
        assert_eq!(play(&history), fleet);
    }
}
