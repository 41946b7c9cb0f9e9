//! An operator removes the last service, and then deploys to its name again.

use model::{
    Policy,
    fleet::{
        Assignment, ChannelReading, Mutation, RemovalRequest, RemovalState, Reply, Report, Request,
        ResolvedContent,
    },
};

use super::admin;
use crate::{
    HostIndex, ServiceIndex,
    scenario::{OTHER_RELEASE, RecoveryEvent, Reuse},
    world::{Keeper, Origin, SimEvent, World, agents::Disk},
};

const STEP_INTERVAL_MS: u64 = 2000;

#[derive(Default)]
pub(super) struct Progress {
    next: Step,
    /// The removal then deletes the data.
    pub(super) is_for_other_application: bool,
    /// The number of clusters before the one in which the service left its hosts.
    cluster: u32,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Step {
    #[default]
    Stop,
    Remove,
    Declare,
    Push,
}

impl World {
    /// Whether the hosts' configuration has the service.
    pub(crate) fn is_declared(&self, service: ServiceIndex) -> bool {
        service != self.scenario.last_service()
            || !matches!(self.recoveries.removal.next, Step::Remove | Step::Declare)
    }

    pub(super) fn begin_removal(&mut self, reuse: Reuse) {
        self.recoveries.removal.is_for_other_application = reuse == Reuse::Other;
        self.continue_removal();
    }

    /// Tries the next step, until the new push is accepted.
    pub(super) fn continue_removal(&mut self) {
        let service = self.scenario.last_service();
        match self.recoveries.removal.next {
            _ if self.working_leader().is_none() => (),
            Step::Stop => self.stop_for_removal(service),
            Step::Remove => {
                let deletes_data = self.recoveries.removal.is_for_other_application;
                let request = RemovalRequest { deletes_data, ..RemovalRequest::default() };
                if self.is_accepted(service, Request::Remove(request)) {
                    self.hit_recovery("removal");
                    self.recoveries.removal.next = Step::Declare;
                }
            }
            Step::Declare => {
                let mut hosts = (0..self.hosts.len()).filter(|host| self.has_disk(*host));
                if hosts.all(|host| self.hosts[host].disks[service].ledger.fence.is_none()) {
                    self.reconfigure(Step::Push);
                }
            }
            Step::Push => {
                if self.is_removal_lost(service) || self.push_after_removal(service) {
                    return;
                }
            }
        }
        self.schedule(STEP_INTERVAL_MS, SimEvent::Recovery(RecoveryEvent::ContinueRemoval));
    }

    /// When the faults end, the hosts declare all services again.
    pub(in crate::world) fn abandon_removal(&mut self) {
        if !self.is_declared(self.scenario.last_service()) {
            self.reconfigure(Step::Stop);
        }
    }

    fn stop_for_removal(&mut self, service: ServiceIndex) {
        let Some(record) = self.service_record(service) else { return };
        // The fleet knows an application only from its releases.
        if record.rollouts().is_empty() && record.completed().is_empty() {
            return;
        }
        let is_idle = record.active_id().is_none() && record.migration_lock().is_none();
        if record.stopped().is_none() {
            return self.send_request(service, Request::Stop);
        }

        let mut hosts = (0..self.hosts.len()).filter(|host| self.has_disk(*host));
        let has_stopped = hosts.all(|host| {
            let ledger = &self.hosts[host].disks[service].ledger;
            ledger.is_idle() && ledger.reports.is_empty()
        });
        if is_idle && has_stopped {
            self.recoveries.removal.cluster = self.recoveries.lost_clusters;
            self.record_lost_grants(service..service + 1);
            self.reconfigure(Step::Remove);
        }
    }

    fn reconfigure(&mut self, next: Step) {
        self.trace(|| format!("removal: the hosts are configured for the step {next:?}"));
        self.recoveries.removal.next = next;
        self.recoveries.has_gap = true;
        for host in 0..self.hosts.len() {
            if self.hosts[host].agent.is_some() {
                self.restart_agent(host);
            }
        }
    }

    /// Whether a recovery has brought the service's database back. The operator then gives up.
    fn is_removal_lost(&self, service: ServiceIndex) -> bool {
        self.recoveries.removal.cluster < self.recoveries.lost_clusters
            && self.service_record(service).is_some_and(|it| *it.database() != Default::default())
    }

    fn push_after_removal(&mut self, service: ServiceIndex) -> bool {
        let spec = self.scenario.service(service);
        let mut policy = spec.policies[0].clone();
        let (case, release) = if self.recoveries.removal.is_for_other_application {
            policy = Policy { schema_of: None, ..policy };
            ("reuse by another application", &spec.releases[spec.releases.len() - 1])
        } else {
            ("reuse by the same application", self.rng.pick(&spec.releases[..3]))
        };
        let request = Request::Push {
            release: release.release(),
            policy: (self.lacks_policy(service) || self.rng.one_in(2)).then_some(policy),
            provenance: Default::default(),
            options: Default::default(),
        };

        let is_accepted = self.is_accepted(service, request);
        if is_accepted {
            self.hit_recovery(case);
        }
        is_accepted
    }

    fn is_accepted(&mut self, service: ServiceIndex, request: Request) -> bool {
        let mutation =
            Mutation::Request { service: self.services[service].clone(), by: admin(), request };
        !self.is_misdirected(&mutation) && !matches!(self.commit_now(mutation), Reply::Refused(_))
    }

    /// Whether a request gives the last service a release that does not define it, or the release
    /// or database of its former application. Operators do not send such requests.
    pub(in crate::world) fn is_misdirected(&self, mutation: &Mutation) -> bool {
        let Mutation::Request { service, request, .. } = mutation else { return false };
        let last = &self.services[self.scenario.last_service()];
        let removal = &self.recoveries.removal;
        let has_new_owner = removal.is_for_other_application && removal.next == Step::Push;

        let (release, also) = match request {
            Request::Push { release, options, .. } => (release, options.also.as_slice()),
            Request::Follow(ChannelReading {
                content: ResolvedContent::Release { release, .. },
                ..
            }) => (release, [].as_slice()),
            Request::SetPolicy { policy } => {
                return has_new_owner && service == last && policy.schema_of.is_some();
            }
            _ => return false,
        };
        (service == last || also.contains(last))
            && (release.service(last).is_none()
                || has_new_owner && release.id.as_str() != OTHER_RELEASE)
    }

    /// The host deletes the files of a removed service, and reports that.
    pub(super) fn delete_removed(&mut self, host: HostIndex, assignment: &Assignment) {
        let service = self.scenario.last_service();
        let name = self.services[service].clone();
        let Some(assigned) = assignment.removals.get(&name) else { return };
        if self.is_declared(service) {
            return;
        }

        let node = &mut self.hosts[host];
        node.disks[service] = Disk::default();
        node.keepers[service] = node.keepers[service].each_ref().map(Keeper::without_record);
        let kept = if assigned.removal.deletes_data { Vec::new() } else { vec!["data".into()] };
        let report =
            Report::Removal { id: assigned.removal.id, state: RemovalState::Done { kept } };
        let mutation = Mutation::Report { host: node.name.clone(), service: name, report };
        self.submit(host, Origin::Detached, mutation);
        self.update_facts(|facts, _| facts.on_deleted(host, service..service + 1));
    }
}
