//! Makes the cluster that takes the place of a lost one: this agent alone, with all that is known, and every fence raised.

use std::path::Path;

use model::fleet::{Banned, Operator};
use model::{
    ClusterId, Incarnation, Revision,
    fleet::{Fleet, Predecessor, Rebuilding},
    forming::{Record, Succession},
    host::Ledger,
};
use raft::NodeId;
use tls::Notary as _;
use uuid::Uuid;

use super::{
    backup::Backup,
    types::{FoundError, Founded, Founding},
};
use crate::{context::Context, node_id, startup::state_dir::StateError};
use host::{clock, ledger, state_file};

/// Founds the cluster. The node of the old one must have stopped. Blocks while it writes.
///
/// # Errors
/// See [`FoundError`].
pub(crate) fn found(context: &Context, record: &Record, founding: Founding) -> Result<Founded, FoundError> {
    founding.check(record)?;
    let Founding { from, backup, gives_way, closes: _, mut gone, by } = founding;
    let (settings, state) = (&context.settings, &context.state);
    let host = settings.agent.host.clone();
    let mine = state.state().simple().to_string();
    let node = node_id(&host, &mine).expect("a host name and a UUID make a valid node id");
    let log = |source| FoundError::Log { cluster: from.clone(), source };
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
    // This host was another one then, if its disk is another one.
    if fleet.hosts.get(&host).is_some_and(|known| known.state != mine) {
        gone.insert(host.clone());
    }
    let known = fleet.predecessors.iter().map(|known| known.cluster.clone());
    let predecessors = chain(
        known.chain(record.predecessors.iter().cloned()).chain([from.clone()]).chain(gives_way.clone()),
    );
    // Nobody knows of fewer lives than these; the hosts tell of more when they enrol.
    let lives = Incarnation(u64::try_from(predecessors.len()).unwrap_or(u64::MAX));
    let load = |name| ledger::load(&state.place_of(name));
    let ledgers: Vec<Ledger> = settings.services.keys().map(load).collect::<Result<_, _>>()?;
    let obeyed = ledgers.iter().filter_map(Ledger::obeyed).max().unwrap_or_default();
    let newest = obeyed.max(fleet.incarnation);
    let newest = if newest.lives() < lives.lives() { lives } else { newest };
    let word = Uuid::new_v4();
    let predecessor = |cluster| Predecessor { cluster, last, host: host.clone(), by: by.clone() };
    fleet.rebuild(Rebuilding {
        from: predecessor(from.clone()),
        newest,
        drawn: word.as_fields().0,
        gone,
        at: clock::wall(),
    });
    // A cluster of empty disks that gives way: whoever is in it is to hear of this one too.
    fleet.predecessors.extend(gives_way.map(predecessor));

    let cluster: ClusterId = format!("r{}-{}", fleet.incarnation.lives(), word.simple())
        .parse()
        .expect("a number and a UUID make a valid name");
    let dir = state.make_raft(&cluster)?;
    raft::found(&dir, &node, settings.agent.advertise, &cluster, fleet.revision, &fleet).map_err(log)?;
    // The log was begun in a fresh directory.
    let unnamed = |source| FoundError::Place(StateError::NotWritable { path: dir.clone(), source });
    durable::sync_parent(&dir).map_err(unnamed)?;
    // From here on this host is in the new cluster.
    let over = record.gone_over(Succession { cluster: cluster.clone(), predecessors });
    state_file::write(&state.forming(), &over).map_err(FoundError::Record)?;
    Ok(Founded { cluster, last })
}

fn salvage(dir: &Path, node: &NodeId, from: &ClusterId) -> Result<(Fleet, Revision), FoundError> {
    let salvaged = raft::salvage::<Fleet>(dir, node, from)
        .map_err(|source| FoundError::Log { cluster: from.clone(), source })?
        .ok_or_else(|| FoundError::Nothing { cluster: from.clone() })?;
    Ok((salvaged.machine, salvaged.held.revision))
}

/// One after the other, each once.
fn chain(clusters: impl IntoIterator<Item = ClusterId>) -> Vec<ClusterId> {
    let mut chain = Vec::new();
    for cluster in clusters {
        if !chain.contains(&cluster) {
            chain.push(cluster);
        }
    }
    chain
}
