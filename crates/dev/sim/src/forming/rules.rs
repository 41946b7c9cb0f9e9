//! For each rule of forming, where two groups form without it.

use super::scenario::{BASE, Lists, Scenario, any, at};

const AGREED: Scenario = Scenario { begun: Some((0b111, 0b111)), ..BASE };

const SET_ASIDE: Scenario = Scenario {
    about: "all have agreed; one host crashes, one is terminated, which an operator sets aside",
    lists: Lists::These(&[&[0b001], &[], &[]]),
    crashes: at(1, 0b001),
    terminated: at(1, 0b100),
    set_aside: at(1, 0b001),
    ..AGREED
};

/// The names are those of `crates/dev/sim/mutants.toml`.
pub(super) const RULES: &[Scenario] = &[
    Scenario { name: "forming-expected", about: "any lists", ..BASE },
    Scenario {
        name: "forming-every-host",
        about: "whole lists, an operator sets a terminated host aside",
        lists: Lists::Whole,
        terminated: at(1, 0b100),
        set_aside: any(1),
        ..BASE
    },
    Scenario {
        name: "forming-late-enough",
        about: "two lists with one host in common",
        lists: Lists::These(&[&[0b011], &[0b110], &[]]),
        ..BASE
    },
    Scenario {
        name: "forming-late-most",
        about: "1 of 3 hosts expected, two lists with one host in common",
        expected: 1,
        lists: Lists::These(&[&[0b011], &[0b110], &[]]),
        ..BASE
    },
    Scenario {
        name: "forming-late-oldest",
        about: "3 of 5 hosts expected, whole lists, the two oldest have a group",
        hosts: 5,
        expected: 3,
        lists: Lists::Whole,
        formed: 0b0_0011,
        ..BASE
    },
    Scenario {
        name: "forming-late-launch",
        about: "2 of 3 hosts expected, the last launched later, whole lists, the oldest has a group, alone",
        lists: Lists::Whole,
        formed: 0b001,
        together: Some(1),
        ..BASE
    },
    Scenario { name: "forming-unanimous", about: "any lists", ..BASE },
    Scenario {
        name: "forming-one-agreement",
        about: "two lists with one host in common",
        lists: Lists::These(&[&[0b101], &[0b110], &[]]),
        ..BASE
    },
    Scenario {
        name: "forming-agreement-stored",
        about: "two lists with one host in common, which crashes",
        lists: Lists::These(&[&[0b101], &[0b110], &[]]),
        crashes: at(1, 0b100),
        ..BASE
    },
    Scenario {
        name: "forming-initialising-stored",
        about: "all have agreed; one host crashes, one is terminated",
        lists: Lists::These(&[&[0b111], &[], &[]]),
        crashes: at(1, 0b001),
        terminated: at(1, 0b100),
        ..AGREED
    },
    Scenario { name: "forming-group-is-final", about: "any lists", ..BASE },
    Scenario { name: "forming-withdrawn-by-all", ..SET_ASIDE },
    Scenario {
        name: "forming-withdrawn-for-good",
        about: "h1 has agreed to h1 h2, whom it proposed; h2 is given h2 h3; h1 crashes once and h2 twice",
        lists: Lists::These(&[&[], &[0b110], &[]]),
        begun: Some((0b011, 0b001)),
        // Nobody is left for later: that has nothing to do with it, and takes many states.
        earlier: 0b111,
        crashes: at(3, 0b011),
        limit: 300_000,
        ..BASE
    },
    Scenario { name: "forming-gone-unheard", ..SET_ASIDE },
    Scenario {
        name: "forming-same-state",
        about: "all have agreed, one is terminated, which an operator sets aside; one host crashes, one loses its disk",
        lists: Lists::These(&[&[0b001], &[], &[]]),
        crashes: at(1, 0b001),
        emptied: at(1, 0b010),
        dead: 0b100,
        set_aside: at(1, 0b001),
        ..AGREED
    },
];
