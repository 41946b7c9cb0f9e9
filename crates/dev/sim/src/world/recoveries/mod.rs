//! `--recoveries`: the log is lost, and a new cluster begins on the hosts' disks.

mod completion;
mod disks;
mod operator;
mod removal;

use std::{ops::Range, sync::Arc};

use model::{
    ClusterId, Fence, Incarnation, ReleaseId,
    fleet::{Fleet, Mutation, Operator, Predecessor, RebuildParams, Reply, SUPPORTED_LEVEL},
};

use super::{Instance, SimEvent, World};
use crate::{
    Coverage, HostIndex, ServiceIndex,
    coverage::{EXCEPTIONS, Group, Names},
    invariants::recoveries::{Facts, Origin},
    scenario::{Loss, OTHER_RELEASE, RecoveryEvent},
};

const CASES: &[&str] = &[
    "reset",
    "recovery with --adopt",
    "outdated copy",
    "restore over an adoption",
    "loss during a migration",
    "loss during a halted downtime",
    "loss with a quarantine",
    "choose a disk",
    "choose the log",
    "exclude a disk",
    "complete recovery",
    "removal",
    "reuse by the same application",
    "reuse by another application",
];
pub(crate) const NAMES: Names = &[(Group::Recovery, CASES), (Group::Exception, EXCEPTIONS)];

#[derive(Default)]
pub(crate) struct Recoveries {
    /// The number of clusters before the current one.
    pub(crate) lost_clusters: u32,
    /// A log was lost, or a service has left its hosts. From then on, the checks of the database and
    /// of quarantines follow the facts that hosts have saved.
    pub(crate) has_gap: bool,
    /// The log does not yet know what the surviving disks know.
    pub(crate) is_incomplete: bool,
    /// The changes that were under way when a log was lost, or their service left its hosts.
    pub(crate) interrupted: Vec<Fence>,
    /// An earlier state, and its cluster.
    copy: Option<(ClusterId, Arc<Fleet>)>,
    /// The loss that the next task triggers.
    armed_loss: Option<Loss>,
    removal: removal::Progress,
    pub(super) coverage: Coverage,
}

/// A real database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DatabaseId {
    /// Identified by its first service.
    Of(ServiceIndex),
    OtherApplication,
}

impl World {
    /// The database that a release really uses, whatever the fleet has recorded.
    pub(crate) fn database_of(&self, service: ServiceIndex, release: &ReleaseId) -> DatabaseId {
        if self.scenario.has_recoveries && release.as_str() == OTHER_RELEASE {
            DatabaseId::OtherApplication
        } else {
            DatabaseId::Of(self.scenario.sharing_database(service).start)
        }
    }

    fn cluster(&self) -> ClusterId {
        format!("c{}", self.recoveries.lost_clusters).parse().expect("the name should be valid")
    }

    fn hit_recovery(&mut self, case: &'static str) {
        self.recoveries.coverage.hit(Group::Recovery, case);
    }

    pub(super) fn on_recovery_event(&mut self, event: RecoveryEvent) {
        if self.settling {
            return;
        }
        match event {
            RecoveryEvent::CopyLog => self.copy_log(),
            RecoveryEvent::Lose(loss) => self.lose_log(loss),
            RecoveryEvent::LoseDuringTask(loss) => self.recoveries.armed_loss = Some(loss),
            RecoveryEvent::RestoreBackup => self.restore_backup(),
            RecoveryEvent::Choose => {
                self.answer_claims();
                self.schedule_choice();
            }
            RecoveryEvent::Remove(reuse) => self.begin_removal(reuse),
            RecoveryEvent::ContinueRemoval => self.continue_removal(),
        }
    }

    /// A program has started under the migration lock.
    pub(super) fn trigger_loss(&mut self) {
        if let Some(loss) = self.recoveries.armed_loss.take() {
            let delay = self.rng.below(1500);
            self.schedule(delay, SimEvent::Recovery(RecoveryEvent::Lose(loss)));
        }
    }

