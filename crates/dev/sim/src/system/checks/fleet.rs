//! Checks the fleet-wide promises.

use model::{
    RolloutId,
    fleet::{
        Availability, EventKind, Host, Mutation, Outcome, PartState, PhaseKind, Purpose, Report,
        RolloutKind, SUPPORTED_LEVEL,
    },
    planner::HoldReason,
    system::{Reboot, SystemReport},
};

use crate::{
    HostIndex,
    gates::is_manual,
    system::{World, node::host_number},
};

type Violation = Option<(&'static str, String)>;

impl World {
    fn report_violation(&mut self, violation: Violation) {
        if let Some((promise, text)) = violation {
            self.require(false, promise, || text);
        }
    }

    /// Checks promise P1 (capacity) for every service when a host asks to begin.
    pub(in crate::system) fn check_proposal(&mut self, mutation: &Mutation) {
        let Mutation::Report { host, report: Report::System(report), .. } = mutation else {
            return;
        };
        let (SystemReport::Begin { fence, .. }, Some(record)) =
            (&**report, self.fleet.hosts.get(host))
        else {
            return;
        };
        if !record
            .system_change()
            .is_some_and(|it| it.fence == *fence && it.phase == PhaseKind::Granted)
        {
            return;
        }
        let exhausted = record.services.iter().find(|(name, host_service)| {
            let out = self
                .fleet
                .hosts_declaring(name)
                .filter(|(other, it)| *other != host && it.counted && it.is_out());
            let limit = self.fleet.max_unavailable(name) as usize;
            host_service.counted
                && host_service.availability == Availability::In
                && limit <= out.count()
        });
        self.report_violation(
            exhausted.map(|(name, _)| {
                ("P1", format!("{host} begins, and the budget of {name} is spent"))
            }),
        );
    }

    pub(in crate::system) fn check_entry(&mut self) {
        let slots =
            self.fleet.present().find_map(|(name, record)| self.slot_violation(name, record));
        self.report_violation(slots);
        let events = self
            .fleet
            .events
            .iter()
            .rev()
            .take_while(|event| event.revision == self.fleet.revision);
        for event in events.cloned().collect::<Vec<_>>() {
            let is_system = event.service.as_ref() == Some(&self.system);
            match (&event.kind, event.rollout) {
                (EventKind::Quarantined { release, reason }, _)
                    if !is_system && !is_manual(reason) =>
                {
                    self.require(self.history.has_flawed_host, "P6", || {
                        format!("the good release {release} is quarantined")
                    });
                }
                (EventKind::LevelRaised { level }, _) if *level > SUPPORTED_LEVEL => {
                    self.check_level();
                }
                _ if !is_system => (),
                (EventKind::Granted { to, .. }, id) => {
                    let system = &self.fleet.services[&self.system];
                    let reboots = id.is_some_and(|id| system.rollouts()[&id].reboot.is_some());
                    let is_quarantined = !reboots
                        && to.as_ref().is_some_and(|to| system.quarantine().contains_key(to));
                    self.require(!is_quarantined, "P6", || {
                        "a quarantined system is granted".into()
                    });
                    event.host.iter().for_each(|host| self.check_voters(host_number(host)));
                }
                (EventKind::Resumed { .. }, _) => self.history.lost_hosts.clear(),
                (EventKind::RolloutBegan { .. }, Some(id)) => {
                    self.history.started_at.insert(id, self.at);
                }
                (EventKind::RolloutEnded { outcome }, Some(id)) => {
                    self.hit(outcome.label());
                    if *outcome == Outcome::Completed {
                        self.check_completed(id);
                    }
                }
                _ => (),
            }
        }
    }

    fn slot_violation(&self, host: &model::HostId, record: &Host) -> Violation {
        let system = record.system_change();
        record.services.iter().filter(|(name, _)| !name.is_system()).find_map(
            |(name, host_service)| {
                let is_consistent = match (system, &host_service.change) {
                    (Some(system), Some(change)) if change.purpose == Purpose::System => {
                        change.fence == system.fence
                    }
                    (Some(_), change) => {
                        change.as_ref().is_some_and(|change| change.phase == PhaseKind::Parked)
                    }
                    (None, _) => !host_service.is_held_by_system(),
                };
                if !is_consistent {
                    return Some((
                        "P10",
                        format!("{host} holds only one of the slots of @system and {name}"),
                    ));
                }
                let lock = system.and_then(|_| self.fleet.services[name].migration_lock())?;
                (lock.host == *host)
                    .then(|| ("P2", format!("{host} changes its system while it migrates {name}")))
            },
        )
    }

    fn check_voters(&mut self, granted: HostIndex) {
        let names = &self.cluster.names;
        let voters = &self.cluster.voters;
        let is_changing = |host: HostIndex| {
            self.fleet.hosts.get(&names[host]).is_some_and(|it| it.system_change().is_some())
        };
        let is_silent = |host: HostIndex| {
            let now = model::Timestamp(self.at);
            self.cluster
                .leader
                .as_ref()
                .is_some_and(|(_, sightings)| sightings.is_silent(&names[host], now))
        };
        let remaining =
            voters.iter().filter(|voter| !is_changing(**voter) && !is_silent(**voter)).count();
        let is_safe = voters.len() < 3
            || !voters.contains(&granted)
            || !is_changing(granted)
            || voters.len() < 2 * remaining;
        self.require(is_safe, "P17", || {
            format!("the change of h{granted} leaves {remaining} of the voters")
        });
    }

    fn check_level(&mut self) {
        self.hit("higher level");
        let is_idle = self.fleet.services[&self.system].active_id().is_none()
            && self
                .fleet
                .present()
                .all(|(host, _)| self.nodes[host_number(host)].ledger.change.is_none());
        self.require(is_idle, "P16", || {
            "the fleet level rises while a host may have to go back".into()
        });
        let previous =
            self.fleet.present().filter_map(|(host, _)| self.nodes[host_number(host)].previous);
        let lowest = previous.map(|system| self.scenario.systems[system].level).min();
        let is_allowed = self.fleet.level <= self.fleet.services[&self.system].allowed_level
            || lowest.is_none_or(|lowest| self.fleet.level <= lowest);
        self.require(is_allowed, "P16", || {
            "the fleet level rises above that of a previous system".into()
        });
    }

    /// Promise P12 (outcomes): every host that took part runs and boots the system, or has
    /// rebooted. After a rollback, no host runs the failed system.
    fn check_completed(&mut self, id: RolloutId) {
        let rollouts = self.fleet.services[&self.system].rollouts();
        let rollout = &rollouts[&id];
        let failed = match rollout.kind {
            RolloutKind::RollbackOf { rollout, .. } => rollouts[&rollout].target.as_ref(),
            _ => None,
        };
        let offender = self.fleet.present().find(|(name, _)| {
            let host = host_number(name);
            let part = rollout.parts.get(*name).map(|part| part.state);
            let node = &self.nodes[host];
            let expected =
                rollout.target.as_ref().and_then(|target| self.scenario.system_of(target, host));
            match (part, expected) {
                (Some(PartState::Changed), _) if rollout.reboot == Some(Reboot::Always) => {
                    node.booted_at < self.history.started_at[&id]
                }
                _ if node.has_drifted => false,
                (Some(PartState::Changed), Some(expected)) => {
                    (node.running, node.boot_default) != (expected, expected)
                }
                _ => failed.is_some_and(|failed| {
                    Some(failed) != rollout.target.as_ref()
                        && self.scenario.system_of(failed, 0) == Some(node.running)
                }),
            }
        });
        let violation =
            offender.map(|(host, _)| ("P12", format!("{id} has completed without {host}")));
        if rollout.reboot.is_some() {
            self.hit("rolling reboot");
        }
        self.report_violation(violation);
    }

    /// Promise P18 (canaries): a system release that has not worked on any host may hang only its
    /// canary hosts.
    pub(in crate::system) fn check_host_loss(&mut self, host: HostIndex) {
        let system = self.nodes[host].running;
        let change = self.fleet.hosts[&self.cluster.names[host]].system_change();
        let Some((id, fence)) = change.and_then(|it| Some((it.purpose.rollout()?, it.fence)))
        else {
            return;
        };
        let losses = &mut self.history.lost_hosts;
        losses.retain(|(.., other)| *other != fence);
        losses.push((id, system, fence));
        let lost = losses.iter().filter(|loss| (loss.0, loss.1) == (id, system)).count();
        let policy = &self.fleet.services[&self.system].policy;
        // A host that is reset in time reports an ordinary failure, which the policy may tolerate.
        let limit = (policy.canary.get() + policy.failure_tolerance) as usize;
        let was_repaired = self.nodes.iter().any(|node| node.repaired.contains(&system));
        self.require(lost <= limit || was_repaired, "P18", || {
            format!("system {system} has killed {lost} hosts")
        });
    }

    /// Promise P10 (reasons): a rollout that does not move has a hold.
    pub(in crate::system) fn check_holds(&mut self) {
        let holds = &self.cluster.holds;
        for hold in holds.iter().filter(|hold| matches!(hold.why, HoldReason::System { .. })) {
            self.coverage.hit(crate::coverage::Group::System, hold.why.name());
        }
        let unexplained = self.fleet.services.iter().find(|(name, service)| {
            self.cluster.is_idle
                && service.active_id().is_some()
                && holds.iter().all(|hold| hold.service != **name)
        });
        self.report_violation(
            unexplained
                .map(|(name, _)| ("P10", format!("the rollout of {name} waits without a hold"))),
        );
    }

    /// In an idle fleet, each host runs its recorded system. That must be the last completed one,
    /// unless a hold or an operator's action explains the difference.
    pub(in crate::system) fn check_converged(&mut self) {
        let system = &self.fleet.services[&self.system];
        let offender = self.fleet.hosts_declaring(&self.system).find(|(name, host_service)| {
            let host = host_number(name);
            let node = &self.nodes[host_number(name)];
            let recorded = host_service
                .current
                .as_ref()
                .and_then(|release| self.scenario.system_of(release, host));
            let matches_record =
                recorded.is_none_or(|it| (it, it) == (node.running, node.boot_default));
            let is_current =
                system.last_completed().is_none_or(|it| host_service.current.as_ref() == Some(it));
            let is_held = self.cluster.holds.iter().any(|hold| hold.service == self.system);
            !((matches_record || node.has_drifted || node.ledger.damaged)
                && (is_current || system.is_mixed() || is_held))
        });
        self.report_violation(
            offender
                .map(|(host, _)| ("settles", format!("{host} does not have the fleet's system"))),
        );
    }
}
