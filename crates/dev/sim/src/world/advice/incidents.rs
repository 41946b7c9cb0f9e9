//! Builds and pushes releases, and injects the incidents of `--advice`.

use std::sync::LazyLock;

use model::{
    Fence, Release, ReleaseId, Schema,
    fleet::{
        Obstacle, PushOptions, Refusal, Rejection, Request, Restore, Revert, SUPPORTED_LEVEL, Task,
    },
};

use crate::{
    ServiceIndex,
    invariants::p21_safe_advice,
    scenario::{Build, Flaw, Incident, Migration, Millis, ReleaseSpec},
    world::{Instance, World},
};

/// Release names. A run reaches the command limit of promise P22 (no dead end) before it uses them
/// all.
static RELEASES: LazyLock<Vec<String>> =
    LazyLock::new(|| (0..1000).map(|number| format!("v{number}")).collect());

impl World {
    pub(in crate::world) fn incident(&mut self, incident: Incident) {
        match incident {
            Incident::WrongVariable { service, length } => {
                self.on_call.wrong_variable_until.insert(service, self.at + length.ms());
            }
            Incident::Wait(_) => (),
            _ if self.working_leader().is_none() || self.fleet.level < SUPPORTED_LEVEL => (),
            Incident::Push { build, only, downtime } => self.push_from_ci(build, only, downtime),
            Incident::RollBack { service, is_far } => self.roll_back(service, is_far),
        }
    }

    fn push_from_ci(&mut self, mut build: Build, only: Option<ServiceIndex>, downtime: bool) {
        for service in 0..self.services.len() {
            let policy = self.scenario.service(service).policies[0].clone();
            if self.lacks_policy(service)
                && self.request(service, Request::SetPolicy { policy }).is_err()
            {
                return;
            }
        }
        let services: Vec<_> =
            only.map_or_else(|| self.scenario.sharing_database(0).collect(), |only| vec![only]);
        // CI does not know about rollbacks and restores.
        let completed = self.service_record(services[0]).into_iter().flat_map(|it| it.completed());
        let base = completed.map(Release::generation).max().unwrap_or_default();
        build.is_next_generation |= base == 0;
        build.migrates |= build.is_next_generation;
        let release = self.build(base + u32::from(build.is_next_generation), build);
        self.on_call.is_ci = true;
        let _ = self.push_with_hints(services, &release, downtime);
        self.on_call.is_ci = false;
    }

    fn roll_back(&mut self, service: ServiceIndex, is_far: bool) {
        let Some(record) = self.service_record(service).filter(|_| self.on_call.steps.is_empty())
        else {
            return;
        };
        let partners = record.database().partners.clone();
        let current = record.last_completed().map_or(0, Release::generation);
        let to = record
            .completed()
            .iter()
            .rfind(|it| is_far && it.generation() < current)
            .map(|it| it.id.clone());
        if let Err(Refusal::BelowFloor { restore, generation, .. }) =
            self.request(service, Request::Revert(Revert { to, ..Revert::default() }))
        {
            self.hit("hint: restore");
            let restore = restore
                .map_or(Restore { generation, partners, ..Restore::default() }, |listed| *listed);
            self.on_call.steps =
                restore.advice(&self.services[service]).remedies().cloned().collect();
        }
    }

    pub(super) fn push_fix(
        &mut self,
        services: Vec<ServiceIndex>,
        generation: u32,
    ) -> Result<(), Refusal> {
        let mut build = Build::draw(&mut self.rng, &self.scenario);
        build.flaw.take_if(|_| self.settling);
        let data = &self.storage.data;
        build.migrates |= !data.half_done.is_empty()
            || !data.migrated.values().any(|migrated| *migrated == generation);
        let release = self.build(generation, build);
        self.push_with_hints(services, &release, false)
    }

