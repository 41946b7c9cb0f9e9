//! Integration tests of the keeper with real processes, and the contract that it shares with its
//! fake.
//!
//! The tests spawn keepers, agents and services by re-executing this binary with one of the ignored
//! tests below.

mod accounts;
mod adoption;
mod cgroups;
mod contract;
mod inheritance;
mod limits;
mod logs;
mod migrations;
mod misbehaving;
mod protocol;
mod readiness;
mod replaced;
mod responder;
mod service;
mod socket_activation;
mod socket_recovery;
mod stops;
mod world;

/// The entry point of a keeper that [`world::World`] spawns.
#[test]
#[ignore = "helper process"]
fn keeper_process() {
    if let Some(dir) = std::env::var_os(world::KEEPER_DIR)
        && let Err(error) = supervisor::keeper::run(dir.as_ref())
    {
        eprintln!("{}", ports::fault::Chain(&error));
        std::process::exit(1);
    }
}

/// The entry point of a service that sends scripted `sd_notify` messages.
#[test]
#[ignore = "helper process"]
fn notifier_process() {
    if let Some(dir) = std::env::var_os(readiness::NOTIFIER_DIR) {
        readiness::run_notifier(dir.as_ref());
    }
}

/// The entry point of an agent that starts a service and then blocks.
#[test]
#[ignore = "helper process"]
fn agent_process() {
    if let Some(dir) = std::env::var_os(world::AGENT_DIR) {
        adoption::run_agent(dir.as_ref());
    }
}
