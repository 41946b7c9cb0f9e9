//! The state of this host alone, for use while no agent has the cluster's state.

use std::{collections::BTreeMap, sync::Arc};

use host::{clock, state_file::FileError};
use model::{
    Revision,
    fleet::{Command, Enrolment, Fleet, Mutation, StoredService, supported_level},
};

use super::{checkpoints, enrolment::enrolment, handle::Membership};
use crate::{context::Context, services};

/// The fleet that a new cluster would adopt from this host.
pub(crate) fn adopt_own_host(context: &Context) -> Result<Fleet, FileError> {
    let settings = context.configuration.settings();
    let declarations =
        settings.services.iter().map(|(name, it)| (name.clone(), services::declaration(it, it)));
    let base = enrolment(context, declarations.collect(), None)?;
    let mutation = Mutation::Enrol(Enrolment {
        holdings: checkpoints::holdings(context)?,
        system: None,
        ..base
    });
    let mut fleet = Fleet::default();
    fleet.level = supported_level();
    fleet.apply(
        Revision::default(),
        &Command { proposer: String::new(), sequence: 0, at: clock::wall(), mutation },
    );
    Ok(fleet)
}

/// The state for `status` and `logs`. Its revision is 0, so any replica is preferred to it.
pub(crate) fn local_view(context: &Context, membership: &Membership) -> Result<Fleet, FileError> {
    let running = membership.services.borrow().clone();
    let mut fleet = adopt_own_host(context)?;
    fleet.level = 0;
    for service in fleet.services.values_mut() {
        let stored = std::mem::take(service).into();
        *service =
            StoredService { adoption: None, migrations: BTreeMap::new(), contract: None, ..stored }
                .into();
    }
    for (name, host_service) in
        fleet.hosts.values_mut().flat_map(|host| &mut Arc::make_mut(host).services)
    {
        if let Some(sighting) =
            running.get(name).and_then(|service| service.drainable.sighting.borrow().clone())
        {
            host_service.availability = sighting.availability;
        }
    }
    Ok(fleet)
}
