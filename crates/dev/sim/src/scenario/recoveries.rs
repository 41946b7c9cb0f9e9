//! `--recoveries`: adds losses of the log, the removal of a service, and applications with several
//! manifests.

use std::sync::Arc;

use model::{Schema, definition::Definition};

use super::{Defect, Item, JobEvent, Migration, Millis, ReleaseSpec, Scenario, definitions};
use crate::{Rng, ServiceIndex};

const APPLICATION: &str = "shop";
/// The application that takes the name of a removed service. It has its own database.
const OTHER_APPLICATION: &str = "mail";
/// The id of that application's only release.
pub(crate) const OTHER_RELEASE: &str = "m";
/// The limit on hosts times services, which keeps a seed cheap.
const MAX_MACHINES: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecoveryEvent {
    /// An operator takes a backup, or a replica falls behind.
    CopyLog,
    Lose(Loss),
    /// The loss follows the start of the next migration, contract or backup.
    LoseDuringTask(Loss),
    /// `cluster recover --from`, over a cluster that has adopted its hosts.
    RestoreBackup,
    /// An operator looks for a disk that is ahead of the log.
    Choose,
    /// An operator begins to remove the last service.
    Remove(Reuse),
    /// That operator takes the next step.
    ContinueRemoval,
}

/// How the log is lost, and how the next cluster begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Loss {
    /// `reset-cluster` on every host.
    Reset { then_restore: bool },
    /// `cluster recover --adopt`.
    Adopt { then_restore: bool },
    /// `cluster recover --lost`, from the copy of the log.
    OutdatedCopy,
}

/// The application that deploys to a service after its removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reuse {
    Same,
    Other,
}

impl RecoveryEvent {
    /// The time that the event needs to play out, in milliseconds.
    pub(super) fn duration_ms(self) -> u64 {
        match self {
            Self::Remove(_) => 60_000,
            _ => 20_000,
        }
    }
}

impl Scenario {
    /// A small scenario. Shared databases and several services are more common than in
    /// [`Self::draw`].
    pub(crate) fn draw_small(seed: u64) -> Self {
        let mut rng = Rng::new(seed, 809);
        let has_database = !rng.one_in(3);
        let has_several_services = rng.one_in(2);
        loop {
            let scenario = Self::draw(rng.below(u64::MAX));
            if scenario.hosts * scenario.services.len() <= MAX_MACHINES
                && scenario.database.is_some() == has_database
                && (scenario.services.len() > 1) == has_several_services
            {
                return scenario;
            }
        }
    }

    pub(crate) fn with_recoveries(mut self) -> Self {
        let mut rng = Rng::new(self.seed, 811);
        self.has_recoveries = true;
        // Frequent snapshots are slow, and the other modes cover them.
        self.noise.snapshot = self.noise.snapshot.max(150);
        self.items.retain(|(_, item)| *item != Item::Job(JobEvent::Recover));
        let end = self.items.last().map_or(0, |(at, _)| *at).max(60_000);

        self.name_application(&mut rng);
        if self.services.len() > 1 && rng.one_in(2) {
            if self.database.is_none() && rng.one_in(2) {
                self.split_manifest();
            } else {
                self.drop_last_service();
            }
        }
        if self.database.is_some() && rng.one_in(4) {
            self.halt_downtime();
        }
        if rng.one_in(2) {
            self.slow_migrations();
        }

        let has_removal = rng.one_in(4);
        if has_removal {
            self.add_other_release(&mut rng);
            let reuse = *rng.pick(&[Reuse::Same, Reuse::Other, Reuse::Other]);
            self.items
                .push((rng.between(10_000, end), Item::Recovery(RecoveryEvent::Remove(reuse))));
        }
        for _ in 0..u32::from(!has_removal) + u32::from(rng.one_in(3)) {
            self.add_loss(&mut rng, end);
        }
        self.items.sort_by_key(|(at, _)| *at);
        self
    }

