//! Checks the promises against the real state of the simulated machines.

mod fleet;
mod trial;

use std::collections::BTreeMap;

use model::{
    Fence, ReleaseId, RolloutId,
    system::trial::{Outcome, Stage},
};

use super::scenario::{FLAWS, SystemIndex};
use crate::{
    SimTime,
    coverage::{Group, Names, labels},
};

/// The history of the fleet, for the checks.
#[derive(Default)]
pub(super) struct History {
    pub(super) migrations: BTreeMap<ReleaseId, Fence>,
    started_at: BTreeMap<RolloutId, SimTime>,
    /// The rollout, system and grant of each change that has hung a host, since the last `resume`.
    lost_hosts: Vec<(RolloutId, SystemIndex, Fence)>,
    /// A trial has left a flawed system on a host, so services can fail outside of trials.
    pub(super) has_flawed_host: bool,
}

/// The history of the last trial on a host, for the checks.
#[derive(Default)]
pub(super) struct TrialHistory {
    /// The system on which a witness last reached the host.
    pub(super) witnessed: Option<SystemIndex>,
    /// An infrastructure failure looked like a failure of the release.
    pub(super) is_ambiguous: bool,
    /// Another system switch held the host's activation lock during the revert.
    pub(super) undo_was_blocked: bool,
    started_at: SimTime,
    /// The running system and the boot default when the trial started.
    before: (SystemIndex, SystemIndex),
    revert_reboots: u32,
}

labels! {
    pub(super) fn power_cut_label(Stage), POWER_CUTS:
    Stage::Created => "power cut: created",
    Stage::Preparing => "power cut: preparing",
    Stage::Activating => "power cut: activating",
    Stage::ArmingBoot => "power cut: arming boot",
    Stage::DrainingToReboot => "power cut: draining to reboot",
    Stage::Rebooting => "power cut: rebooting",
    Stage::RestartingAgent => "power cut: restarting agent",
    Stage::Confirming => "power cut: confirming",
    Stage::Soaking => "power cut: soaking",
    Stage::Committing => "power cut: committing",
    Stage::DrainingToRevert => "power cut: draining to revert",
    Stage::RestoringBoot => "power cut: restoring boot",
    Stage::Ended(_) => "power cut: ended",
}

labels! {
    fn outcome_label(Outcome), OUTCOMES:
    Outcome::Kept => "trial kept",
    Outcome::Untouched => "trial untouched",
    Outcome::Back => "trial back",
    Outcome::Unconfirmed => "trial unconfirmed",
}

/// The required coverage.
pub(crate) const NAMES: Names = &[
    (Group::System, FLAWS),
    (Group::System, POWER_CUTS),
    (Group::System, OUTCOMES),
    (
        Group::System,
        &["completed", "failed", "rolled back", "rollback failed", "aborted", "superseded"],
    ),
    (Group::System, &["services_first", "budget_spent", "voter_needed", "system_change"]),
    (
        Group::System,
        &["busy lock", "drift", "replaced", "migration", "rolling reboot", "higher level"],
    ),
];
