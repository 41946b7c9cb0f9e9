//! P19: determines which gates apply to a rollout's next step, and whether approvals or overrides
//! have opened them.
//!
//! Guarantee: no rollout passes a closed gate or a freeze without an operator's override.
//!
//! Limits:
//! - Neither a gate nor a freeze holds a rollback, maintenance, a new host, or the end of a
//!   downtime.
//! - If all canary hosts drop out before they begin, the next wave follows the `wave` gates. It can
//!   then begin after the start window has closed.
//!
//! Out of scope: windows and alarms. Only the leader knows their state, so the planner checks them.

mod alarms;
mod approvals;
pub(super) mod freeze;
mod partners;
mod rights;
mod steps;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::{approvals::Approval, freeze::Freeze, rights::Rights};
use super::{
    Availability, HostService, Operator, PartState, Rollout, RolloutKind, RolloutPhase, Service,
    UpgradeLock, View,
};
use crate::{
    HostId, Release,
    fleet::since,
    policy::{FREEZE, Gate, GatePoint},
};

/// A rollout's record of its gates and alarms.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Gating {
    /// The rollout passed its start gates before its first wave. That happens if it, or a rollout
    /// that migrates together with it, has migrated or stopped hosts, or if an earlier push
    /// has left canary hosts.
    pub started: bool,
    /// The approvals, oldest first.
    pub approvals: Vec<Approval>,
    /// The gates and alarms that an operator has overridden.
    pub opened: BTreeMap<String, Operator>,
    /// The alarms that were not firing when a wave began. Only these can halt the rollout or roll
    /// it back.
    pub armed: BTreeSet<String>,
    /// The alarms that were quiet at the start of a wave, when there were both updated and pending
    /// hosts to compare.
    pub compared: BTreeSet<String>,
    /// The alarm that caused a halt or rollback.
    pub fired: Option<String>,
    /// A wave is planned, but no host has begun, so the start gates still apply.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub awaits_start: bool,
    /// No host of the current wave has begun, so the wave gates still apply.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub awaits_wave: bool,
    /// At the leader's last check, gates blocked the rollout before the first host of a wave.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub is_held: bool,
    /// The people whose pushes joined this rollout.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub pushers: BTreeSet<String>,
}

/// The kinds of step that a gate, an alarm or a freeze can hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Advance {
    /// The end of staging, and the first migration, stop or host.
    Start,
    /// The canary wave, or a grant within any wave.
    Turn,
    /// A later wave.
    Wave,
    /// Completion.
    Done,
}

/// The conditions for one step, excluding overridden ones.
#[derive(Default)]
pub(crate) struct Conditions<'a> {
    /// The freeze that blocks the step.
    pub(crate) freeze: Option<&'a Freeze>,
    /// The gates that lack approvals.
    pub(crate) unapproved: Vec<&'a Gate>,
    /// The gates whose windows must be open.
    pub(crate) windows: Vec<&'a Gate>,
    /// Whether the alarms must be quiet.
    pub(crate) needs_quiet: bool,
}

impl Rollout {
    /// Whether the host would be left without a release while a gate holds this rollout. In a
    /// rolling reboot, even a finished host may have none, because a reboot installs no
    /// release.
    pub(crate) fn leaves_empty(&self, host: &HostId, host_service: &HostService) -> bool {
        host_service.current.is_none()
            && self.parts.get(host).is_some_and(|part| match part.state {
                PartState::Pending | PartState::Failed => true,
                PartState::Changed => self.reboot.is_some(),
                PartState::Changing | PartState::Dropped => false,
            })
    }

    pub(crate) fn has_opened(&self, name: &str) -> bool {
        self.gating.opened.contains_key(name)
    }
}

impl Service {
    /// Whether no gate, alarm or freeze holds the rollout: it is a rollback, or a push of an
    /// earlier good release.
    #[must_use]
    pub fn is_exempt(&self, rollout: &Rollout) -> bool {
        match rollout.kind {
            RolloutKind::Rollback | RolloutKind::RollbackOf { .. } => true,
            RolloutKind::Restart => false,
            RolloutKind::Push => rollout.target.as_ref().is_some_and(|target| {
                self.has_completed(target)
                    && !self.retreats().contains_key(&target.id)
                    && !self.is_migration_undone(target)
                    && !rollout.downtime.requested
            }),
        }
    }

