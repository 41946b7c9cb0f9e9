//! For each safety rule of cluster forming, a scenario in which two groups form if a mutant
//! disables that rule.
//!
//! Sets of hosts are bit masks. In the descriptions, a "list" is the inventory's list of hosts, and
//! to "set a host aside" is to bootstrap the cluster without it.

use super::scenario::{BASE, Lists, Scenario, at, on_any_host};

const AGREED: Scenario = Scenario { initial_roster: Some((0b111, 0b111)), ..BASE };

const HOST_EXCLUDED: Scenario = Scenario {
    description: "all have agreed; one host crashes, one is terminated, which an operator sets aside",
    lists: Lists::PerHost(&[&[0b001], &[], &[]]),
    crashes: at(1, 0b001),
    terminated: at(1, 0b100),
    exclusions: at(1, 0b001),
    ..AGREED
};

/// The names are those of `crates/dev/sim/mutants.toml`.
pub(super) const RULES: &[Scenario] = &[
    Scenario { name: "forming-expected", description: "any lists", ..BASE },
    Scenario {
        name: "forming-every-host",
        description: "complete lists, an operator sets a terminated host aside",
        lists: Lists::Complete,
        terminated: at(1, 0b100),
        exclusions: on_any_host(1),
        ..BASE
    },
    Scenario {
        name: "forming-late-enough",
        description: "two lists with one host in common",
        lists: Lists::PerHost(&[&[0b011], &[0b110], &[]]),
        ..BASE
    },
    Scenario {
        name: "forming-late-most",
        description: "1 of 3 hosts expected, two lists with one host in common",
        expected: 1,
        lists: Lists::PerHost(&[&[0b011], &[0b110], &[]]),
        ..BASE
    },
    Scenario {
        name: "forming-late-oldest",
        description: "3 of 5 hosts expected, complete lists, the two oldest have a group",
        hosts: 5,
        expected: 3,
        lists: Lists::Complete,
        formed: 0b0_0011,
        ..BASE
    },
    Scenario {
        name: "forming-late-launch",
        description: "2 of 3 hosts expected, the last launched later, complete lists, the oldest has a group, alone",
        lists: Lists::Complete,
        formed: 0b001,
        launch_window: Some(1),
        ..BASE
    },
    Scenario { name: "forming-unanimous", description: "any lists", ..BASE },
    Scenario {
        name: "forming-one-agreement",
        description: "two lists with one host in common",
        lists: Lists::PerHost(&[&[0b101], &[0b110], &[]]),
        ..BASE
    },
    Scenario {
        name: "forming-agreement-stored",
        description: "two lists with one host in common, which crashes",
        lists: Lists::PerHost(&[&[0b101], &[0b110], &[]]),
        crashes: at(1, 0b100),
        ..BASE
    },
    Scenario {
        name: "forming-initialising-stored",
        description: "all have agreed; one host crashes, one is terminated",
        lists: Lists::PerHost(&[&[0b111], &[], &[]]),
        crashes: at(1, 0b001),
        terminated: at(1, 0b100),
        ..AGREED
    },
    Scenario { name: "forming-group-is-final", description: "any lists", ..BASE },
    Scenario { name: "forming-withdrawn-by-all", ..HOST_EXCLUDED },
    Scenario {
        name: "forming-withdrawn-for-good",
        description: "h1 has agreed to h1 h2, whom it proposed; h2 is given h2 h3; h1 crashes once and h2 twice",
        lists: Lists::PerHost(&[&[], &[0b110], &[]]),
        initial_roster: Some((0b011, 0b001)),
        // Wait for every host: late joins are irrelevant here, and add many states.
        legacy_agents: 0b111,
        crashes: at(3, 0b011),
        max_states: 300_000,
        ..BASE
    },
    Scenario { name: "forming-gone-unheard", ..HOST_EXCLUDED },
    Scenario {
        name: "forming-same-state",
        description: "all have agreed, one is terminated, which an operator sets aside; one host crashes, one loses its disk",
        lists: Lists::PerHost(&[&[0b001], &[], &[]]),
        crashes: at(1, 0b001),
        disk_losses: at(1, 0b010),
        dead: 0b100,
        exclusions: at(1, 0b001),
        ..AGREED
    },
];
