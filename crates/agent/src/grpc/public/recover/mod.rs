//! `cluster recover`: determines what would be lost and who requests it, then rebuilds the cluster.
//!
//! The recovery is refused on any evidence that an agent can find against it: a majority that
//! responds, a lost voter that responds, a silent voter that was not named as lost, or a surviving
//! disk. The operator is trusted only for what cannot be verified.

use std::collections::BTreeSet;

use api::{
    refusal,
    v1::{self, ClusterRecoverRequest, ClusterRecoverResponse},
};
use host::state_file;
use model::{
    HostId,
    fleet::{Fleet, Mutation, Operator},
    forming::Record,
};
use ports::fault::Chain;
use tokio::sync::oneshot;
use tonic::{Status, Streaming};

use self::{
    from_backup::{from_backup, from_hosts},
    from_survivor::{Survivor, forward_to, from_learner, from_survivor},
};
use super::dispatch::{self, Dispatcher};
use crate::membership::{
    forming::request::FormingRequest,
    recovery::{
        backup,
        types::{Recovered, RecoveryError},
    },
};

mod evidence;
mod from_backup;
mod from_survivor;
mod silent_voters;

/// The parsed request.
struct Recovery {
    lost: BTreeSet<HostId>,
    by: Operator,
    dry_run: bool,
    backup: Option<Vec<u8>>,
    /// The first message as it was signed, and the signature.
    first_message: (ClusterRecoverRequest, Option<v1::Warrant>),
}

pub(crate) async fn recover(
    dispatcher: &Dispatcher,
    incoming: dispatch::Incoming<Streaming<ClusterRecoverRequest>>,
) -> Result<ClusterRecoverResponse, Status> {
    let forwarded = incoming.forwarded;
    incoming.audit.announce();
    let recovery = read(incoming).await?;
    let (response, request) = match &recovery.backup {
        Some(file) => {
            let backup = backup::read(file).map_err(|error| unusable(&error))?;
            match from_learner(dispatcher, &recovery, &backup.header).await? {
                Some(plan) => plan,
                None => from_backup(dispatcher, &recovery, backup).await?,
            }
        }
        None if recovery.first_message.0.adopt => from_hosts(dispatcher, &recovery).await?,
        None => match from_survivor(dispatcher, &recovery, forwarded).await? {
            Survivor::Local(plan) => *plan,
            Survivor::Remote(address) => return forward_to(dispatcher, &recovery, address).await,
        },
    };
    let record = state_file::read::<Record>(&dispatcher.context().state.forming());
    let record =
        record.map_err(|error| Status::internal(Chain(&error).to_string()))?.unwrap_or_default();
    request.check(&record).map_err(|error| rebuild_error(&error))?;
    if recovery.dry_run {
        return Ok(response);
    }
    if request.closes_superseded {
        // The superseded cluster refuses pushes from now on, and this proposal detects any earlier
        // push.
        dispatcher
            .propose(
                Mutation::MarkReplaced { to: request.from.clone(), by: request.by.clone() },
                None,
            )
            .await?;
    }
    let (reply, recovered) = oneshot::channel();
    let stopping = || Status::unavailable("this agent is stopping");
    dispatcher
        .backend()
        .requests
        .send(FormingRequest::Recover(Box::new(request), reply))
        .await
        .map_err(|_| stopping())?;
    let recovered = recovered.await.map_err(|_| stopping())?;
    let Recovered { cluster, last_revision: last } =
        recovered.map_err(|error| rebuild_error(&error))?;
    Ok(ClusterRecoverResponse { cluster: cluster.to_string(), revision: last.0, ..response })
}

fn rebuild_error(error: &RecoveryError) -> Status {
    let text = Chain(error).to_string();
    match error.hint() {
        Some(hint) => refusal::rejected(text, Some(hint)),
        None => Status::internal(text),
    }
}

async fn read(
    mut incoming: dispatch::Incoming<Streaming<ClusterRecoverRequest>>,
) -> Result<Recovery, Status> {
    let first = incoming
        .message
        .message()
        .await?
        .ok_or_else(|| Status::invalid_argument("the request stream is empty"))?;
    // Agents never forward a backup, and a signature would not cover the file.
    incoming.check_unaltered(|signed| signed.is_for(&first) && !first.from_backup)?;
    let ClusterRecoverRequest { lost, by, dry_run, from_backup, backup, adopt: _ } = first.clone();
    let by = incoming.by(api::parse_operator(by)?)?;
    let parse_host = |host: &String| {
        host.parse::<HostId>().map_err(|error| refusal::rejected(error.to_string(), None))
    };
    let lost = lost.iter().map(parse_host).collect::<Result<_, _>>()?;
    let mut file = backup;
    while let Some(part) = incoming.message.message().await? {
        file.extend(part.backup);
        if file.len() > api::BACKUP_LIMIT_BYTES {
            // Fail without waiting for the rest of the upload.
            let bytes = file.len();
            let limit = api::BACKUP_LIMIT_BYTES;
            return Err(unusable(&backup::ReadError::TooLarge { bytes, limit }));
        }
    }
    Ok(Recovery {
        lost,
        by,
        dry_run,
        backup: from_backup.then_some(file),
        first_message: (first, incoming.warrant),
    })
}

fn unusable(error: &backup::ReadError) -> Status {
    refusal::rejected(Chain(error).to_string(), None)
}

fn active_rollouts(fleet: &Fleet) -> Vec<v1::PausedRollout> {
    let active = |(service, known): (&model::ServiceName, &model::fleet::Service)| {
        Some(v1::PausedRollout { service: service.to_string(), rollout: known.active_id()?.0 })
    };
    fleet.services.iter().filter(|(name, _)| !name.is_system()).filter_map(active).collect()
}

fn active_system_rollout(fleet: &Fleet) -> Option<v1::PausedRollout> {
    let rollout = fleet.services.get(&model::ServiceName::system())?.active_id()?.0;
    Some(v1::PausedRollout { service: api::SYSTEM.into(), rollout })
}
