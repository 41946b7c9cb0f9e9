//! After the faults end, an operator resolves the holds, and the fleet must settle.

use model::{
    Policy,
    fleet::{
        Availability, Halt, HaltedPhase, MigrationState, PhaseKind, Request, RolloutPhase, Service,
        Verdict,
    },
    host::{Phase, TargetHealth},
};

use super::{Instance, SimEvent, World};
use crate::{HostIndex, ServiceIndex, SimTime, invariants::p24_jobs};

/// The time limit for settling, in milliseconds.
pub(super) const SETTLE_LIMIT_MS: SimTime = 3 * 3600 * 1000;
/// The time between two rounds of the operator, in milliseconds.
pub(super) const ROUND_INTERVAL_MS: u64 = 30_000;

impl World {
    pub(super) fn is_over(&self) -> bool {
        self.is_done
    }

    /// Ends the run if the fleet has settled, and otherwise acts on its holds.
    pub(super) fn operator_round(&mut self) {
        if self.is_settled() && p24_jobs::overdue_job(self).is_none() {
            self.is_done = true;
            return self.check_invariants(|invariants, world| invariants.check_settled(world));
        }
        if self.settle_deadline < self.at {
            let why = self.describe_unsettled();
            return self.record_violation("liveness", why);
        }
        self.remove_dead_hosts();
        self.restore_grants();
        for service in 0..self.services.len() {
            self.restore_lost_data(service);
            for request in self.remedies_for(service) {
                self.send_request(service, request);
            }
        }
        if self.scenario.database.is_some() {
            self.resolve_database_holds();
        }
        self.resolve_gate_holds();
        self.resolve_recovery_holds();
        // Some holds show only while a window is open, or between jobs. Shift the rounds, so that
        // they do not always miss those.
        let drift = if self.gates.is_some() || !self.jobs.processes.is_empty() { 1100 } else { 0 };
        self.schedule(ROUND_INTERVAL_MS + drift, SimEvent::OperatorRound);
    }

    /// Removes dead hosts. The cloud keeps reporting those that it knows of, and the operator
    /// removes the others.
    fn remove_dead_hosts(&mut self) {
        for host in 0..self.hosts.len() {
            self.remove_predecessor(host);
            let recorded = self.fleet.hosts.get(&self.hosts[host].name);
            if self.hosts[host].terminated
                && recorded.is_some_and(|recorded| recorded.departed.is_none())
            {
                self.commit_departure(host);
            }
        }
    }

    /// Whether a service after `number` is halted because the result of the release's migration is
    /// unknown. The operator must then not retry that migration for this service: in every
    /// round, the retry would arrive before the request that resolves the other service's halt.
    fn awaits_verdict_after(&self, number: ServiceIndex, release: &model::ReleaseId) -> bool {
        let later = &self.services[number + 1..];
        later.iter().filter_map(|name| self.fleet.services.get(name)?.active()).any(|rollout| {
            matches!(rollout.phase, RolloutPhase::Halted { why: Halt::MigrationUnknown { .. }, .. })
                && rollout.target.as_ref().is_some_and(|target| target.id == *release)
        })
    }

