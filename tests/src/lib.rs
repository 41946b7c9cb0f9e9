//! What the tests of whole clusters stand on: real agents, keepers and services on loopback, and what they are asked.
//!
//! Promise: a stage leaves no process behind, however its test ends (interrupted, too: then only its files stay), and touches none of
//! another one. Every wait has a deadline, and says what it waited for. The programs are built from the current sources.
//! Absent on purpose: sleeps in place of conditions, and any way into an agent but its API and its signals.

mod alarms;
mod asks;
mod certificate;
mod clusters;
mod daemon;
mod dice;
mod disk;
mod disturbed;
mod files;
mod follower;
mod metrics;
mod mischief;
mod namespaces;
mod output;
mod packing;
mod pages;
mod processes;
mod proxy;
mod releases;
mod stage;
mod typed;
mod units;
mod userdata;
mod views;
mod web;

pub use alarms::{alarm_is_unknown, push_with_policy};
pub use asks::{by, client, exit_of, next_of};
pub use certificate::Certificate;
pub use clusters::{goes_over, show};
pub use daemon::{Ended, OneDaemon};
pub use dice::{Dice, seeded};
pub use disk::Disk;
pub use disturbed::{Disturbed, steps};
pub use files::Files;
pub use follower::Follower;
pub use metrics::{enable_metrics, http, scrape};
pub use mischief::{Blow, Victim};
pub use namespaces::{ahead_by_secs, as_pid_1, skipped, with_own_mounts};
pub use output::Output;
pub use packing::packed;
pub use pages::{code_block, code_blocks};
pub use processes::{keeper_of, memory_mib, service_pid, service_pids, signal};
pub use proxy::Wires;
pub use stage::{PATIENCE, Stage, THINK, policy, within};
pub use typed::{done, ends_with, says, typed, typed_with};
pub use units::copy_system_units;
pub use userdata::{common, templates, userdata};
pub use views::{answer, answer_at, hold, host, phase_of, rollout_word, web};
pub use web::Web;