    fn schedule_choice(&mut self) {
        let delay = self.rng.between(1000, 30_000);
        self.schedule(delay, SimEvent::Recovery(RecoveryEvent::Choose));
    }

    fn copy_log(&mut self) {
        if self.fleet.level < SUPPORTED_LEVEL {
            return;
        }
        self.trace(|| "the log is copied".to_owned());
        self.recoveries.copy = Some((self.cluster(), self.fleet.clone()));
        self.update_facts(|facts, _| facts.on_copy());
        self.copy_checks();
    }

    fn lose_log(&mut self, loss: Loss) {
        match loss {
            Loss::Reset { .. } => {
                (0..self.hosts.len()).for_each(|host| self.reset_identity(host));
                self.switch_cluster(Fleet::default(), Origin::Empty, "reset");
            }
            Loss::Adopt { .. } => {
                let mut empty = Fleet::default();
                empty.level = self.adoption_level(self.survivor());
                let fleet = self.rebuilt(empty, self.cluster(), Incarnation::default());
                self.switch_cluster(fleet, Origin::Empty, "recovery with --adopt");
            }
            Loss::OutdatedCopy => self.recover_from_copy(),
        }
        if let Loss::Reset { then_restore: true } | Loss::Adopt { then_restore: true } = loss {
            let delay = self.rng.between(2000, 12_000);
            self.schedule(delay, SimEvent::Recovery(RecoveryEvent::RestoreBackup));
        }
    }

    fn recover_from_copy(&mut self) {
        let current = self.cluster();
        let Some((cluster, copy)) = self.recoveries.copy.take_if(|(of, _)| *of == current) else {
            return;
        };
        if self.hosts.len() > 1 && self.rng.one_in(2) {
            self.reset_identity(0);
        }
        let fleet = self.rebuilt(Arc::unwrap_or_clone(copy), cluster, Incarnation::default());
        self.switch_cluster(fleet, Origin::Copy, "outdated copy");
    }

    fn restore_backup(&mut self) {
        let Some((cluster, backup)) = self.recoveries.copy.clone() else { return };
        if cluster == self.cluster() || self.working_leader().is_none() || self.fleet.has_history()
        {
            return;
        }
        if self.commit_now(Mutation::MarkReplaced { to: cluster.clone(), by: admin() })
            != Reply::Done
        {
            return;
        }

        self.update_facts(|facts, world| facts.on_restore(world, &backup));
        let position = Fence { incarnation: backup.incarnation, revision: backup.revision };
        let mut fleet = self.rebuilt(Arc::unwrap_or_clone(backup), cluster, self.fleet.incarnation);
        fleet.keep_adopted(&self.fleet, position);
        fleet.prefer_log();
        fleet.predecessors.push(self.predecessor(self.cluster(), position.revision));
        self.switch_cluster(fleet, Origin::Backup, "restore over an adoption");
    }

    /// Commits an operator's command without delay or loss.
    fn commit_now(&mut self, mutation: Mutation) -> Reply {
        self.client_requests += 1;
        self.commit(&Self::command(format!("person {}", self.client_requests), 1, mutation))
    }

    /// The identities that the host's disk had before its resets.
    pub(super) fn former_states(&self, host: HostIndex) -> Vec<String> {
        let current = self.hosts[host].state.as_str();
        let all = std::iter::successors(Some(current), |state| state.strip_suffix(", reset"));
        all.skip(1).map(str::to_owned).collect()
    }

    /// `reset-cluster` gives the host a new identity, and keeps its services.
    fn reset_identity(&mut self, host: HostIndex) {
        self.hosts[host].state.push_str(", reset");
    }

    pub(super) fn has_disk(&self, host: HostIndex) -> bool {
        !self.hosts[host].terminated && self.hosts[host].removal_delay.is_none()
    }

