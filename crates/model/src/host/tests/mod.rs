//! Tests of the host machine against fakes in virtual time, and of its transition table in
//! isolation.

mod balancer;
mod batches;
mod changes;
mod combine;
mod crashes;
mod drains;
mod effects;
mod failures;
mod hangs;
mod health;
mod lost_log;
mod migrations;
mod old_copy;
mod phases;
mod prestart;
mod process;
mod random_faults;
mod refusals;
mod registrations;
mod reports;
mod revert_path;
mod staging;
mod stalled_changes;
mod stalls;
mod status_text;
mod steady;
mod stuck;
mod timeouts;
mod unavailable_checks;
mod unused;
mod verdicts;
mod waits;
mod with_fleet;
mod world;

use std::{collections::BTreeSet, time::Duration};

use world::World;

use super::{HostMachine, Ledger, Setup};
use crate::{
    Fence, Incarnation, Policy, Release, Revision,
    fleet::{Availability, ChangeGrant, PhaseKind, ServiceAssignment},
};

const SETUP: Setup = Setup {
    has_balancer: false,
    probe: false,
    notifies_ready: false,
    instances: 1,
    instances_at_once: None,
    beside: None,
    seed: 7,
};
const WITH_BALANCER: Setup = Setup { has_balancer: true, probe: true, ..SETUP };
const PROBE_ONLY: Setup = Setup { has_balancer: false, probe: true, ..SETUP };
const NO_CHECKS: Setup = Setup { has_balancer: false, probe: false, ..SETUP };

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn fence(revision: u64) -> Fence {
    Fence { incarnation: Incarnation(1), revision: Revision(revision) }
}

fn release(id: &str) -> Release {
    Release {
        id: id.parse().unwrap(),
        source: format!("/releases/{id}"),
        migrates: true,
        schema: None,
        definition: None,
        secrets: None,
    }
}

/// An assignment without grants or releases to stage.
fn idle_assignment(current: Option<&str>) -> ServiceAssignment {
    ServiceAssignment {
        data_receipt: None,
        signatures: Default::default(),
        overlap: None,
        stage: vec![],
        keep: BTreeSet::new(),
        migrate: None,
        change: None,
        current: current.map(release),
        parked: false,
        bars_restart: false,
        parked_by: None,
        held_by_system: false,
        falls_back: false,
        incarnation: Default::default(),
        excluded_by: None,
        availability: if current.is_some() { Availability::In } else { Availability::Out },
        staged: BTreeSet::new(),
        policy: Policy::default(),
    }
}

fn grant(revision: u64, from: Option<&str>, to: Option<&str>) -> ChangeGrant {
    ChangeGrant {
        fence: fence(revision),
        rollout: None,
        to: to.map(release),
        from: from.map(release),
        fallback: from.is_some(),
        park: false,
        revert: false,
        phase: PhaseKind::Granted,
        order: Default::default(),
        first_overlap: false,
        together: false,
        compares_ports: false,
        rejoin_soak: None,
        is_known_release: false,
    }
}

/// A steady, registered host that runs the release `current` under fence 1.
fn serving(setup: Setup, current: Option<&str>) -> World {
    let ledger = Ledger {
        serving: current.map(release),
        fence: current.map(|_| fence(1)),
        ..Ledger::default()
    };
    let mut world = World::new(setup, ledger, idle_assignment(current));
    if let Some(id) = current {
        world.set_running(id, fence(1));
    }
    world.boot();
    world.run(secs(2));
    world.clear_history();
    world
}
