//! The part of `status` that describes a service's database.

use std::time::Duration;

use api::{millis, v1};
use model::{
    ServiceName,
    fleet::{Database, Fleet, Service, Timer},
};

use crate::context::Context;

pub(super) fn database(
    context: &Context,
    fleet: &Fleet,
    name: &ServiceName,
    service: &Service,
) -> Option<v1::Database> {
    let Database { partners, floor, contracted, last_backup } = service.database.clone();
    let contracts = [name].into_iter().chain(&partners).filter_map(|name| contract(context, fleet, name));
    let database = v1::Database {
        contract: contracts.min_by_key(|contract| contract.generation),
        floor: floor.generation,
        raised_by: floor.raised_by.map(Into::into),
        floor_backup: floor.backup,
        last_backup,
        partners: partners.into_iter().map(Into::into).collect(),
        contracted,
    };
    (database != v1::Database::default()).then_some(database)
}

fn contract(context: &Context, fleet: &Fleet, name: &ServiceName) -> Option<v1::PendingContract> {
    let service = fleet.services.get(name)?;
    let contract = service.contract.as_ref()?;
    // The committed time lags by up to a minute, which would overstate how long a rollback is possible.
    let waited = context.leadership.sightings().map_or(Duration::ZERO, |(sightings, now)| {
        sightings.elapsed(name, contract.rollout, Timer::Contract, now)
    });
    Some(v1::PendingContract {
        service: name.to_string(),
        release: contract.release.id.to_string(),
        generation: contract.release.generation(),
        state: Some(contract.state.clone().into()),
        due_in_ms: contract.due_in(&service.policy, waited.max(contract.waited)).map(millis),
    })
}