    /// The host that runs `cluster recover`. It has been a member of the lost cluster.
    fn survivor(&self) -> HostIndex {
        let hosts = (0..self.hosts.len()).filter(|host| self.has_disk(*host));
        hosts.max_by_key(|host| self.adoption_level(*host)).expect("a disk should remain")
    }

    fn predecessor(&self, cluster: ClusterId, last: model::Revision) -> Predecessor {
        Predecessor { cluster, last, host: self.hosts[self.survivor()].name.clone(), by: admin() }
    }

    /// The state with which `cluster recover` begins a cluster.
    fn rebuilt(&self, mut fleet: Fleet, from: ClusterId, replaced: Incarnation) -> Fleet {
        let lost = fleet.present().filter(|(name, record)| {
            let host = self.names[*name];
            !self.has_disk(host) || self.hosts[host].state != record.state
        });
        let lost_hosts = lost.map(|(name, _)| name.clone()).collect();

        let count = self.recoveries.lost_clusters + 1;
        let accepted = self.ledger_incarnation(self.survivor()).unwrap_or_default();
        let newest = [Incarnation(count.into()), accepted.max(replaced)];
        fleet.rebuild(RebuildParams {
            from: self.predecessor(from, fleet.revision),
            newest: newest.into_iter().max_by_key(|it| it.counter()).unwrap_or_default(),
            nonce: count,
            lost_hosts,
            at: self.true_wall(),
        });
        fleet
    }

    /// Replaces the cluster. Every running agent restarts, and joins the new one.
    fn switch_cluster(&mut self, fleet: Fleet, origin: Origin, case: &'static str) {
        self.trace(|| format!("the cluster is replaced: {case}"));
        self.hit_recovery(case);
        self.count_interrupted_work();

        self.fleet = Arc::new(fleet);
        self.recoveries.lost_clusters += 1;
        self.schedule_choice();
        self.recoveries.has_gap = true;
        self.update_facts(|facts, world| facts.on_new_cluster(world, origin));
        self.rewind_checks(origin);
        self.record_lost_grants(0..self.services.len());
        self.secrets.revoked.clear();
        let now = self.true_wall();
        self.jobs.lost_starts.extend(self.jobs.processes.iter().map(|it| (it.run.fence, now)));

        self.jobs.first_proposal = self.proposals.len();
        self.proposals.iter_mut().for_each(|proposal| proposal.done = true);
        for host in 0..self.hosts.len() {
            self.hosts[host].stale_view = None;
            if self.hosts[host].agent.is_some() {
                self.kill_agent(host);
                let longest = *self.rng.pick(&[100, 100, 1000, 10_000]);
                let delay = self.rng.between(50, longest);
                self.schedule(delay, SimEvent::StartAgent { host });
            }
        }
    }

    fn record_lost_grants(&mut self, services: Range<ServiceIndex>) {
        let disks = self.hosts.iter().flat_map(|node| &node.disks[services.clone()]);
        self.recoveries
            .interrupted
            .extend(disks.flat_map(|it| &it.ledger.change).map(|it| it.fence));
    }

    fn count_interrupted_work(&mut self) {
        for service in 0..self.services.len() {
            if (0..self.hosts.len())
                .any(|host| self.keeper(Instance::first(host, service)).is_migrating())
            {
                self.hit_recovery("loss during a migration");
            }
        }
        for service in self.fleet.clone().services.values() {
            if service.active().is_some_and(|it| it.is_halted() && it.downtime.irreversible) {
                self.hit_recovery("loss during a halted downtime");
            }
            if !service.quarantine().is_empty() {
                self.hit_recovery("loss with a quarantine");
            }
        }
    }

    pub(super) fn update_facts(&mut self, update: impl FnOnce(&mut Facts, &Self)) {
        self.check_invariants(|invariants, world| {
            update(&mut invariants.facts, world);
            Ok(())
        });
    }
}

fn admin() -> Operator {
    crate::gates::operator("ann")
}
