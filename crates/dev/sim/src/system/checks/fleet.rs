//! Checks the fleet-wide promises.

use model::{
    RolloutId,
    fleet::{
        Act, Availability, EventKind, Host, Outcome, PartState, PhaseKind, Purpose, Report, RolloutKind,
        SUPPORTED_LEVEL,
    },
    planner::Why,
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
    pub(in crate::system) fn check_proposal(&mut self, act: &Act) {
        let Act::Report { host, report: Report::System(report), .. } = act else { return };
        let (SystemReport::Begin { fence, .. }, Some(record)) = (&**report, self.fleet.hosts.get(host))
        else {
            return;
        };
        if !record.system_change().is_some_and(|it| it.fence == *fence && it.phase == PhaseKind::Granted) {
            return;
        }
        let spent = record.services.iter().find(|(name, host_service)| {
            let out =
                self.fleet.declaring(name).filter(|(other, it)| *other != host && it.counted && it.is_out());
            let limit = self.fleet.max_unavailable(name) as usize;
            host_service.counted && host_service.availability == Availability::In && limit <= out.count()
        });
        self.report_violation(
            spent.map(|(name, _)| ("P1", format!("{host} begins, and the budget of {name} is spent"))),
        );
    }

    pub(in crate::system) fn check_entry(&mut self) {
        let slots = self.fleet.present().find_map(|(name, record)| self.slot_violation(name, record));
        self.report_violation(slots);
        let events = self.fleet.events.iter().rev().take_while(|event| event.revision == self.fleet.revision);
        for event in events.cloned().collect::<Vec<_>>() {
            let is_system = event.service.as_ref() == Some(&self.system);
            match (&event.kind, event.rollout) {
                (EventKind::Quarantined { release, reason }, _) if !is_system && !is_manual(reason) => {
                    self.require(self.history.has_flawed_host, "P6", || {
                        format!("the good release {release} is quarantined")
                    });
                }
                (EventKind::LevelRaised { level }, _) if *level > SUPPORTED_LEVEL => self.check_level(),
                _ if !is_system => (),
                (EventKind::Granted { to, .. }, id) => {
                    let system = &self.fleet.services[&self.system];
                    let reboots = id.is_some_and(|id| system.rollouts[&id].reboot.is_some());
                    let is_quarantined =
                        !reboots && to.as_ref().is_some_and(|to| system.quarantine.contains_key(to));
                    self.require(!is_quarantined, "P6", || "a quarantined system is granted".into());
                    event.host.iter().for_each(|host| self.check_voters(host_number(host)));
                }
                (EventKind::Resumed { .. }, _) => self.history.losses.clear(),
                (EventKind::RolloutBegan { .. }, Some(id)) => drop(self.history.began.insert(id, self.at)),
                (EventKind::RolloutEnded { outcome }, Some(id)) => {
                    self.hit(outcome.word());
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
        record.services.iter().filter(|(name, _)| !name.is_system()).find_map(|(name, host_service)| {
            let is_consistent = match (system, &host_service.change) {
                (Some(system), Some(own)) if own.purpose == Purpose::System => own.fence == system.fence,
                (Some(_), own) => own.as_ref().is_some_and(|own| own.phase == PhaseKind::Parked),
                (None, _) => !host_service.is_held_by_system(),
            };
            if !is_consistent {
                return Some(("P10", format!("{host} holds only one of the slots of @system and {name}")));
            }
            let lock = system.and_then(|_| self.fleet.services[name].migration_lock.as_ref())?;
            (lock.host == *host)
                .then(|| ("P2", format!("{host} changes its system while it migrates {name}")))
        })
    }

    fn check_voters(&mut self, granted: HostIndex) {
        let names = &self.cluster.names;
        let voters = &self.cluster.voters;
        let changes = |host: HostIndex| {
            self.fleet.hosts.get(&names[host]).is_some_and(|it| it.system_change().is_some())
        };
        let is_silent = |host: HostIndex| {
            let now = model::Timestamp(self.at);
            self.cluster.leader.as_ref().is_some_and(|(_, sightings)| sightings.is_silent(&names[host], now))
        };
        let left = voters.iter().filter(|voter| !changes(**voter) && !is_silent(**voter)).count();
        let is_safe =
            voters.len() < 3 || !voters.contains(&granted) || !changes(granted) || voters.len() < 2 * left;
        self.require(is_safe, "P17", || format!("the change of h{granted} leaves {left} of the voters"));
    }

    fn check_level(&mut self) {
        self.hit("higher level");
        let is_idle = self.fleet.services[&self.system].active.is_none()
            && self.fleet.present().all(|(host, _)| self.nodes[host_number(host)].ledger.change.is_none());
        self.require(is_idle, "P16", || "the fleet level rises while a host may have to go back".into());
        let previous = self.fleet.present().filter_map(|(host, _)| self.nodes[host_number(host)].previous);
        let lowest = previous.map(|system| self.scenario.systems[system].level).min();
        let is_allowed = self.fleet.level <= self.fleet.services[&self.system].allowed_level
            || lowest.is_none_or(|lowest| self.fleet.level <= lowest);
        self.require(is_allowed, "P16", || "the fleet level rises above that of a previous system".into());
    }

    /// Promise P12 (outcomes): every host that took part runs and boots the system, or has rebooted. After a rollback,
    /// no host runs the failed system.
    fn check_completed(&mut self, id: RolloutId) {
        let rollouts = &self.fleet.services[&self.system].rollouts;
        let rollout = &rollouts[&id];
        let failed = match rollout.kind {
            RolloutKind::RollbackOf { rollout, .. } => rollouts[&rollout].target.as_ref(),
            _ => None,
        };
        let wrong = self.fleet.present().find(|(name, _)| {
            let host = host_number(name);
            let part = rollout.parts.get(*name).map(|part| part.state);
            let node = &self.nodes[host];
            let wanted = rollout.target.as_ref().and_then(|target| self.scenario.system_of(target, host));
            match (part, wanted) {
                (Some(PartState::Changed), _) if rollout.reboot == Some(Reboot::Always) => {
                    node.booted_at < self.history.began[&id]
                }
                _ if node.has_drifted => false,
                (Some(PartState::Changed), Some(wanted)) => (node.running, node.default) != (wanted, wanted),
                _ => failed.is_some_and(|failed| {
                    Some(failed) != rollout.target.as_ref()
                        && self.scenario.system_of(failed, 0) == Some(node.running)
                }),
            }
        });
        let violation = wrong.map(|(host, _)| ("P12", format!("{id} has completed without {host}")));
        if rollout.reboot.is_some() {
            self.hit("rolling reboot");
        }
        self.report_violation(violation);
    }

    /// Promise P18 (canaries): a system that has worked nowhere kills at most its canaries.
    pub(in crate::system) fn check_loss(&mut self, host: HostIndex) {
        let system = self.nodes[host].running;
        let change = self.fleet.hosts[&self.cluster.names[host]].system_change();
        let Some((id, fence)) = change.and_then(|it| Some((it.purpose.rollout()?, it.fence))) else { return };
        let losses = &mut self.history.losses;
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
        for hold in holds.iter().filter(|hold| matches!(hold.why, Why::System { .. })) {
            self.coverage.hit(crate::coverage::Group::System, hold.why.name());
        }
        let unexplained = self.fleet.services.iter().find(|(name, service)| {
            self.cluster.is_idle
                && service.active.is_some()
                && holds.iter().all(|hold| hold.service != **name)
        });
        self.report_violation(
            unexplained.map(|(name, _)| ("P10", format!("the rollout of {name} waits without a hold"))),
        );
    }

    /// In an idle fleet, each host runs its recorded system. That must be the last completed one, unless a hold or an
    /// operator's action explains the difference.
    pub(in crate::system) fn check_converged(&mut self) {
        let system = &self.fleet.services[&self.system];
        let wrong = self.fleet.declaring(&self.system).find(|(name, host_service)| {
            let host = host_number(name);
            let node = &self.nodes[host_number(name)];
            let recorded =
                host_service.current.as_ref().and_then(|release| self.scenario.system_of(release, host));
            let matches_record = recorded.is_none_or(|it| (it, it) == (node.running, node.default));
            let is_current =
                system.last_completed().is_none_or(|it| host_service.current.as_ref() == Some(it));
            let is_held = self.cluster.holds.iter().any(|hold| hold.service == self.system);
            !((matches_record || node.has_drifted || node.ledger.damaged)
                && (is_current || system.mixed || is_held))
        });
        self.report_violation(
            wrong.map(|(host, _)| ("settles", format!("{host} does not have the fleet's system"))),
        );
    }
}
