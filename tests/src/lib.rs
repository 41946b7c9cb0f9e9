//! Fixtures for cluster tests, which run real agents, keepers and services on loopback.
//!
//! Guarantees: a [`TestFleet`] leaves no process behind, however its test ends, and touches no
//! other fleet's processes. An interrupted test leaves only files. Every wait has a deadline, and
//! reports what it waited for. The programs are built from the current sources.
//!
//! Out of scope: sleeps in place of conditions, and access to an agent other than through its API
//! and signals.

mod alarms;
mod certificate;
mod cli;
mod clusters;
mod daemon;
mod disk;
mod files;
mod fixture;
mod metrics;
mod namespaces;
mod output;
mod packing;
mod pages;
mod process_faults;
mod processes;
mod proxy;
mod releases;
mod rng;
mod rpc;
mod under_load;
mod units;
mod userdata;
mod views;
mod visitors;
mod watcher;
mod web;

pub use alarms::{push_with_policy, wait_for_unknown_alarm};
pub use certificate::Certificate;
pub use cli::{expect_exit, run_cli, run_cli_with, run_ok, wait_for_output};
pub use clusters::{cluster_show, wait_for_new_cluster};
pub use daemon::{AgentCommand, AgentExit};
pub use disk::Disk;
pub use files::FileServer;
pub use fixture::{THINK_TIME, TestFleet, WAIT_TIMEOUT, policy, poll_until, poll_with_timeout};
pub use metrics::{enable_metrics, http, scrape};
pub use namespaces::{
    as_pid_1, clock_offset_wrapper, report_skip, with_own_mounts, with_own_network,
};
pub use output::JsonOutput;
pub use packing::pack_release;
pub use pages::{code_block, code_blocks};
pub use process_faults::{ProcessFault, Victim};
pub use processes::{keeper_of, memory_mib, service_pid, service_pids, signal};
pub use proxy::Network;
pub use rng::{Rng, seeded};
pub use rpc::{client, exit_code_of, next_step_of, test_operator};
pub use under_load::{RolloutUnderLoad, phase_count};
pub use units::copy_system_units;
pub use userdata::{common_script, templates, userdata};
pub use views::{hold, host, phase_of, query_release, query_release_at, rollout_phase, web};
pub use visitors::{LastCommand, Visitors, judge_as_visitor};
pub use watcher::RolloutWatcher;
pub use web::WebServer;
