//! Crash consistency tests for the log store. They simulate a crash after every disk operation,
//! with various patterns of lost writes.
//!
//! Guarantees: if the disk honours flushes, the file opens in the state after some action, no
//! earlier than the last acknowledged one. A state seen after reopening counts as acknowledged. If
//! the disk ignored a flush, the store either has an earlier valid state or reports
//! [`OpenError::Damaged`].
//!
//! The loss of a whole flush cannot be detected from a single file. Writes of 512-byte sectors are
//! assumed to be atomic.

mod disk;
mod history;

use std::{collections::BTreeMap, ops::RangeInclusive};

use futures_util::FutureExt as _;

use self::{
    disk::{CrashImages, Disk},
    history::{History, State, open, read, rng, run_workload},
};
use super::OpenError;

/// The number of actions per workload.
const ACTIONS: usize = 40;
/// The counter for crashes that rolled back an action.
const ROLLED_BACK: &str = "rolled back an action";
/// The counter for images that were rejected as damaged.
const REFUSED: &str = "refused";

/// Opens a disk image, and reads the store's state.
fn recover(image: Vec<u8>) -> Result<State, OpenError> {
    let mut store = open(&Disk::from_image(image))?;
    let state = read(&mut store).now_or_never().expect("reading should not block");
    store.close();
    Ok(state)
}

/// A point in a history at which a crash is simulated.
struct CrashPoint<'a> {
    seed: u64,
    history: &'a History,
    /// The number of disk operations before the crash.
    after: usize,
}

impl CrashPoint<'_> {
    /// Panics with the details needed to reproduce the failure.
    fn fail(&self, scenario: &str, why: &str) -> ! {
        let action = self.history.actions.iter().rfind(|(position, _)| *position <= self.after);
        panic!(
            "seed {}, {scenario} after operation {} of {}, during {:?}: {why}",
            self.seed,
            self.after,
            self.history.ops.len(),
            action.map(|(_, action)| action)
        );
    }

    /// Checks an image from a disk that honours flushes. Returns the number of actions that were
    /// rolled back.
    fn check_crash(&self, scenario: &str, image: Vec<u8>) -> usize {
        let allowed = self.history.allowed(self.after);
        let state = recover(image)
            .unwrap_or_else(|refused| self.fail(scenario, &format!("refused: {refused:?}")));
        match self.newest(&state) {
            Some(at) if allowed.contains(&at) => allowed.end() - at,
            at => self.fail(
                scenario,
                &format!("recovered state {at:?}, where {allowed:?} are valid: {}", brief(&state)),
            ),
        }
    }

    /// Checks an image from a faulty disk. Returns whether it was rejected.
    fn check_corruption(&self, scenario: &str, image: Vec<u8>) -> bool {
        match recover(image) {
            Ok(state) if self.newest(&state).is_some() => false,
            Ok(state) => self.fail(
                scenario,
                &format!("recovered a state that never existed: {}", brief(&state)),
            ),
            Err(OpenError::Damaged { .. }) => true,
            Err(other) => self.fail(scenario, &format!("refused, but as {other:?}")),
        }
    }

    /// The index of the latest state before the crash that equals `state`.
    fn newest(&self, state: &State) -> Option<usize> {
        let begun = *self.history.allowed(self.after).end();
        self.history.states[..=begun].iter().rposition(|(_, candidate)| candidate == state)
    }
}

fn brief(state: &State) -> String {
    format!("{state:?}").chars().take(600).collect()
}

/// The number of times that each case occurred.
type Counts = BTreeMap<&'static str, usize>;

fn crash_everywhere(seed: u64, history: &History, counts: &mut Counts) {
    let mut rng = rng(seed);
    let mut images = CrashImages::default();
    for (position, op) in history.ops.iter().enumerate() {
        let crash_point = CrashPoint { seed, history, after: position };
        if history.created_at <= position {
            let mut cases = vec![("killed during a write", images.killed_during(op, &mut rng))];
            cases.push(("killed", images.all_writes()));
            if !images.is_durable() {
                cases.push(("power lost, unflushed writes dropped", images.flushed_only()));
                cases.push((
                    "power lost, some unflushed writes kept",
                    images.random_subset(&mut rng),
                ));
                cases.push((
                    "power lost, some unflushed writes kept",
                    images.random_subset(&mut rng),
                ));
            }
            for (scenario, image) in cases {
                *counts.entry(scenario).or_default() += 1;
                if crash_point.check_crash(scenario, image) > 0 {
                    *counts.entry(ROLLED_BACK).or_default() += 1;
                }
            }
        }
        images.push(op);
    }
}

/// Injects lost flushes and corruption after every operation.
fn corrupt_everywhere(seed: u64, history: &History, counts: &mut Counts) {
    let mut rng = rng(seed);
    let mut images = CrashImages::default();
    for (position, op) in history.ops.iter().enumerate() {
        let crash_point = CrashPoint { seed, history, after: position };
        if history.created_at <= position {
            for (scenario, image) in [
                ("incomplete flush", images.lost_flush(&mut rng)),
                ("corrupt sectors", images.corrupt_sectors(&mut rng)),
                ("flipped bits", images.flipped_bits(&mut rng)),
            ] {
                *counts.entry(scenario).or_default() += 1;
                if crash_point.check_corruption(scenario, image) {
                    *counts.entry(REFUSED).or_default() += 1;
                }
            }
        }
        images.push(op);
    }
}

/// Generates a history for each seed, checks it with `check`, and returns the counts.
async fn run_seeds(seeds: RangeInclusive<u64>, check: fn(u64, &History, &mut Counts)) -> Counts {
    let mut counts = Counts::new();
    for seed in seeds {
        let history = run_workload(seed, ACTIONS).await;
        for (_, action) in &history.actions {
            *counts.entry(action).or_default() += 1;
        }
        check(seed, &history, &mut counts);
    }
    eprintln!("{counts:#?}");
    counts
}

#[tokio::test]
async fn crash_preserves_acknowledged_state() {
    let counts = run_seeds(1..=3, crash_everywhere).await;
    for case in [
        "append",
        "vote",
        "truncate",
        "purge",
        "install a snapshot",
        "stop",
        "kill",
        "lose power",
        ROLLED_BACK,
    ] {
        assert!(counts.contains_key(case), "{case} was not covered: {counts:?}");
    }
}

#[tokio::test]
async fn corruption_is_rejected_or_yields_earlier_state() {
    let counts = run_seeds(4..=5, corrupt_everywhere).await;
    assert!(counts.contains_key(REFUSED), "no damage was found at all: {counts:?}");
}
