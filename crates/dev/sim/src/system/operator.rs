//! Drives a run: deploys the services, injects requests and faults, and then lets the fleet settle.

use model::{
    Release, ServiceName,
    fleet::{
        Availability, Evidence, Halt, Mutation, Operator, PushOptions, Request, Revert,
        RolloutPhase, Verdict,
    },
    planner::HoldReason,
    system::{Kind, Reboot},
};

use super::{
    World,
    node::Power,
    scenario::{Crash, NEW_IMAGE, OLD_IMAGE, draw_policy, release},
};
use crate::{
    HostIndex, SimTime,
    gates::{self, Action},
};

/// The time that a fleet without faults gets to settle, in milliseconds.
const SETTLE_LIMIT: u64 = 600_000;
/// If the fleet has not settled after this many milliseconds, the operator checks whether the
/// completed system is bad.
const SUSPECT_AFTER_MS: u64 = 150_000;

impl World {
    fn operator(&self) -> Operator {
        if self.gates.is_some() { gates::operator("ann") } else { Operator::new("ann", "a test") }
    }

    pub(super) fn begin(&mut self) {
        for _ in 0..self.scenario.hosts {
            self.add_node(OLD_IMAGE);
        }
        self.schedule(300, Self::tick);
        self.schedule(2000, |world| {
            for name in world.fleet.services.keys().cloned().collect::<Vec<_>>() {
                let policy = draw_policy(&mut world.rng);
                world.send_request(&name, Request::SetPolicy { policy });
                if !name.is_system() {
                    world.push(&name, release(name.as_str(), false));
                }
            }
            // In most fleets with script releases, deploy a good release first, so that there is
            // one to revert to.
            if world.scenario.kind == Kind::Script && !world.rng.one_in(3) {
                let release = world.scenario.good_release();
                world.push(&ServiceName::system(), release);
            }
            world.settle(world.at, Self::inject_faults);
        });
    }

    fn inject_faults(&mut self) {
        self.set_up_gates();
        self.is_faulty = self.scenario.has_faults;
        self.schedule(
            0,
            if self.events.is_multiple_of(6) {
                Self::send_random_request
            } else {
                Self::push_system
            },
        );
        let mut end = 0;
        for _ in 0..self.rng.between(1, 5) {
            let longest = *self.rng.pick(&[500, 4000, 16_000]);
            end += self.rng.below(longest);
            self.schedule(end, Self::send_random_request);
        }
        if self.is_faulty {
            for _ in 0..self.rng.below(3) {
                let at = self.rng.below(end + 3000);
                self.schedule(at, Self::inject_random_fault);
            }
            // Crashes are popped from the end. The later crashes follow within a few writes, to hit
            // the revert.
            for writes in [8, 12, 40].into_iter().skip(self.rng.index(4)) {
                let crash =
                    *self.rng.pick(&[Crash::Power, Crash::Power, Crash::Guard, Crash::Agent]);
                self.crashes.push((self.rng.below(writes), crash));
            }
        }
        self.schedule(end + 3000, |world| {
            world.trace(|| "all faults end".into());
            world.is_faulty = false;
            world.settle(world.at, Self::finish);
        });
    }

    /// Some seeds go on to show that a good release still reaches every host.
    fn finish(&mut self) {
        self.crashes.clear();
        self.check_converged();
        // An alarm or a person may stop even a good release.
        if self.gates.is_some() || !self.rng.one_in(5) {
            self.is_done = true;
            return;
        }
        let release = self.scenario.good_release();
        self.push(&ServiceName::system(), release);
        self.settle(self.at, |world| {
            let last = world.scenario.systems.len() - 1;
            let has_converged = world
                .nodes
                .iter()
                .all(|it| it.power == Power::Terminated || it.boot_default == last);
            world.require(has_converged, "settles", || {
                "a good release did not reach every host".into()
            });
            world.is_done = true;
        });
    }

    fn send_request(&mut self, service: &ServiceName, request: Request) {
        if self.leader().is_some() {
            self.commit(Mutation::Request {
                service: service.clone(),
                by: self.operator(),
                request,
            });
        }
    }

    fn push(&mut self, service: &ServiceName, release: Release) {
        let provenance = Default::default();
        let options = PushOptions::default();
        self.send_request(service, Request::Push { release, policy: None, provenance, options });
    }

    fn push_system(&mut self) {
        let current = self.nodes.get(1).map_or(OLD_IMAGE, |node| node.boot_default);
        let release = self.scenario.draw_release(&mut self.rng, current);
        self.push(&ServiceName::system(), release);
    }

