//! Runs `bin/serve` and `bin/migrate` so that they outlive the agent.
//!
//! [`keeper::run`] is a process of its own, one for each instance of a service; [`KeeperClient`] is the agent's end of
//! it. If the agent is killed, with its whole process group, the service keeps its pid. If the keeper is killed, the
//! next one adopts the service by pid, start time and boot id. Every request carries a fence, and a keeper refuses one
//! that is older than the newest on disk.
//!
//! The [`responder`] is the other process that outlives the agent: it answers a load balancer's health checks.
//!
//! Each of an operator's [`runs`] has a keeper of its own, which starts its program in the same way.
//!
//! The [`guard`] outlives the agent too: it changes the host's system, and goes back if that fails.
//!
//! Absent from the keeper on purpose: health, deadlines, and whether to try again.
//!
//! # Under systemd
//!
//! The agent's unit must say `KillMode=process`. By default systemd kills the whole control group when the agent stops,
//! and with it every keeper and service. The units in `packaging/systemd` also give services cgroups of their own.
//!
//! # Why a keeper
//!
//! - **Not a systemd unit for each service**: systemd records no start before it happens, and knows no fences, so a
//!   migration could run twice.
//! - **Not a double fork**: the exit code would be lost, and restarts would stop with the agent.
//! - **Not gRPC**: it would take megabytes in a process that every service has.
//! - **No pipes for output**: a writer blocks or breaks when its reader dies. Programs write to files, which the agent
//!   reads. Forwarding to journald would be a second copy with other limits, without the places from which a reader
//!   goes on.
//!
//! # Limits
//!
//! - No `pre_exec`, as it is `unsafe`. So the keeper takes on limits and cgroup itself while it starts a program, and
//!   supplementary groups are dropped.
//! - Processes that left both the service's process group and its process tree are found only where the service has a
//!   cgroup, once a keeper has died.
//!
//! # Changing the protocol
//!
//! Agents are upgraded while keepers run on, so an agent must always be able to ask an older keeper what it sees, and
//! tell it to stop. Raise the protocol's version only when an older keeper would misread one of these, and then speak
//! both versions. Anything else that an older keeper would misunderstand becomes a request of its own, which it refuses
//! as unknown: `StartInManner` is one. A keeper from another program file is replaced at the next start of its service.

pub mod account;
pub mod cgroup;
mod client;
pub mod environment;
pub mod guard;
pub mod init;
pub mod keeper;
pub mod limits;
pub mod logs;
mod processes;
mod protocol;
mod record;
pub mod responder;
pub mod runs;
mod socket;
mod tcp_table;

pub use client::{KeeperClient, Options};
pub use keeper::KeeperError;
pub use record::running_service;
pub use tcp_table::table_address;
