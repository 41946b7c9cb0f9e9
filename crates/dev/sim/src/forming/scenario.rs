//! Forming scenarios: the number of hosts, their inventory lists and the faults. Sets of hosts are
//! bit masks.

#[derive(Debug, Clone, Copy)]
pub(super) struct Scenario {
    pub(super) name: &'static str,
    /// A description for the output.
    pub(super) description: &'static str,
    pub(super) hosts: usize,
    /// The value of `bootstrap_expect`.
    pub(super) expected: usize,
    /// The host lists that the inventory can return to each host.
    pub(super) lists: Lists,
    /// A roster that its first host has already proposed in round 1, as (its hosts, the hosts that
    /// have agreed to it).
    pub(super) initial_roster: Option<(u8, u8)>,
    /// Hosts that have already formed a group. All others are new.
    pub(super) formed: u8,
    /// Hosts that are listed but never start.
    pub(super) absent: u8,
    /// Hosts whose agents wait for every host, as in earlier releases.
    pub(super) legacy_agents: u8,
    /// Hosts count as launched together if their indexes differ by at most this.
    pub(super) launch_window: Option<u64>,
    /// Crashes, before or after any effect.
    pub(super) crashes: Faults,
    /// State directories that are emptied.
    pub(super) disk_losses: Faults,
    /// Hosts that are terminated at the start, after sending their first messages.
    pub(super) dead: u8,
    /// Hosts that are terminated.
    pub(super) terminated: Faults,
    /// Failures to initialise a group.
    pub(super) failures: Faults,
    /// Hosts on which an operator bootstraps the cluster without a terminated host.
    pub(super) exclusions: Faults,
    /// Rosters of later rounds are not explored.
    pub(super) max_rounds: u64,
    /// The default limit on states.
    pub(super) max_states: usize,
    /// Runs only with `--full`.
    pub(super) is_long: bool,
    /// A documented limit: two groups are expected to form.
    pub(super) expects_split: bool,
    /// A mutant has disabled a rule. Liveness is not checked, and no message is pruned as stale.
    pub(super) is_mutant: bool,
}

/// The host lists that the inventory can return.
#[derive(Debug, Clone, Copy)]
pub(super) enum Lists {
    /// All hosts.
    Complete,
    /// Any subset that includes the asking host.
    Any,
    /// The possible lists of each host.
    PerHost(&'static [&'static [u8]]),
}

/// The budget for one kind of fault.
#[derive(Debug, Clone, Copy)]
pub(super) struct Faults {
    /// The maximum number of these faults in one trace.
    pub(super) count: u8,
    /// The hosts on which the fault can occur.
    pub(super) at: u8,
}

const NONE: Faults = Faults { count: 0, at: 0 };

pub(super) const fn on_any_host(count: u8) -> Faults {
    Faults { count, at: 0xff }
}

/// At most `count` faults, on the hosts in the bit mask `at`.
pub(super) const fn at(count: u8, at: u8) -> Faults {
    Faults { count, at }
}

pub(super) const BASE: Scenario = Scenario {
    name: "",
    description: "",
    hosts: 3,
    expected: 2,
    lists: Lists::Any,
    initial_roster: None,
    formed: 0,
    absent: 0,
    legacy_agents: 0,
    launch_window: None,
    crashes: NONE,
    disk_losses: NONE,
    dead: 0,
    terminated: NONE,
    failures: NONE,
    exclusions: NONE,
    max_rounds: 2,
    max_states: 100_000,
    is_long: false,
    expects_split: false,
    is_mutant: false,
};