    fn send_random_request(&mut self) {
        let system = self.system.clone();
        let service = self.rng.pick(&self.scenario.services).clone();
        let host = self.rng.pick(&self.cluster.names).clone();
        match self.rng.below(24) {
            0..=4 => self.push_system(),
            5..=8 => {
                let release = release(&format!("{service}-{}", self.events), self.rng.one_in(2));
                self.push(&service, release);
                // While a service's rollout is paused, a system rollout can overtake it.
                if self.rng.one_in(3) {
                    let delay = self.rng.below(4000);
                    self.schedule(delay, move |world| world.send_request(&service, Request::Pause));
                }
            }
            9 => self.send_request(&system, Request::Reboot(Reboot::Always)),
            10 => self.send_request(&system, Request::Reboot(Reboot::IfNeeded)),
            11 | 12 => self.send_request(&system, Request::Abort { leave: false }),
            13 => self.send_request(&system, Request::Abort { leave: true }),
            14 => self.send_request(&system, Request::Rollback),
            15 => self.send_request(&system, Request::Pause),
            16 => self.send_request(&system, Request::Resume),
            17 => self.send_request(&system, Request::AllowLevel),
            18 => drop(self.add_node(NEW_IMAGE)),
            19 => self.send_request(&service, Request::Stop),
            20 => {
                let release = release(&format!("{service}-{}", self.events), true);
                let options = PushOptions { downtime: true, also: Vec::new(), rename_from: None };
                self.send_request(
                    &service,
                    Request::Push {
                        release,
                        policy: None,
                        provenance: Default::default(),
                        options,
                    },
                );
            }
            21 => {
                if let Some(release) = self.fleet.services[&system].last_completed().cloned() {
                    self.push(&system, release);
                }
            }
            _ if self.leader().is_some() => {
                let services =
                    self.scenario.services.iter().filter(|it| service <= **it).cloned().collect();
                self.commit(Mutation::DrainHost { host, services, by: self.operator() });
            }
            _ => (),
        }
    }

    fn inject_random_fault(&mut self) {
        let on_trial = self.nodes.iter().position(|node| node.ledger.change.is_some());
        let host =
            on_trial.filter(|_| self.rng.one_in(2)).unwrap_or(self.rng.index(self.nodes.len()));
        let until = self.at + self.rng.pick(&[2000, 8000, 40_000]);
        let is_nixos = self.scenario.kind == Kind::Nixos;
        match self.rng.below(8) {
            0 => self.crash(host, Crash::Power),
            1 => self.crash(host, Crash::Agent),
            2 => drop(self.replace(host)),
            3 if is_nixos => self.nodes[host].lock_busy_until = until,
            4 if is_nixos => self.drift(host),
            _ => {
                self.trace(|| format!("h{host} is cut off until {until}"));
                self.nodes[host].cut_off_until = until;
            }
        }
    }

    fn drift(&mut self, host: HostIndex) {
        let is_granted = self
            .fleet
            .hosts
            .get(&self.cluster.names[host])
            .is_some_and(|it| it.system_change().is_some());
        if self.nodes[host].power == Power::Up && !is_granted {
            self.hit("drift");
            self.nodes[host].boot_default = NEW_IMAGE;
            self.nodes[host].has_drifted = true;
            self.switch(host, NEW_IMAGE);
        }
    }

    /// Auto Scaling terminates the host and starts another one, if the cluster can record that.
    fn replace(&mut self, host: HostIndex) -> bool {
        let voters = &self.cluster.voters;
        let others =
            voters.iter().filter(|voter| **voter != host && self.is_connected(**voter)).count();
        if 2 * others <= voters.len()
            || self.leader().is_none()
            || self.nodes[host].power == Power::Terminated
        {
            return false;
        }
        self.hit("replaced");
        self.power_off(host, Power::Terminated);
        self.commit(Mutation::Depart {
            host: self.cluster.names[host].clone(),
            evidence: Evidence::Terminated,
        });
        let new = self.add_node(NEW_IMAGE);
        self.cluster
            .voters
            .iter_mut()
            .filter(|voter| **voter == host)
            .for_each(|voter| *voter = new);
        true
    }

    /// Replaces or resets a machine that hangs.
    pub(super) fn recover_hung_host(&mut self, host: HostIndex) {
        if self.nodes[host].power == Power::Hung && (self.rng.one_in(3) || !self.replace(host)) {
            self.repair(host);
        }
    }

    fn repair(&mut self, host: HostIndex) {
        self.trace(|| format!("h{host} is repaired at its console"));
        let node = &mut self.nodes[host];
        node.repaired.push(node.boot_default);
        self.reboot(host);
    }