    fn has_completed(&self, release: &Release) -> bool {
        self.completed().iter().any(|it| it.id == release.id)
    }

    /// Whether the host runs, or is changing to, a release that has yet to pass the gates.
    pub(crate) fn runs_unapproved(&self, host_service: &HostService) -> bool {
        let next = host_service.change.as_ref().and_then(|change| change.to.as_ref());
        host_service.current.iter().chain(next).any(|release| self.is_unapproved(release))
    }

    pub(in crate::fleet) fn is_unapproved(&self, release: &Release) -> bool {
        let is_current = self.last_completed().is_some_and(|current| current.id == release.id);
        !self.has_completed(release) || (self.retreats().contains_key(&release.id) && !is_current)
    }

    /// Whether a pending host counts as unchanged in an alarm's comparison. A host on a superseded
    /// release does not, because that release may have the same defect as the new one.
    pub(crate) fn is_comparable(&self, host_service: &HostService) -> bool {
        !host_service.is_out() && !self.runs_unapproved(host_service)
    }
}

impl<'a> View<'a> {
    /// Whether a gate, an alarm or a freeze applies to the rollout at any point.
    pub(crate) fn is_gated(&self, rollout: &Rollout) -> bool {
        self.find_service(&rollout.service).is_some_and(|(_, service)| {
            (service.policy.is_gated() || self.freeze.is_some()) && !service.is_exempt(rollout)
        })
    }

