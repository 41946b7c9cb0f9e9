//! The agent's part of a system change: accepts the grant, starts the guard, and signals the guard
//! when it may continue.
//!
//! Decisions depend on the [`Ledger`] and the current [`Facts`], because the agent is replaced
//! during every change. The guard is responsible for deadlines and for reverting.

mod follow_trial;
mod reports;
mod start_trial;

use std::collections::{BTreeMap, BTreeSet};

use super::{
    End, Kind, Reboot, SystemAssignment, SystemReport, Verdict,
    ledger::Ledger,
    trial::{Plan, Signal, Trial},
};
use crate::{
    Fence, Release, ReleaseId, ServiceName, Timestamp,
    fleet::{Assignment, ChangeGrant, ServiceAssignment},
    host::{Presence, ServiceStatus},
};

/// The agent's observations.
#[derive(Debug, Clone, Copy)]
pub struct Facts<'a> {
    /// The boot-time clock.
    pub now: Timestamp,
    /// The kernel's boot id.
    pub boot: &'a str,
    /// Whether the fleet has accepted the enrolment of this run of the agent.
    pub enrolled: bool,
    /// The host's newest assignment.
    pub assignment: &'a Assignment,
    /// The NixOS system that runs, if it is also the boot default.
    pub installed: Option<&'a str>,
    /// The guard's record.
    pub trial: Option<&'a Trial>,
    /// Whether a guard process exists.
    pub guard_runs: bool,
    /// The status of every configured service.
    pub services: &'a BTreeMap<ServiceName, ServiceStatus>,
    /// For each service, the services that must start before it.
    pub after: &'a BTreeMap<ServiceName, BTreeSet<ServiceName>>,
    /// The results of staging.
    pub verdicts: &'a BTreeMap<ReleaseId, Verdict>,
}

impl<'a> Facts<'a> {
    fn assigned(&self) -> Option<(&'a ServiceAssignment, &'a SystemAssignment)> {
        self.assignment.services.get(&ServiceName::system()).zip(self.assignment.system.as_ref())
    }

    fn grant(&self) -> Option<&'a ChangeGrant> {
        self.assigned()?.0.change.as_ref()
    }

    fn serving(&self) -> BTreeSet<ServiceName> {
        let serving =
            self.services.iter().filter(|(_, status)| status.presence == Presence::Serving);
        serving.map(|(name, _)| name.clone()).collect()
    }
}

/// The change that a grant asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Goal {
    Reboot(Reboot),
    /// Install a different system.
    Install {
        /// The release to verify; `None` for a system from the ledger's history.
        release: Option<Release>,
        system: String,
    },
}

/// Work for the agent. Writes complete before any later effect begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Writes the ledger.
    Persist(Box<Ledger>),
    /// Verifies the goal again, and has a witness confirm the running system. Answered by
    /// [`Machine::on_prepared`].
    Prepare(Fence, Goal),
    /// Stops any guard, and writes this record.
    CreateTrial(Box<Trial>),
    StartGuard,
    /// Writes the signal file that the guard waits for.
    Signal(Signal),
    /// Has a witness reach this host over a new connection, for this trial and step. Answered by
    /// [`Machine::on_witness_result`].
    Witness(Fence, u32),
    /// Proposes a report, retrying until the fleet replies. The reply goes to
    /// [`Machine::on_report_answered`].
    Report(Box<SystemReport>),
}

/// The system machine of one host.
#[derive(Debug)]
pub struct Machine {
    kind: Kind,
    /// The fleet level that this agent supports.
    level: u32,
    ledger: Ledger,
    saved: Ledger,
    effects: Vec<Effect>,
    preparation: Option<(Fence, start_trial::Preparation)>,
    step: follow_trial::Step,
    suspended: Option<(Fence, BTreeSet<ServiceName>)>,
    reports: reports::Reports,
}

impl Machine {
    /// Resumes from the stored ledger.
    #[must_use]
    pub fn new(kind: Kind, level: u32, ledger: Ledger) -> Self {
        let (effects, preparation, step, suspended, reports) = Default::default();
        Self {
            kind,
            level,
            saved: ledger.clone(),
            ledger,
            effects,
            preparation,
            step,
            suspended,
            reports,
        }
    }

    /// The durable state.
    #[must_use]
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// The grant under which the service must be down. Pass it to the service's host machine after
    /// each [`Self::step`].
    #[must_use]
    pub fn suspension(&self, service: &ServiceName) -> Option<Fence> {
        self.suspended
            .as_ref()
            .filter(|(_, services)| services.contains(service))
            .map(|(fence, _)| *fence)
    }

    /// Returns the effects that are due. Call this after each effect's result, when the facts
    /// change, and periodically.
    #[must_use]
    pub fn step(&mut self, facts: &Facts<'_>) -> Vec<Effect> {
        if self.ledger.change.is_some() {
            self.follow(facts);
        } else {
            self.take_grant(facts);
        }
        self.report(facts);
        if self.ledger != self.saved {
            self.saved = self.ledger.clone();
            self.effects.insert(0, Effect::Persist(Box::new(self.ledger.clone())));
        }
        std::mem::take(&mut self.effects)
    }

    /// Handles the result of [`Effect::Prepare`], which has no plan if the requested reboot is
    /// unnecessary.
    pub fn on_prepared(&mut self, fence: Fence, result: Result<Option<Plan>, String>) {
        if self.preparation.take_if(|(requested, _)| *requested == fence).is_none() {
            return;
        }
        match result {
            Ok(Some(plan)) => {
                self.preparation = Some((fence, start_trial::Preparation::Ready(plan, None)));
            }
            Ok(None) => self.end(fence, End::Changed),
            Err(reason) => self.end(fence, End::Abandoned(reason)),
        }
    }

    fn end(&mut self, fence: Fence, end: End) {
        (self.ledger.change, self.ledger.ended) = (None, Some((fence, end)));
        (self.preparation, self.suspended) = (None, None);
    }

    fn installed(&self, facts: &Facts<'_>) -> Option<String> {
        let system = match self.kind {
            Kind::Nixos => facts.installed,
            Kind::Script => self.ledger.system.as_deref(),
        };
        system.filter(|_| !self.ledger.damaged).map(str::to_owned)
    }
}
