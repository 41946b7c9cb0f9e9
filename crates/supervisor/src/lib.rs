//! Runs `bin/serve` and `bin/migrate` so that they outlive the agent.
//!
//! [`keeper::run`] runs as a separate process for each instance of a service, and the agent talks
//! to it through [`KeeperClient`]. The service keeps running if the agent's whole process group is
//! killed. If the keeper is killed, the next one adopts the service by pid, start time and boot id.
//! Starts and stops carry a fence, and a keeper rejects a fence that is older than the newest on
//! disk.
//!
//! The [`responder`] also outlives the agent. It answers a load balancer's health checks.
//!
//! Each operator command (see [`runs`]) has its own keeper, which starts the program in the same
//! way.
//!
//! A program from an image runs in a [`container`], under Deployinator's own init process.
//!
//! The [`guard`] outlives the agent too. It activates a system release, and rolls it back on
//! failure.
//!
//! Out of scope for the keeper: health checks, rollout deadlines and retry policy.
//!
//! # Under systemd
//!
//! The agent's unit must set `KillMode=process`. By default systemd kills the whole control group
//! when the agent stops, and with it every keeper and service. The units in `packaging/systemd`
//! also give services cgroups of their own.
//!
//! # Why a keeper
//!
//! - **Not a systemd unit for each service**: systemd neither persists a start in advance nor
//!   supports fences, so a migration could run twice.
//! - **Not a double fork**: the exit code would be lost, and restarts would stop with the agent.
//! - **Not gRPC**: it would add megabytes of memory for every service.
//! - **No pipes for output**: a writer blocks or fails when its reader dies. Programs write to
//!   files, which the agent reads. Forwarding to journald would create a second copy with different
//!   limits, and without the offsets that readers resume from. A container does get a pipe, because
//!   it cannot outlive the init process that reads it.
//!
//! # Limits
//!
//! - `pre_exec` is not used, because it is `unsafe`. Instead, the keeper applies the limits and the
//!   cgroup to itself while it spawns a program. Supplementary groups are dropped.
//! - After a keeper dies, processes that left both the service's process group and its process tree
//!   can be found only through a cgroup.
//!
//! # Changing the protocol
//!
//! Keepers keep running across agent upgrades, so `Observe` and `Stop` must work with every older
//! keeper. Bump the protocol version only if an older keeper would misread one of these, and then
//! support both versions. For any other incompatible change, add a request such as
//! `StartWithOptions`, which older keepers reject as unknown. A keeper with an outdated executable
//! is replaced at the next start of its service.

pub mod account;
pub mod cgroup;
mod client;
pub mod container;
pub mod environment;
pub mod guard;
pub mod init;
pub mod keeper;
pub mod limits;
pub mod logs;
pub mod memory;
mod processes;
mod protocol;
mod record;
pub mod responder;
pub mod runs;
mod socket;
mod tcp_table;

pub use client::{KeeperClient, Options};
pub use keeper::KeeperError;
pub use processes::instance_processes;
pub use record::{RECORD_FILE, running_service};
pub use tcp_table::table_address;