    /// Pushes a release, and follows the hints of its refusals.
    pub(super) fn push_with_hints(
        &mut self,
        mut services: Vec<ServiceIndex>,
        release: &Release,
        mut downtime: bool,
    ) -> Result<(), Refusal> {
        loop {
            let also =
                services[1..].iter().map(|service| self.services[*service].clone()).collect();
            let options = PushOptions { also, downtime, rename_from: None };
            let push = Request::Push {
                release: release.clone(),
                policy: None,
                provenance: Default::default(),
                options,
            };
            match self.request(services[0], push) {
                Err(Refusal::NotTolerated { service, .. })
                    if !downtime || !services.contains(&self.expect_service_index(&service)) =>
                {
                    self.hit("hint: downtime");
                    downtime = true;
                    services.extend(
                        Some(self.expect_service_index(&service))
                            .filter(|old| !services.contains(old)),
                    );
                }
                Err(Refusal::Rejected(Rejection::Blocked(Obstacle::ContractDue {
                    service,
                    generation,
                    ..
                }))) => {
                    self.hit("hint: contract due");
                    return self.push_fix(vec![self.expect_service_index(&service)], generation);
                }
                Err(Refusal::Rejected(Rejection::ContractSkipped { generation })) => {
                    self.hit("hint: contract due");
                    return self.push_fix(services, generation);
                }
                Err(Refusal::BelowFloor { floor, .. }) => return self.push_fix(services, floor),
                // The hint is to push a release with `bin/migrate`.
                Err(Refusal::Rejected(Rejection::Blocked(Obstacle::Restored { .. })))
                    if !release.migrates && !self.on_call.is_ci =>
                {
                    let build = Build {
                        migrates: true,
                        flaw: None,
                        ..Build::draw(&mut self.rng, &self.scenario)
                    };
                    let fix = self.build(release.generation(), build);
                    return self.push_with_hints(services, &fix, downtime);
                }
                result => return result,
            }
        }
    }

    fn build(&mut self, generation: u32, build: Build) -> Release {
        let number = self.scenario.service(0).releases.len();
        let tolerates = generation - u32::from(!(build.breaks && build.migrates));
        let schema = Schema {
            generation,
            tolerates,
            contracts: self.scenario.has_contract(generation),
            ..Schema::default()
        };
        let code = i32::from(build.flaw == Some(Flaw::Migration));
        for (index, service) in self.scenario.services.iter_mut().enumerate() {
            service.releases.push(ReleaseSpec {
                id: &RELEASES[number],
                migration: build.migrates.then_some(Migration {
                    takes: Millis(500),
                    code,
                    only: None,
                }),
                healthy_after: Millis(100),
                defect: match build.flaw {
                    Some(Flaw::Code(defect, faulty_service, host)) if faulty_service == index => {
                        Some((defect, host))
                    }
                    _ => None,
                },
                ignores_sigterm: false,
                schema: Some(schema),
                definition: None,
            });
        }
        self.trace(|| format!("v{number} is built: generation {generation}, {build:?}"));
        self.scenario.service(0).releases[number].release()
    }

    pub(in crate::world) fn on_program_start(
        &mut self,
        instance: Instance,
        release: &ReleaseId,
        task: Task,
    ) {
        if self.scenario.has_advice {
            let release = self.release_spec(instance.service, release).release();
            self.check_invariants(|_, world| {
                p21_safe_advice::on_program_start(world, &release, task)
            });
            self.storage.record_start(&release, task);
        }
    }

    /// Randomly decides whether a migration fails for a reason outside its release. The first
    /// migration never does.
    pub(in crate::world) fn draw_database_outage(&mut self, release: &ReleaseId) -> bool {
        let fails = self.storage.data.generation() > 0 && !self.settling && self.rng.one_in(8);
        if fails {
            self.killed.extend(
                self.scenario.sharing_database(0).map(|service| (service, release.clone())),
            );
        }
        fails
    }

    /// Whether a process starts with a wrong environment variable. The variables are read once per
    /// grant, so a correction takes effect only with a new grant.
    pub(in crate::world) fn has_wrong_variable(
        &mut self,
        instance: Instance,
        release: &ReleaseId,
        fence: Fence,
    ) -> bool {
        let is_wrong_now = self
            .on_call
            .wrong_variable_until
            .get(&instance.service)
            .is_some_and(|until| self.at < *until);
        let is_changing =
            self.ledger(instance).change.as_ref().is_some_and(|change| change.fence == fence);
        let is_wrong = is_changing
            && *self
                .on_call
                .has_wrong_variable
                .entry((instance.host, instance.service, fence))
                .or_insert(is_wrong_now);
        if is_wrong {
            self.killed.insert((instance.service, release.clone()));
        }
        is_wrong
    }
}