/// Scenarios in which exactly one group must form.
pub(super) const SAFE: &[Scenario] = &[
    Scenario {
        name: "two",
        description: "2 of 2 hosts expected, any lists, 2 crashes, 1 failed initialisation",
        hosts: 2,
        crashes: on_any_host(2),
        failures: on_any_host(1),
        ..BASE
    },
    Scenario {
        name: "calm",
        description: "3 of 3 hosts expected, complete lists, no crash, one round",
        expected: 3,
        lists: Lists::Complete,
        max_rounds: 1,
        max_states: 1_000_000,
        ..BASE
    },
    Scenario {
        name: "crashes",
        description: "3 of 3 hosts expected, complete lists, 2 crashes, 1 failed initialisation",
        expected: 3,
        lists: Lists::Complete,
        crashes: on_any_host(2),
        failures: on_any_host(1),
        ..BASE
    },
    Scenario { name: "lists", description: "2 of 3 hosts expected, any lists, no crash", ..BASE },
    Scenario {
        name: "agreed",
        description: "2 of 3 hosts expected, all have agreed, any lists, 1 crash, 1 host terminated",
        initial_roster: Some((0b111, 0b111)),
        crashes: on_any_host(1),
        terminated: on_any_host(1),
        ..BASE
    },
    Scenario {
        name: "four",
        description: "3 of 4 hosts expected, two lists with two hosts in common, of whom one crashes",
        hosts: 4,
        expected: 3,
        lists: Lists::PerHost(&[&[0b0111], &[], &[], &[0b1110]]),
        crashes: at(1, 0b0110),
        ..BASE
    },
    Scenario {
        name: "four-agreed",
        description: "3 of 4 hosts expected, all have agreed, complete lists, 1 crash, 1 host terminated",
        hosts: 4,
        expected: 3,
        lists: Lists::Complete,
        initial_roster: Some((0b1111, 0b1111)),
        crashes: on_any_host(1),
        terminated: on_any_host(1),
        ..BASE
    },
    Scenario {
        name: "five",
        description: "3 of 5 hosts expected, two lists with one host in common, which crashes",
        hosts: 5,
        expected: 3,
        lists: Lists::PerHost(&[&[0b0_0111], &[], &[], &[], &[0b1_1100]]),
        crashes: at(1, 0b0_0100),
        ..BASE
    },
    Scenario {
        name: "five-agreed",
        description: "3 of 5 hosts expected, all have agreed, complete lists, 1 crash, 1 host terminated",
        hosts: 5,
        expected: 3,
        lists: Lists::Complete,
        initial_roster: Some((0b1_1111, 0b1_1111)),
        crashes: on_any_host(1),
        terminated: on_any_host(1),
        ..BASE
    },
    Scenario {
        name: "emptied",
        description: "3 of 3 hosts expected, complete lists, 1 host loses its disk",
        expected: 3,
        lists: Lists::Complete,
        disk_losses: on_any_host(1),
        ..BASE
    },
    Scenario {
        name: "absent",
        description: "2 of 3 hosts expected, any lists, one never starts, 1 crash",
        absent: 0b100,
        crashes: on_any_host(1),
        max_states: 200_000,
        ..BASE
    },
    Scenario {
        name: "absent-four",
        description: "3 of 4 hosts expected, complete lists, one never starts, 1 crash",
        hosts: 4,
        expected: 3,
        lists: Lists::Complete,
        absent: 0b0010,
        crashes: on_any_host(1),
        ..BASE
    },
    Scenario {
        name: "absent-two",
        description: "3 of 5 hosts expected, complete lists, two never start",
        hosts: 5,
        expected: 3,
        lists: Lists::Complete,
        absent: 0b1_0010,
        ..BASE
    },
    Scenario {
        name: "absent-oldest",
        description: "3 of 4 hosts expected, all launched together, complete lists, the oldest never starts, 1 crash",
        hosts: 4,
        expected: 3,
        lists: Lists::Complete,
        absent: 0b0001,
        launch_window: Some(3),
        crashes: on_any_host(1),
        ..BASE
    },
    Scenario {
        name: "mixed",
        description: "2 of 3 hosts expected, any lists, the agent of one is of an earlier release",
        legacy_agents: 0b010,
        ..BASE
    },
    Scenario {
        name: "grown",
        description: "3 of 5 hosts expected, complete lists, the two oldest have a group",
        hosts: 5,
        expected: 3,
        lists: Lists::Complete,
        formed: 0b0_0011,
        ..BASE
    },
    Scenario {
        name: "grown-from-one",
        description: "2 of 3 hosts expected, the last launched later, complete lists, the oldest has a group, alone, and does not answer",
        lists: Lists::Complete,
        formed: 0b001,
        launch_window: Some(1),
        ..BASE
    },
];

/// Cases in which no rule prevents two groups. They are why `bootstrap_expect` must exceed half of
/// the fleet.
pub(super) const LIMITS: &[Scenario] = &[
    Scenario {
        name: "limit-halves",
        description: "1 of 2 hosts expected, two lists with no host in common",
        hosts: 2,
        expected: 1,
        lists: Lists::PerHost(&[&[0b01], &[0b10]]),
        expects_split: true,
        ..BASE
    },
    Scenario {
        name: "limit-emptied",
        description: "2 of 3 hosts expected, two lists with one host in common, which agrees and loses its disk",
        lists: Lists::PerHost(&[&[0b101], &[0b110], &[]]),
        disk_losses: at(1, 0b100),
        expects_split: true,
        ..BASE
    },
    Scenario {
        name: "limit-aside",
        description: "2 of 3 hosts expected, two operators set a terminated host aside on two hosts that do not know each other",
        lists: Lists::PerHost(&[&[0b101], &[0b110], &[]]),
        terminated: at(1, 0b100),
        exclusions: at(2, 0b011),
        expects_split: true,
        ..BASE
    },
    Scenario {
        name: "limit-grown-at-once",
        description: "2 of 3 hosts expected, all launched together, complete lists, the oldest has a group, alone, and does not answer",
        lists: Lists::Complete,
        formed: 0b001,
        launch_window: Some(2),
        expects_split: true,
        ..BASE
    },
    Scenario {
        name: "limit-emptied-most",
        description: "2 of 3 hosts expected, complete lists, two have a group, of whom the oldest loses its disk and one does not answer",
        lists: Lists::Complete,
        formed: 0b011,
        disk_losses: at(1, 0b001),
        expects_split: true,
        ..BASE
    },
];

/// Safe scenarios with too many hosts for an exhaustive search.
pub(super) const WALKS: &[Scenario] = &[
    Scenario {
        name: "four-drawn",
        description: "3 of 4 hosts expected, any lists, 2 crashes, 1 host terminated, 1 failed initialisation",
        hosts: 4,
        expected: 3,
        crashes: on_any_host(2),
        terminated: on_any_host(1),
        failures: on_any_host(1),
        ..BASE
    },
    Scenario {
        name: "five-drawn",
        description: "3 of 5 hosts expected, any lists, 2 crashes, 1 host terminated, 1 failed initialisation",
        hosts: 5,
        expected: 3,
        crashes: on_any_host(2),
        terminated: on_any_host(1),
        failures: on_any_host(1),
        ..BASE
    },
];