    /// Resolves holds as an operator would until the fleet is idle, and then calls `next`.
    fn settle(&mut self, since: SimTime, next: fn(&mut Self)) {
        if self.is_fleet_idle() {
            return next(self);
        }
        // Each wave may have to wait for a window.
        let limit = SETTLE_LIMIT * if self.gates.is_some() { 5 } else { 1 };
        if since + limit < self.at {
            let holds: Vec<_> =
                self.cluster.holds.iter().map(|it| format!("{}: {}", it.service, it.why)).collect();
            return self
                .require(false, "P10", || format!("the fleet does not settle; holds: {holds:?}"));
        }
        for host in 0..self.nodes.len() {
            // Repair a host that a trial has left flawed. `checks::trial` has already checked that
            // this was allowed.
            let node = &self.nodes[host];
            let is_flawed = self.flaw(host).is_some() || node.has_leftover;
            if node.power == Power::Up && node.open_trial().is_none() && is_flawed {
                self.repair(host);
            }
        }
        if since + SUSPECT_AFTER_MS < self.at {
            self.recover_from_bad_system();
        }
        for (service, request) in self.remedies() {
            self.send_request(&service, request);
        }
        if self.gates.is_some() && self.rng.one_in(4) {
            self.apply_gate_action(Action::FollowHolds);
        }
        self.schedule(900, move |world| world.settle(since, next));
    }

    /// Rolls back or replaces a bad system whose rollout has completed. That can happen if its
    /// hosts were drained, or repaired at the console. New hosts then fail on that system.
    fn recover_from_bad_system(&mut self) {
        let system = &self.fleet.services[&self.system];
        let Some(completed) = system.last_completed().filter(|_| system.active_id().is_none())
        else {
            return;
        };
        let mut systems =
            (0..self.nodes.len()).filter_map(|host| self.scenario.system_of(completed, host));
        if systems.any(|system| self.scenario.systems[system].flaw.is_some()) {
            // Sometimes push a fix instead of rolling back: there may be no earlier system, or its
            // agent may be too old.
            if self.rng.one_in(2) {
                return self
                    .send_request(&ServiceName::system(), Request::Revert(Revert::default()));
            }
            let fix = self.scenario.good_release();
            return self.push(&ServiceName::system(), fix);
        }
        // A service that has failed on the bad system is retried only by another push.
        let failed = self.cluster.holds.iter().find(|hold| {
            self.history.has_flawed_host
                && !hold.service.is_system()
                && matches!(hold.why, HoldReason::HostFailed { .. })
        });
        if let Some(name) = failed.map(|hold| hold.service.clone())
            && let Some(release) = self.fleet.services[&name].last_completed().cloned()
        {
            self.push(&name, release);
        }
    }

    fn remedies(&mut self) -> Vec<(ServiceName, Request)> {
        let mut requests = Vec::new();
        for (name, service) in &self.fleet.services {
            let drained = self
                .fleet
                .hosts_declaring(name)
                .filter(|(_, host_service)| host_service.parked.is_some());
            requests.extend(
                drained.map(|(host, _)| (name.clone(), Request::Admit { host: host.clone() })),
            );
            requests.extend(service.stopped().into_iter().map(|_| (name.clone(), Request::Start)));
            let Some(active) = service.active() else { continue };
            let request = match &active.phase {
                RolloutPhase::Halted { why: Halt::MigrationUnknown { .. }, .. } => {
                    let Some(target) = &active.target else { continue };
                    Request::ResolveMigration {
                        release: target.id.clone(),
                        verdict: Verdict::Succeeded,
                    }
                }
                RolloutPhase::Halted { .. } if self.rng.one_in(4) => Request::Resume,
                RolloutPhase::Halted { .. } => Request::Abort {
                    leave: (name.is_system() || active.is_rollback()) && self.rng.one_in(4),
                },
                _ if active.paused.is_some() && self.rng.one_in(4) => Request::Resume,
                _ => continue,
            };
            requests.push((name.clone(), request));
        }
        for hold in &self.cluster.holds {
            let request = match &hold.why {
                HoldReason::MigrationUnknown { release, .. } => Request::ResolveMigration {
                    release: release.clone(),
                    verdict: Verdict::Succeeded,
                },
                HoldReason::NoHosts if self.rng.one_in(8) => Request::Abort { leave: false },
                _ => continue,
            };
            requests.push((hold.service.clone(), request));
        }
        requests
    }

    fn is_fleet_idle(&self) -> bool {
        let is_host_idle = |host: HostIndex| {
            let node = &self.nodes[host];
            let record = self.fleet.hosts.get(&self.cluster.names[host]);
            let mut services = record.iter().flat_map(|record| record.services.values());
            self.is_connected(host)
                && self.flaw(host).is_none()
                && node.lock_busy_until <= self.at
                && node.ledger.change.is_none()
                && record
                    .and_then(|it| it.system())
                    .is_some_and(|it| it.current == node.ledger.current)
                && services.all(|it| {
                    it.change.is_none()
                        && it.parked.is_none()
                        && it.availability == Availability::In
                })
                && (0..node.services.len()).all(|service| self.serves(host, service))
        };
        self.cluster.is_idle
            && self.leader().is_some()
            && self.fleet.services.values().all(|service| service.active_id().is_none())
            && (0..self.nodes.len())
                .all(|host| self.nodes[host].power == Power::Terminated || is_host_idle(host))
    }
}