    fn remedies_for(&self, number: ServiceIndex) -> Vec<Request> {
        let Some(service) = self.fleet.services.get(&self.services[number]) else {
            return Vec::new();
        };
        let mut requests: Vec<Request> =
            service.stopped().into_iter().map(|_| Request::Start).collect();
        for rollout in [service.active(), service.next()].into_iter().flatten() {
            let target = rollout.target.as_ref().map(|target| target.id.clone());
            match &rollout.phase {
                RolloutPhase::Halted { why: Halt::MigrationUnknown { .. }, .. } => {
                    let verdict = Verdict::Succeeded;
                    requests.extend(
                        target
                            .clone()
                            .map(|release| Request::ResolveMigration { release, verdict }),
                    );
                }
                RolloutPhase::Halted { during: HaltedPhase::Rolling, why } => {
                    // The refusal of an abort asks for the verdict on an earlier migration.
                    for (release, migrations) in service.migrations() {
                        let is_unknown = migrations
                            .states()
                            .any(|(_, state)| matches!(state, MigrationState::Unknown { .. }));
                        if is_unknown && target.as_ref() != Some(release) {
                            let (release, verdict) = (release.clone(), Verdict::Retry);
                            requests.push(Request::ResolveMigration { release, verdict });
                        }
                    }
                    // A rollback cannot be undone.
                    requests.push(Request::Abort { leave: rollout.is_rollback() });
                    // After a downtime's migration, it cannot be left either.
                    if rollout.is_rollback()
                        && rollout.downtime.irreversible
                        && matches!(why, Halt::Setback { .. })
                    {
                        // The halt's message advises this for a service that cannot run twice.
                        if self.scenario.service(number).singleton && service.policy.beside {
                            let policy = Policy { beside: false, ..service.policy.clone() };
                            requests.push(Request::SetPolicy { policy });
                        }
                        requests.push(Request::Resume);
                    }
                }
                RolloutPhase::Halted { .. } => requests.push(Request::Resume),
                _ if rollout.paused.is_some() => requests.push(Request::Resume),
                _ => (),
            }
            let target = target.filter(|release| !self.awaits_verdict_after(number, release));
            let verdict = Verdict::Retry;
            requests.extend(target.map(|release| Request::ResolveMigration { release, verdict }));
        }
        requests.extend(self.budget_remedies(number, service));
        if let Some(last) = service.last_completed().filter(|last| last.migrates) {
            for verdict in [Verdict::Succeeded, Verdict::Retry] {
                requests.push(Request::ResolveMigration { release: last.id.clone(), verdict });
            }
        }
        for (host, host_service) in self.fleet.hosts_declaring(&self.services[number]) {
            if host_service.parked.is_some() {
                requests.push(Request::Admit { host: host.clone() });
            }
            let is_faulty = self.host_number(host).zip(host_service.current.as_ref()).is_some_and(
                |(index, current)| {
                    self.release_spec(number, &current.id).defect_on(index).is_some()
                },
            );
            let lacks_hosts = service.active().is_some_and(model::fleet::Rollout::has_no_hosts);
            if host_service.excluded.is_some()
                && (lacks_hosts || service.active_id().is_none() && !is_faulty)
            {
                requests.push(Request::Include { host: host.clone() });
            }
            // A host that could not roll back keeps its slot until an operator breaks it. That is a
            // retry, so hosts that fail in turn would keep a hopeless rollback open.
            if host_service.is_stuck() && !self.is_rollback_failing(number, service) {
                requests.push(Request::BreakSlot { host: host.clone() });
            }
            // The agent reports an external deregistration, but does not undo it. Draining the host
            // and then admitting it registers it again.
            let is_deregistered = self.host_number(host).is_some_and(|host_index| {
                self.instances(self.front(host_index, number)).any(|instance| {
                    self.target_health(instance) == TargetHealth::Absent && self.serves(instance)
                })
            });
            let is_idle = service.active_id().is_none()
                && host_service.change.is_none()
                && host_service.parked.is_none();
            if is_idle
                && is_deregistered
                && self.scenario.service(number).has_balancer
                && host_service.availability == Availability::Out
            {
                requests.push(Request::Drain { host: host.clone() });
            }
        }
        requests
    }

    /// Whether a host is on its way back to a release that will fail there.
    fn is_rollback_failing(&self, number: ServiceIndex, service: &model::fleet::Service) -> bool {
        let undo = service.active().filter(|it| it.is_undo());
        let Some(target) = undo.and_then(|it| it.target.as_ref()) else { return false };
        let spec = self.release_spec(number, &target.id);
        self.fleet.hosts_declaring(&self.services[number]).any(|(host, record)| {
            record.change.as_ref().is_some_and(|it| it.phase == PhaseKind::Joining)
                && spec.defect_on(self.names[host]).is_some()
        })
    }