    /// The conditions for a step of a rollout of any service.
    pub(crate) fn conditions(&self, rollout: &Rollout, advance: Advance) -> Conditions<'a> {
        let Some((_, service)) =
            self.find_service(&rollout.service).filter(|_| self.is_gated(rollout))
        else {
            return Conditions::default();
        };
        // Stopped hosts must not wait between waves, so with downtime the wave gates apply at the
        // start.
        let has_downtime = rollout.downtime.requested || service.is_down();
        let is_due = |gate: &&Gate| match advance {
            Advance::Start => {
                gate.at == GatePoint::Start || (gate.at == GatePoint::Wave && has_downtime)
            }
            Advance::Turn => gate.at == GatePoint::Wave && rollout.gating.awaits_wave,
            Advance::Wave => gate.at == GatePoint::Wave,
            Advance::Done => gate.at == GatePoint::Done,
        };
        // Also require wave approvals at completion, or a rollout with a single wave would bypass
        // them.
        let is_overdue = |gate: &Gate| advance == Advance::Done && gate.at == GatePoint::Wave;
        let gates = service.policy.gates.iter().filter(|gate| !rollout.has_opened(&gate.name));
        let unapproved = gates
            .clone()
            .filter(|gate| (is_due(gate) || is_overdue(gate)) && rollout.lacks_approvals(gate))
            .collect();
        let freeze = self.freeze.filter(|_| !rollout.has_opened(FREEZE));
        // During a downtime, windows and alarms are skipped so that stopped hosts return sooner. If
        // only a partner is down, that applies only to the active rollout, because the
        // partner's hosts do not wait for a queued one.
        let is_urgent = service.is_down()
            || service.active_id() == Some(rollout.id)
            || self.level < since::STRICT_GATES;
        match advance {
            Advance::Start
                if is_urgent
                    && self.has_outage(rollout)
                    && !self.follows_ended_outage(service, rollout) =>
            {
                // An operator may have frozen the fleet to restore the database. So the freeze
                // still blocks the push, unless the push joins a downtime that is
                // already in progress.
                let is_running = |other: &&Rollout| {
                    other.gating.started && other.phase == RolloutPhase::Migrating
                };
                let is_new = self.level >= since::STRICT_GATES
                    && !self.companions(rollout).iter().any(is_running);
                Conditions {
                    unapproved,
                    freeze: freeze.filter(|_| is_new),
                    ..Conditions::default()
                }
            }
            Advance::Turn | Advance::Wave if self.has_outage(rollout) => Conditions::default(),
            _ => Conditions {
                freeze,
                unapproved,
                windows: gates.filter(is_due).collect(),
                needs_quiet: true,
            },
        }
    }

    /// The freeze that blocks the migration of a rollout that is past its start gates, for example
    /// after its backup.
    pub(crate) fn migration_freeze(&self, rollout: &Rollout) -> Option<&'a Freeze> {
        self.conditions(rollout, Advance::Turn).freeze.filter(|_| self.level >= since::STRICT_GATES)
    }

    /// Whether hosts of the rollout's service run a release that has yet to pass the gates, without
    /// an operator's consent.
    fn has_canaries(&self, rollout: &Rollout) -> bool {
        let service = self.service_of(rollout);
        let is_target = |host_service: &HostService| {
            service.is_exempt(rollout) && host_service.current == rollout.target
        };
        !service.is_mixed()
            && self.included_hosts(&rollout.service).any(|(_, host_service)| {
                host_service.current.as_ref().is_some_and(|current| service.is_unapproved(current))
                    && !is_target(host_service)
            })
    }

    /// Whether a downtime keeps hosts stopped until this rollout proceeds.
    pub(in crate::fleet) fn has_outage(&self, rollout: &Rollout) -> bool {
        self.companions(rollout).into_iter().chain([rollout]).any(|it| {
            let is_stopped = |(host, host_service): (&HostId, &HostService)| {
                (host_service.current.is_none()
                    || host_service.change.as_ref().is_some_and(UpgradeLock::is_stop))
                    && (host_service.counts_toward_capacity() || it.has_host(host))
                    && host_service.parked.is_none()
                    && host_service.availability != Availability::Unknown
            };
            self.find_service(&it.service).is_some_and(|(name, service)| {
                service.is_down() && self.members(name).any(is_stopped)
            })
        })
    }

    /// Whether `rollout` is queued behind a push whose downtime is over: each stopped host has a
    /// release again or has failed. All gates then apply, even if a new host has no release
    /// yet.
    fn follows_ended_outage(&self, service: &Service, rollout: &Rollout) -> bool {
        let Some(active) = service.active().filter(|it| it.id != rollout.id) else { return false };
        let has_failed =
            |host: &HostId| active.parts.get(host).is_some_and(|it| it.state == PartState::Failed);
        let counted = || {
            self.members(&rollout.service)
                .filter(|(_, it)| it.counts_toward_capacity() && it.parked.is_none())
        };
        counted().any(|(_, host_service)| host_service.availability == Availability::In)
            && counted()
                .all(|(host, host_service)| host_service.current.is_some() || has_failed(host))
    }

    /// The rollouts of other services that take this step together with `rollout`. Their gates also
    /// block `rollout`.
    pub(crate) fn advancing_with(&self, rollout: &Rollout, advance: Advance) -> Vec<&'a Rollout> {
        let mut others = match advance {
            Advance::Start => self.companions(rollout),
            Advance::Done => self.joint_members(rollout).collect(),
            Advance::Turn | Advance::Wave => Vec::new(),
        };
        others.retain(|it| {
            it.service != rollout.service
                && (advance == Advance::Done || self.progress(it).next == advance)
        });
        others
    }

    /// Classifies a wave of `hosts`. A first wave counts as a later wave if it adds hosts to an
    /// earlier push's canary. Otherwise repeated pushes could update the whole fleet without
    /// passing a wave gate.
    pub(crate) fn wave_advance(&self, rollout: &Rollout, hosts: &[HostId]) -> Advance {
        let extends_canary = |(name, service): (_, &Service)| {
            let included = self.included_hosts(name);
            let exposed: BTreeSet<&HostId> = included
                .filter(|(_, host_service)| service.runs_unapproved(host_service))
                .map(|(host, _)| host)
                .collect();
            let added = hosts.iter().filter(|host| !exposed.contains(host)).count();
            added > 0 && (service.policy.canary.get() as usize) < exposed.len() + added
        };
        if rollout.waves > 0
            || rollout.is_proven()
            || (rollout.kind == RolloutKind::Push
                && self.find_service(&rollout.service).is_some_and(extends_canary))
        {
            Advance::Wave
        } else {
            Advance::Turn
        }
    }
}