    fn add_loss(&mut self, rng: &mut Rng, end: u64) {
        let then_restore = rng.one_in(3);
        let loss = *rng.pick(&[
            Loss::Reset { then_restore },
            Loss::Adopt { then_restore },
            Loss::OutdatedCopy,
        ]);
        let (at, event) = if self.database.is_some() && rng.one_in(3) {
            (rng.between(8000, end / 3), RecoveryEvent::LoseDuringTask(loss))
        } else {
            (rng.between(8000, end), RecoveryEvent::Lose(loss))
        };
        self.items.push((rng.between(3000, at), Item::Recovery(RecoveryEvent::CopyLog)));
        self.items.push((at, Item::Recovery(event)));
    }

    fn name_application(&mut self, rng: &mut Rng) {
        let names: Vec<&str> = self.services.iter().map(|service| service.name).collect();
        let plain = definitions::draw(rng, &names);
        for release in self.services.iter_mut().flat_map(|service| &mut service.releases) {
            let definition = release.definition.get_or_insert_with(|| plain.clone());
            Arc::make_mut(definition).name = APPLICATION.parse().ok();
        }
    }

    /// Gives each service its own manifest. Their jobs differ, but have equal names and schedules.
    fn split_manifest(&mut self) {
        for (number, service) in self.services.iter_mut().enumerate() {
            for definition in service.releases.iter_mut().flat_map(|it| &mut it.definition) {
                keep_only(Arc::make_mut(definition), number, service.name);
            }
        }
    }

    /// Only the first release defines the last service. The others give its jobs to the first
    /// service.
    fn drop_last_service(&mut self) {
        let later = self.services.iter_mut().flat_map(|service| &mut service.releases[1..]);
        for definition in later.flat_map(|release| &mut release.definition).map(Arc::make_mut) {
            let dropped = definition.services.pop().expect("there should be several services");
            for job in definition.jobs.iter_mut().filter(|job| job.service == dropped.name) {
                job.service = definition.services[0].name.clone();
            }
        }

        let last = self.last_service();
        for (_, item) in &mut self.items {
            if let Item::Deploy { services, .. } = item
                && services.len() > 1
            {
                services.retain(|service| *service != last);
            }
        }
    }

    /// The second release migrates during a downtime without `[schema]`, and then fails to start.
    fn halt_downtime(&mut self) {
        for service in &mut self.services {
            service.releases.iter_mut().for_each(|release| release.schema = None);
            let release = &mut service.releases[1];
            release.migration = Some(Migration { takes: Millis(500), code: 0, only: None });
            release.defect = Some((Defect::Exits, None));
        }
        for (_, item) in &mut self.items {
            if let Item::Deploy { release: 1, downtime, .. } = item {
                *downtime = true;
            }
        }
    }

    /// Makes migrations last long enough to outlive their cluster.
    fn slow_migrations(&mut self) {
        let later = self.services.iter_mut().flat_map(|service| &mut service.releases[1..]);
        for migration in later.flat_map(|release| &mut release.migration) {
            migration.takes = migration.takes.max(Millis(9000));
        }
    }

    fn add_other_release(&mut self, rng: &mut Rng) {
        let last = self.last_service();
        let releases = &mut self.services[last].releases;
        let mut definition = releases[0].definition.as_deref().cloned().unwrap_or_default();
        let position = definition.services.len() - 1;
        keep_only(&mut definition, position, OTHER_APPLICATION);
        definition.name = OTHER_APPLICATION.parse().ok();

        let schema = Schema { generation: 9, tolerates: 8, ..Schema::default() };
        releases.push(ReleaseSpec {
            id: OTHER_RELEASE,
            migration: Some(Migration { takes: Millis(500), code: 0, only: None }),
            healthy_after: Millis(300),
            defect: None,
            ignores_sigterm: false,
            schema: (self.database.is_some() && !rng.one_in(3)).then_some(schema),
            definition: Some(definition.into()),
        });
    }

    /// The service that a manifest may drop, and that an operator may remove.
    pub(crate) fn last_service(&self) -> ServiceIndex {
        self.services.len() - 1
    }
}

/// Turns the definition into another manifest, with one service. `argument` sets its jobs apart
/// from those of the original.
fn keep_only(definition: &mut Definition, position: usize, argument: &str) {
    let service = definition.services.swap_remove(position);
    for job in &mut definition.jobs {
        job.service = service.name.clone();
        job.command.push(argument.to_owned());
    }
    definition.services = vec![service];
}