    /// Hosts that are down can use up the budget. The operator then aborts the rollout, or excludes
    /// them.
    fn budget_remedies(&self, number: ServiceIndex, service: &Service) -> Vec<Request> {
        let name = &self.services[number];
        let is_budget_spent = self.leaders.last().is_some_and(|leader| {
            leader
                .holds
                .iter()
                .any(|hold| hold.service == *name && hold.why.name() == "budget_spent")
        });
        match service.active() {
            Some(active) if is_budget_spent && !active.is_rollback() => {
                vec![Request::Abort { leave: false }]
            }
            _ if is_budget_spent => {
                let out = self.fleet.hosts_declaring(name).filter(|(_, host_service)| {
                    host_service.counts_toward_capacity() && host_service.change.is_none()
                });
                let out =
                    out.filter(|(_, host_service)| host_service.availability != Availability::In);
                out.map(|(host, _)| Request::Exclude { host: host.clone() }).collect()
            }
            _ => Vec::new(),
        }
    }

    pub(super) fn is_settled(&self) -> bool {
        let services = (0..self.services.len()).all(|service| {
            self.service_record(service).is_none_or(|recorded| {
                recorded.active_id().is_none()
                    && recorded.stopped().is_none()
                    && recorded.running_probation().is_none()
            })
        });
        // The log never gets the grant of a host that is stuck on a faulty release. It shows a hold.
        let mut records = self.services.iter().flat_map(|name| self.fleet.hosts_declaring(name));
        let is_stuck = records.any(|(_, it)| it.was_stuck && it.change.is_none());
        services
            && self.is_database_settled()
            && (self.is_recovery_complete() || is_stuck)
            && (0..self.hosts.len()).all(|host| {
                self.hosts[host].terminated
                    || (0..self.services.len()).all(|service| self.host_is_settled(host, service))
            })
    }

    pub(super) fn host_is_settled(&self, host: HostIndex, number: ServiceIndex) -> bool {
        let node = &self.hosts[host];
        let Some(agent) = &node.agent else { return false };
        let ledger = agent.machines[number].host.ledger();
        let Some(service) = self.fleet.services.get(&self.services[number]) else { return false };
        let record = self.fleet.hosts.get(&node.name);
        let Some(recorded) = record.and_then(|record| record.services.get(&self.services[number]))
        else {
            return false;
        };
        if recorded.stands_by {
            let has_data_host =
                self.fleet.hosts_declaring(&self.services[number]).any(|(_, it)| !it.stands_by);
            let runs = self.processes(number).any(|(instance, _)| instance.host == host);
            return has_data_host && !runs && recorded.change.is_none();
        }
        let desired = service.last_completed();
        // A stuck host whose slot was broken counts as settled if it has nothing left to try: no
        // release has completed, the completed one has failed here, or its old release is
        // faulty here.
        let stuck = ledger
            .change
            .as_ref()
            .is_some_and(|change| matches!(change.phase, Phase::Stuck { .. }));
        // An adoption also records a first release that has never served.
        let adopted = recorded.current.as_ref().filter(|_| self.recoveries.has_gap);
        let is_faulty = ledger
            .serving
            .as_ref()
            .or(adopted)
            .is_some_and(|it| self.release_spec(number, &it.id).defect_on(host).is_some());
        let has_no_target = desired.is_none_or(|desired| {
            recorded.failed.as_ref().is_some_and(|(it, _)| *it == desired.id)
        });
        let is_idle = ledger.change.is_none() && ledger.other().is_none()
            || stuck && (is_faulty || has_no_target || self.awaits_newer_release(number));
        if !agent.enrolled || !is_idle || !ledger.reports.is_empty() {
            return false;
        }
        let failed = recorded.failed.as_ref().map(|(release, _)| release);
        // A new host whose per-host migration cannot succeed counts as settled, if a hold reports
        // the failure.
        let is_migration_blocked = desired.is_some_and(|desired| {
            let failed =
                matches!(service.migration(desired, &node.name), MigrationState::Failed { .. });
            let holds =
                self.leaders.last().map(|leader| leader.holds.as_slice()).unwrap_or_default();
            let has_hold = holds.iter().any(|hold| {
                hold.why.name() == "migration_failed" && hold.why.host() == Some(&node.name)
            });
            failed
                && has_hold
                && !self.release_spec(number, &desired.id).migration_succeeds(&service.policy)
        });
        // Without a completed release, a process left by an exclusion or a failed rollback keeps
        // running.
        let has_converged = desired.is_none()
            || recorded.current.as_ref() == desired
            || (desired.is_some() && failed == desired.map(|desired| &desired.id))
            || is_migration_blocked
            || self.awaits_newer_release(number)
            || service.is_mixed();
        let is_healthy = recorded.current.as_ref().is_none_or(|current| {
            let is_faulty = self.release_spec(number, &current.id).defect_on(host).is_some();
            is_faulty
                || recorded.availability == Availability::In && self.is_in_service(host, number)
        });
        recorded.change.is_none()
            && recorded.overlap.retiring.is_none()
            && (has_converged && (is_healthy || stuck) || recorded.excluded.is_some())
    }

