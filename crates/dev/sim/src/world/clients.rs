//! The requests of CI and operators, and their replies.

use model::{
    ReleaseId, RolloutId,
    fleet::{
        Basis, ChannelReading, Evidence, Lock, Mutation, Operator, Reply, Request, ResolvedContent,
        Verdict,
    },
};

use super::{Origin, SimEvent, World};
use crate::{HostIndex, ServiceIndex};

const RETRY_DELAY_MS: u64 = 500;
const MAX_TRIES: u32 = 60;

/// The longest time between an operator's reading of the status and the resulting request.
const MAX_THINK_TIME_MS: u64 = 6_000;

const CHANNEL: &str = "https://example.com/stable";

/// A push, and the rollout with which it was acknowledged.
#[derive(Debug, Clone)]
pub(crate) struct PushRecord {
    pub(crate) service: ServiceIndex,
    pub(crate) release: ReleaseId,
    pub(crate) acknowledged: Option<RolloutId>,
    /// Its rollout when the log was last copied.
    pub(super) in_copy: Option<RolloutId>,
}

impl World {
    /// Sends a request for a service.
    pub(super) fn send_request(&mut self, service: ServiceIndex, request: Request) {
        let push = match &request {
            Request::Push { release, .. } => {
                self.pushes.push(PushRecord {
                    service,
                    release: release.id.clone(),
                    acknowledged: None,
                    in_copy: None,
                });
                Some(self.pushes.len() - 1)
            }
            _ => None,
        };
        let by = self.caller();
        let mutation = Mutation::Request { service: self.services[service].clone(), by, request };
        self.send_as_client(mutation, push);
    }

    /// Sends a client's command through any agent, and retries until it gets a reply.
    pub(super) fn send_as_client(&mut self, mutation: Mutation, push: Option<usize>) {
        self.send_as_client_later(1, mutation, push);
    }

    pub(super) fn send_as_client_later(
        &mut self,
        delay: u64,
        mutation: Mutation,
        push: Option<usize>,
    ) {
        self.client_requests += 1;
        let command = Self::command(format!("person {}", self.client_requests), 1, mutation);
        let proposal = self.add_proposal(0, Origin::Client { push }, command);
        self.schedule(delay, SimEvent::ClientRequest { proposal, tries: 0 });
    }

    pub(super) fn try_client_request(&mut self, proposal: usize, tries: u32) {
        if self.proposals[proposal].done {
            return;
        }
        let is_misdirected = self.scenario.has_recoveries
            && self.is_misdirected(&self.proposals[proposal].command.mutation);
        if is_misdirected || tries >= MAX_TRIES && !self.settling {
            // The client gives up.
            self.proposals[proposal].done = true;
            return;
        }
        if self.working_leader().is_some() && !self.should_drop_message() {
            let command = self.proposals[proposal].command.clone();
            let reply = self.commit(&command);
            if !self.should_drop_message() {
                self.proposals[proposal].done = true;
                self.proposals[proposal].reply = Some(reply.clone());
                if let Origin::Client { push } = self.proposals[proposal].origin {
                    self.on_client_reply(push, Some(reply));
                }
                return;
            }
        }
        self.schedule(RETRY_DELAY_MS, SimEvent::ClientRequest { proposal, tries: tries + 1 });
    }

    /// Whether a person has sent such a request.
    pub(crate) fn was_requested(&self, predicate: impl Fn(&Request) -> bool) -> bool {
        self.committed.iter().any(
            |command| matches!(&command.mutation, Mutation::Request { request, .. } if predicate(request)),
        )
    }

    pub(super) fn on_client_reply(&mut self, push: Option<usize>, reply: Option<Reply>) {
        if let (Some(push), Some(Reply::Accepted(rollout) | Reply::Joined(rollout))) = (push, reply)
        {
            self.pushes[push].acknowledged = Some(rollout);
        }
    }

    pub(super) fn push(&mut self, service: ServiceIndex, release: usize) {
        let spec = self.scenario.service(service);
        let release = spec.releases[release].release();
        let first = self.pushes.iter().all(|pushed| pushed.service != service);
        let policy = (first || self.lacks_policy(service)).then(|| spec.policies[0].clone());
        self.send_request(
            service,
            Request::Push {
                release,
                policy,
                options: Default::default(),
                provenance: Default::default(),
            },
        );
    }

    pub(super) fn push_again(&mut self, service: ServiceIndex) {
        let last = self.pushes.iter().rev().find(|pushed| pushed.service == service);
        let Some(release) = last.map(|pushed| pushed.release.clone()) else { return };
        let release = self.release_spec(service, &release).release();
        let policy =
            self.lacks_policy(service).then(|| self.scenario.service(service).policies[0].clone());
        self.send_request(
            service,
            Request::Push {
                release,
                policy,
                options: Default::default(),
                provenance: Default::default(),
            },
        );
    }

    /// Two operators decide from the same status, and their requests arrive in any order.
    pub(super) fn race(&mut self, service: ServiceIndex, abort: bool) {
        let name = self.services[service].clone();
        let active = self.fleet.services.get(&name).and_then(|record| record.active_id());
        let basis = Some(Basis { revision: self.fleet.revision, active });
        let second = if abort { Request::Abort { leave: false } } else { Request::Rollback };
        for (operator, request) in [("ann", Request::Rollback), ("bob", second)] {
            let by = Operator { basis, ..Operator::new(operator, "the alarm") };
            let delay = 1 + self.rng.below(MAX_THINK_TIME_MS);
            self.send_as_client_later(
                delay,
                Mutation::Request { service: name.clone(), by, request },
                None,
            );
        }
    }

