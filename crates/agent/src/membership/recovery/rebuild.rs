//! Builds the replacement for a lost cluster: this agent as the only voter, with all known state and every fence
//! raised.

use std::path::Path;

use model::fleet::{Banned, Operator};
use model::{
    ClusterId, Fence, Incarnation, Revision,
    fleet::{Fleet, Predecessor, RebuildParams},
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
use host::{clock, ledger, state_file};

/// Creates the new cluster. The old cluster's node must be stopped. Does blocking I/O.
pub(crate) fn found(
    context: &Context,
    record: &Record,
    founding: RecoveryRequest,
) -> Result<Recovered, RecoveryError> {
    founding.check(record)?;
    let RecoveryRequest { from, backup, gives_way, closes: _, replaced, mut gone, by } = founding;
    let (settings, state) = (&context.settings, &context.state);
    let host = settings.agent.host.clone();
    let own_state = state.state().simple().to_string();
    let node = node_id(&host, &own_state).expect("a host name and a UUID make a valid node id");
    let log_error = |source| RecoveryError::Log { cluster: from.clone(), source };
    let (mut fleet, last) = match backup {
        Some(Backup { about, mut fleet }) => {
            fleet.forget_keys();
            let record = Banned {
                by: Operator { reason: "kept from before the recovery".into(), ..by.clone() },
                at: clock::wall(),
            };
            fleet.restore_bans(
                context.trust.iter().flat_map(|trust| trust.keys.book().remembered_bans()),
                &record,
            );
            (fleet, about.revision)
        }
        None => salvage(&state.raft(&from, !record.predecessors.is_empty()), &node, &from)?,
    };
    // With a different state directory, a host is not the one that the old cluster knew by its name.
    let replaced = replaced.unwrap_or_default();
    for (host, state) in replaced.present().map(|(host, it)| (host, &it.state)).chain([(&host, &own_state)]) {
        if fleet.hosts.get(host).is_some_and(|known| known.state != *state) {
            gone.insert(host.clone());
        }
    }
    let taken = Fence { incarnation: fleet.incarnation, revision: last };
    let known = fleet.predecessors.iter().map(|known| known.cluster.clone());
    let predecessors = deduplicate(
        known.chain(record.predecessors.iter().cloned()).chain([from.clone()]).chain(gives_way.clone()),
    );
    // There were at least this many recoveries. Hosts report higher counts when they enrol.
    let lives = Incarnation(u64::try_from(predecessors.len()).unwrap_or(u64::MAX));
    let load = |name| ledger::load(&state.service_path(name));
    let ledgers: Vec<Ledger> = settings.services.keys().map(load).collect::<Result<_, _>>()?;
    let system = host::system::load_ledger(state.path())?.fence().map(|fence| fence.incarnation);
    let obeyed = ledgers.iter().filter_map(Ledger::obeyed).chain(system).max().unwrap_or_default();
    let newest = obeyed.max(fleet.incarnation).max(replaced.incarnation);
    let newest = if newest.counter() < lives.counter() { lives } else { newest };
    let nonce = Uuid::new_v4();
    let predecessor = |cluster| Predecessor { cluster, last, host: host.clone(), by: by.clone() };
    fleet.rebuild(RebuildParams {
        from: predecessor(from.clone()),
        newest,
        drawn: nonce.as_fields().0,
        gone,
        at: clock::wall(),
    });
    fleet.keep_adopted(&replaced, taken);
    // If a cluster formed from empty disks is superseded, its hosts must learn of the new one too.
    fleet.predecessors.extend(gives_way.map(predecessor));

    let cluster: ClusterId = format!("r{}-{}", fleet.incarnation.counter(), nonce.simple())
        .parse()
        .expect("a number and a UUID make a valid name");
    let dir = state.create_raft_dir(&cluster)?;
    raft::found(&dir, &node, settings.agent.advertise, &cluster, fleet.revision, &fleet)
        .map_err(log_error)?;
    // The log's directory is new, so its entry must be synced too.
    let sync_error = |source| RecoveryError::Place(StateError::NotWritable { path: dir.clone(), source });
    atomicfile::sync_parent(&dir).map_err(sync_error)?;
    // From here on this host is in the new cluster.
    let switched = record.switched_to(Succession { cluster: cluster.clone(), predecessors });
    state_file::write(&state.forming(), &switched).map_err(RecoveryError::Record)?;
    Ok(Recovered { cluster, last })
}

fn salvage(dir: &Path, node: &NodeId, from: &ClusterId) -> Result<(Fleet, Revision), RecoveryError> {
    let salvaged = raft::salvage::<Fleet>(dir, node, from)
        .map_err(|source| RecoveryError::Log { cluster: from.clone(), source })?
        .ok_or_else(|| RecoveryError::Nothing { cluster: from.clone() })?;
    Ok((salvaged.machine, salvaged.held.revision))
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