    /// Whether a host receives and answers requests.
    pub(crate) fn is_in_service(&self, host: HostIndex, service: ServiceIndex) -> bool {
        let mut sides = Instance::both_sides(host, service).into_iter();
        sides.any(|side| self.instances(side).all(|instance| self.is_instance_in_service(instance)))
    }

    /// Whether an instance receives and answers requests.
    pub(crate) fn is_instance_in_service(&self, instance: Instance) -> bool {
        let spec = self.scenario.service(instance.service);
        if spec.has_balancer {
            return self.routes_to(instance) && self.serves(instance);
        }
        let is_running = self.keeper(instance).process().is_some_and(|process| !process.stopping);
        is_running && (!spec.probe || self.serves(instance))
    }

    pub(super) fn describe_unsettled(&self) -> String {
        let holds = self.leaders.last().map(|leader| {
            leader.holds.iter().map(|hold| hold.why.to_string()).collect::<Vec<_>>().join("; ")
        });
        let mut text = format!(
            "the fleet has not settled; holds: {}",
            holds.unwrap_or_else(|| "no leader".into())
        );
        if !self.is_database_settled() {
            text.push_str("; a migration or a contract is outstanding");
        }
        if !self.is_recovery_complete() {
            text.push_str("; the recovery is incomplete");
        }
        if let Some(job) = p24_jobs::overdue_job(self) {
            text.push_str(&format!("; the job {job} has not run"));
        }
        for (name, service) in &self.fleet.services {
            for rollout in [service.active(), service.next()].into_iter().flatten() {
                text.push_str(&format!(
                    "\n{name} {}: {:?} {:?}",
                    rollout.id, rollout.phase, rollout.parts
                ));
            }
        }
        for host in (0..self.hosts.len()).filter(|host| !self.hosts[*host].terminated) {
            for service in
                (0..self.services.len()).filter(|service| !self.host_is_settled(host, *service))
            {
                let node = &self.hosts[host];
                let ledger = node.agent.as_ref().map(|agent| agent.machines[service].host.ledger());
                let record = self.fleet.hosts.get(&node.name);
                let recorded =
                    record.and_then(|record| record.services.get(&self.services[service]));
                text.push_str(&format!(
                    "\nh{host} {service}: ledger {ledger:?}\n  known {recorded:?}"
                ));
                if let Some(agent) = &node.agent {
                    let now = node.clock.read(self.at);
                    text.push_str(&format!(
                        "\n  sees {:?}",
                        agent.machines[service].host.sighting(now)
                    ));
                }
            }
        }
        text
    }
}