    /// The leader reads the channel, and proposes what it finds.
    pub(super) fn read_channel(&mut self, service: ServiceIndex, release: Option<usize>) {
        if self.lacks_policy(service) {
            return;
        }
        let record = self.fleet.services.get(&self.services[service]);
        let before = record
            .and_then(|record| record.channels().get(CHANNEL))
            .map(|reading| reading.fingerprint.clone());
        let (fingerprint, content) = match release
            .map(|release| self.scenario.service(service).releases[release].release())
        {
            Some(release) => (
                release.id.to_string(),
                ResolvedContent::Release { release, provenance: Default::default() },
            ),
            None => (
                "error page".to_owned(),
                ResolvedContent::Unusable { reason: "it is no pointer".into() },
            ),
        };
        self.send_request(
            service,
            Request::Follow(ChannelReading {
                channel: CHANNEL.into(),
                before,
                fingerprint,
                content,
            }),
        );
    }

    pub(super) fn drain_host(&mut self, host: HostIndex) {
        let host = self.hosts[host].name.clone();
        let services = self.services.iter().cloned().collect();
        self.send_as_client(
            Mutation::DrainHost { host, services, by: Operator::new("ann", "a reboot") },
            None,
        );
    }

    /// An operator breaks the slot that the status shows now.
    pub(super) fn break_slot(&mut self, service: ServiceIndex, host: HostIndex) {
        let name = self.hosts[host].name.clone();
        let host_service = self
            .fleet
            .hosts
            .get(&name)
            .and_then(|record| record.services.get(&self.services[service]));
        if let Some(fence) =
            host_service.and_then(|record| record.change.as_ref()).map(|change| change.fence)
        {
            self.send_after_think_time(
                service,
                Request::BreakGrant { lock: Lock::SlotOf(name), fence },
            );
        }
    }

    /// An operator breaks the migration lock that the status shows now.
    pub(super) fn break_migration_lock(&mut self, service: ServiceIndex, retry: bool) {
        let record = self.fleet.services.get(&self.services[service]);
        let lock = record.and_then(|record| record.migration_lock());
        if let Some((fence, release)) = lock.map(|lock| (lock.fence, lock.release.id.clone())) {
            let delay = self.send_after_think_time(
                service,
                Request::BreakGrant { lock: Lock::Migration, fence },
            );
            if retry {
                let request = Request::ResolveMigration { release, verdict: Verdict::Retry };
                self.send_request_later(delay + 500, service, request);
            }
        }
    }

    /// Sends a request after a random delay, which it returns in milliseconds.
    fn send_after_think_time(&mut self, service: ServiceIndex, request: Request) -> u64 {
        let delay = 1 + self.rng.below(MAX_THINK_TIME_MS);
        self.send_request_later(delay, service, request);
        delay
    }

    fn send_request_later(&mut self, delay: u64, service: ServiceIndex, request: Request) {
        let by = Operator::new("ann", "because");
        let mutation = Mutation::Request { service: self.services[service].clone(), by, request };
        self.send_as_client_later(delay, mutation, None);
    }

    /// An operator resolves a migration whose result is unknown.
    pub(super) fn resolve(&mut self, service: ServiceIndex, verdict: u8) {
        let verdict = match verdict {
            0 => Verdict::Succeeded,
            1 => Verdict::Failed,
            _ => Verdict::Retry,
        };
        let record = self.fleet.services.get(&self.services[service]);
        let last = record.and_then(|record| record.migrations().keys().next_back().cloned());
        if let Some(release) = last {
            self.send_request(service, Request::ResolveMigration { release, verdict });
        }
    }

    pub(super) fn unquarantine(&mut self, service: ServiceIndex) {
        let record = self.fleet.services.get(&self.services[service]);
        let quarantined: Vec<ReleaseId> =
            record.map(|record| record.quarantine().keys().cloned().collect()).unwrap_or_default();
        for release in quarantined {
            self.send_request(service, Request::ReleaseQuarantine { release });
        }
    }

    /// An operator removes the predecessor of a rebuilt host.
    pub(super) fn remove_predecessor(&mut self, host: HostIndex) {
        let node = &self.hosts[host];
        let record = self.fleet.hosts.get(&node.name);
        if !record.is_some_and(|record| record.departed.is_none() && record.state != node.state) {
            return;
        }
        // A second request while the first is pending would remove the new host.
        let removal = node.removal.and_then(|proposal| self.proposals.get(proposal));
        if removal.is_some_and(|proposal| !proposal.done) {
            return;
        }
        let by = Operator::new("ann", "it was built anew");
        let mutation =
            Mutation::Depart { host: node.name.clone(), evidence: Evidence::Removed(by) };
        self.hosts[host].removal = Some(self.proposals.len());
        self.send_as_client(mutation, None);
    }

    /// Commits the departure of a host that the cloud or an operator has reported as gone.
    pub(super) fn commit_departure(&mut self, host: HostIndex) {
        if self.working_leader().is_none() {
            return self.schedule(1000, SimEvent::TerminationReported { host });
        }
        let evidence = if self.hosts[host].removed {
            Evidence::Removed(Operator::new("ann", "it burns"))
        } else {
            Evidence::Terminated
        };
        let mutation = Mutation::Depart { host: self.hosts[host].name.clone(), evidence };
        self.client_requests += 1;
        let command = Self::command(format!("inventory {}", self.client_requests), 1, mutation);
        self.commit(&command);
        self.elect_if_needed();
    }
}
