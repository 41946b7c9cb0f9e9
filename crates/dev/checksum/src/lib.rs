//! The checksum of an entry in the simulator's recorded logs.
//!
//! The replay spends most of its time here. This is a separate crate so that `cargo test` can
//! optimise it, without the minutes that optimising the simulator takes.

use flate2::Crc;
use model::{
    Revision,
    fleet::{Event, Fleet, Reply},
};

/// Hashes the state after an entry, with the entry's reply and events.
#[must_use]
pub fn of_entry(after: &Fleet, reply: &Reply, events: &[&Event]) -> u32 {
    // Hash only the revisions of older events. They are most of the state, and earlier checksums
    // cover their content.
    let mut state = after.clone();
    let revisions: Vec<Revision> = state.events.drain(..).map(|event| event.revision).collect();
    let json = serde_json::to_vec(&(state, revisions, reply, events));

    let mut crc = Crc::new();
    crc.update(&json.expect("the state should serialize to JSON"));
    crc.sum()
}
