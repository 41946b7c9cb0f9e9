//! Builds the replacement for a lost cluster: this agent as the only voter, with all known state
//! and every fence raised.

use std::path::Path;

use host::{clock, ledger, state_file};
use model::{
    ClusterId, Fence, Incarnation, Revision,
    fleet::{BanRecord, Fleet, Operator, Predecessor, RebuildParams},
    forming::{Record, Succession},
    host::Ledger,
};
use raft::NodeId;
use tls::Notary as _;
use uuid::Uuid;

use super::{
    backup::Backup,
    types::{Recovered, RecoveryError, RecoveryRequest},
};
use crate::{context::Context, node_id, state_dir::StateError};

/// Creates the new cluster. The old cluster's node must be stopped. Does blocking I/O.
pub(crate) fn create_cluster(
    context: &Context,
    record: &Record,
    request: RecoveryRequest,
) -> Result<Recovered, RecoveryError> {
    request.check(record)?;
    let RecoveryRequest {
        from,
        backup,
        superseded,
        closes_superseded: _,
        replaced,
        prefers_log,
        mut lost_hosts,
        by,
    } = request;
    let settings = &context.settings;
    let state = &context.state;
    let host = settings.agent.host.clone();
    let own_state = state.uuid().simple().to_string();
    let node = node_id(&host, &own_state).expect("a host name and a UUID make a valid node id");
    let log_error = |source| RecoveryError::Log { cluster: from.clone(), source };
    let (mut fleet, last) = match backup {
        Some(Backup { header, mut fleet }) => {
            fleet.forget_keys();
            // The empty backup of an adoption already has the newest bans.
            if let Some(trust) = &context.trust
                && header.revision != Revision::default()
            {
                fleet.restore_bans(trust.keys.book().remembered_bans(), &kept_ban_record(&by));
            }
            (fleet, header.revision)
        }
        None => salvage(&state.raft(&from, !record.predecessors.is_empty()), &node, &from)?,
    };
    // A host whose state directory has a new UUID has lost its disk, so the old cluster's host of
    // that name is lost.
    let replaced = replaced.unwrap_or_default();
    for (host, state) in
        replaced.present().map(|(host, it)| (host, &it.state)).chain([(&host, &own_state)])
    {
        if fleet.hosts.get(host).is_some_and(|known| known.state != *state) {
            lost_hosts.insert(host.clone());
        }
    }
    let restored_fence = Fence { incarnation: fleet.incarnation, revision: last };
    let known = fleet.predecessors.iter().map(|known| known.cluster.clone());
    let predecessors = deduplicate(
        known
            .chain(record.predecessors.iter().cloned())
            .chain([from.clone()])
            .chain(superseded.clone()),
    );
    // Each predecessor implies a recovery, so their number is a lower bound for the incarnation. A
    // host that has seen a higher incarnation reports it when it enrols.
    let min_incarnation = Incarnation(u64::try_from(predecessors.len()).unwrap_or(u64::MAX));
    let load = |name| ledger::load(&state.service_path(name));
    let ledgers: Vec<Ledger> = settings.services.keys().map(load).collect::<Result<_, _>>()?;
    let system = host::system::load_ledger(state.path())?.fence().map(|fence| fence.incarnation);
    let highest_accepted = ledgers
        .iter()
        .filter_map(Ledger::newest_incarnation)
        .chain(system)
        .max()
        .unwrap_or_default();
    let newest = highest_accepted.max(fleet.incarnation).max(replaced.incarnation);
    let newest =
        if newest.counter() < min_incarnation.counter() { min_incarnation } else { newest };
    let nonce = Uuid::new_v4();
    let predecessor = |cluster| Predecessor { cluster, last, host: host.clone(), by: by.clone() };
    fleet.rebuild(RebuildParams {
        from: predecessor(from.clone()),
        newest,
        nonce: nonce.as_fields().0,
        lost_hosts,
        at: clock::wall(),
    });
    fleet.keep_adopted(&replaced, restored_fence);
    if prefers_log {
        fleet.prefer_log();
    }
    // Hosts with empty disks may have formed another cluster meanwhile. Record it as a predecessor
    // too, so that its hosts also switch to the new cluster.
    fleet.predecessors.extend(superseded.map(predecessor));

    let cluster: ClusterId = format!("r{}-{}", fleet.incarnation.counter(), nonce.simple())
        .parse()
        .expect("a number and a UUID make a valid name");
    let dir = state.create_raft_dir(&cluster)?;
    raft::create_group(&dir, &node, settings.agent.advertise, &cluster, fleet.revision, &fleet)
        .map_err(log_error)?;
    // The log's directory is new, so its entry in the parent directory must be synced too.
    let sync_error =
        |source| RecoveryError::CreateDir(StateError::NotWritable { path: dir.clone(), source });
    atomicfile::sync_parent(&dir).map_err(sync_error)?;
    // From here on this host is in the new cluster.
    let switched = record.switched_to(Succession { cluster: cluster.clone(), predecessors });
    state_file::write(&state.forming(), &switched).map_err(RecoveryError::Record)?;
    Ok(Recovered { cluster, last_revision: last })
}

pub(crate) fn kept_ban_record(by: &Operator) -> BanRecord {
    let by = Operator { reason: "kept from before the recovery".into(), ..by.clone() };
    BanRecord { by, at: clock::wall() }
}

fn salvage(
    dir: &Path,
    node: &NodeId,
    from: &ClusterId,
) -> Result<(Fleet, Revision), RecoveryError> {
    let salvaged = raft::salvage::<Fleet>(dir, node, from)
        .map_err(|source| RecoveryError::Log { cluster: from.clone(), source })?
        .ok_or_else(|| RecoveryError::NoLog { cluster: from.clone() })?;
    Ok((salvaged.machine, salvaged.position.revision))
}

/// Removes duplicates and keeps the order.
fn deduplicate(clusters: impl IntoIterator<Item = ClusterId>) -> Vec<ClusterId> {
    let mut unique = Vec::new();
    for cluster in clusters {
        if !unique.contains(&cluster) {
            unique.push(cluster);
        }
    }
    unique
}
