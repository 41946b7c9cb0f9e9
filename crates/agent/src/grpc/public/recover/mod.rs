//! `cluster recover`: what would be lost, who is to answer for it, and then the recovery.
//!
//! Whatever an agent can still find out stands against it here: a majority that answers, a lost voter that answers, a voter that does not answer
//! and was not named, a disk that survived. Only what nobody can find out is left to the operator's word.

use std::collections::BTreeSet;

use api::{
    refusal,
    v1::{self, ClusterRecoverRequest, ClusterRecoverResponse},
};
use model::{
    HostId,
    fleet::{Act, Fleet, Operator},
    forming::Record,
};
use ports::fault::Chain;
use tokio::sync::oneshot;
use tonic::{Status, Streaming};

use self::{
    from_backup::from_backup,
    from_survivor::{Survivor, from_survivor, pass_on},
};
use super::dispatch::{self, Dispatcher};
use crate::cluster::{
    forming::request::FormingRequest,
    recovery::{
        backup,
        types::{FoundError, Founded},
    },
};
use host::state_file;

mod evidence;
mod from_backup;
mod from_survivor;
mod silent_voters;

/// What is asked for.
struct Asked {
    lost: BTreeSet<HostId>,
    by: Operator,
    dry_run: bool,
    backup: Option<Vec<u8>>,
    /// The first message as it was signed, and the signature.
    first: (ClusterRecoverRequest, Option<v1::Warrant>),
}

pub(crate) async fn recover(
    door: &Dispatcher,
    asked: dispatch::Asked<Streaming<ClusterRecoverRequest>>,
) -> Result<ClusterRecoverResponse, Status> {
    let passed = asked.passed;
    asked.audit.announce();
    let asked = read(asked).await?;
    let (answer, founding) = match &asked.backup {
        Some(file) => from_backup(door, &asked, file).await?,
        None => match from_survivor(door, &asked, passed).await? {
            Survivor::Here(here) => *here,
            Survivor::At(address) => return pass_on(door, &asked, address).await,
        },
    };
    let record = state_file::read::<Record>(&door.context().state.forming());
    let record = record.map_err(|error| Status::internal(Chain(&error).to_string()))?.unwrap_or_default();
    founding.check(&record).map_err(|error| not_founded(&error))?;
    if asked.dry_run {
        return Ok(answer);
    }
    if founding.closes {
        // Whatever is pushed there from now on is refused; what was pushed before is found by this.
        door.propose(Act::GiveWay { to: founding.from.clone(), by: founding.by.clone() }, None).await?;
    }
    let (reply, founded) = oneshot::channel();
    let stopping = || Status::unavailable("this agent is stopping");
    door.backend()
        .requests
        .send(FormingRequest::Found(Box::new(founding), reply))
        .await
        .map_err(|_| stopping())?;
    let founded = founded.await.map_err(|_| stopping())?;
    let Founded { cluster, last } = founded.map_err(|error| not_founded(&error))?;
    Ok(ClusterRecoverResponse { cluster: cluster.to_string(), revision: last.0, ..answer })
}

fn not_founded(error: &FoundError) -> Status {
    let text = Chain(error).to_string();
    match error.next() {
        Some(next) => refusal::rejected(text, Some(next)),
        None => Status::internal(text),
    }
}

async fn read(mut asked: dispatch::Asked<Streaming<ClusterRecoverRequest>>) -> Result<Asked, Status> {
    let first =
        asked.message.message().await?.ok_or_else(|| Status::invalid_argument("nothing was asked"))?;
    // No agent passes a backup on, and a signature would not cover the file.
    asked.check_unaltered(|signed| signed.is_for(&first) && !first.from_backup)?;
    let ClusterRecoverRequest { lost, by, dry_run, from_backup, backup } = first.clone();
    let by = asked.by(api::asker(by)?)?;
    let named =
        |host: &String| host.parse::<HostId>().map_err(|error| refusal::rejected(error.to_string(), None));
    let lost = lost.iter().map(named).collect::<Result<_, _>>()?;
    let mut file = backup;
    while let Some(part) = asked.message.message().await? {
        file.extend(part.backup);
        if api::BACKUP_LIMIT_BYTES < file.len() {
            // The rest of it is not waited for.
            let (bytes, limit) = (file.len(), api::BACKUP_LIMIT_BYTES);
            return Err(unusable(&backup::Unusable::TooLarge { bytes, limit }));
        }
    }
    Ok(Asked { lost, by, dry_run, backup: from_backup.then_some(file), first: (first, asked.warrant) })
}

fn unusable(error: &backup::Unusable) -> Status {
    refusal::rejected(Chain(error).to_string(), None)
}

fn under_way(fleet: &Fleet) -> Vec<v1::PausedRollout> {
    let active = |(service, known): (&model::ServiceName, &model::fleet::Service)| {
        Some(v1::PausedRollout { service: service.to_string(), rollout: known.active?.0 })
    };
    fleet.services.iter().filter_map(active).collect()
}
