//! Restores a cluster backup into a rebuilt fleet.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::Read as _,
    path::Path,
};

use api::{Failure, Operation, v1};
use model::{
    HostId,
    fleet::{Ban, Fleet, Keyring},
};
use serde::{Deserialize, de::IgnoredAny};

use crate::{Session, backup::state_of, record::files::checksum, session::cluster};

/// A file from `cluster backup`.
pub(crate) struct Backup {
    content: Vec<u8>,
    pub(crate) taken_at_ms: u64,
    pub(crate) bans: BTreeSet<Ban>,
    /// Empty if it is from a later release, which only that release's agent can read.
    pub(crate) state: Fleet,
    voters: BTreeSet<String>,
    non_voters: BTreeSet<String>,
}

/// The needed fields of the backup's first JSON line.
#[derive(Deserialize)]
struct Header {
    #[serde(default)]
    format: u32,
    name: String,
    #[serde(default)]
    taken_at: u64,
    voters: Vec<Voter>,
}

#[derive(Deserialize)]
struct Voter {
    /// The host's name, a dot, and the id of its state.
    node: String,
}

/// The needed fields of the backup's second JSON line.
#[derive(Deserialize)]
struct State {
    hosts: BTreeMap<String, IgnoredAny>,
    #[serde(default)]
    keyring: Keyring,
}

impl Backup {
    pub(crate) fn read(path: &Path, fleet: &HostId) -> Result<Self, Failure> {
        let unusable = |cause: String| {
            let next = "name a file or an unpacked folder from `deployinator cluster backup`";
            Failure::usage(format!("read the backup {}: {cause}", path.display()), next)
        };
        let mut content = Vec::new();
        File::open(path)
            .and_then(|file| file.take(api::BACKUP_LIMIT_BYTES as u64).read_to_end(&mut content))
            .map_err(|error| unusable(error.to_string()))?;
        let mut lines = content.split(|byte| *byte == b'\n');
        let header = lines.next().and_then(|line| serde_json::from_slice::<Header>(line).ok());
        let state = lines.next().and_then(|line| serde_json::from_slice::<State>(line).ok());
        let (header, state) =
            header.zip(state).ok_or_else(|| unusable("it is not a complete backup".into()))?;
        // The last line of this format has the checksum of the first two.
        let last = lines.next().unwrap_or_default();
        let checked = content.split_inclusive(|byte| *byte == b'\n').take(2).map(<[u8]>::len).sum();
        let expected = format!(r#"{{"checksum":"{}"}}"#, checksum(&content[..checked]));
        if header.format == 2 && last.trim_ascii() != expected.as_bytes() {
            return Err(unusable("it is damaged: its checksum differs".into()));
        }
        if header.name != fleet.as_str() {
            return Err(unusable(format!("it is of fleet {:?}, not of {fleet}", header.name)));
        }
        let voters: BTreeSet<String> = header
            .voters
            .iter()
            .filter_map(|it| Some(it.node.rsplit_once('.')?.0.to_owned()))
            .collect();
        let non_voters = state.hosts.into_keys().filter(|name| !voters.contains(name)).collect();
        let bans = state.keyring.bans().keys().cloned().collect();
        let state = state_of(&content).unwrap_or_default();
        Ok(Self { content, bans, state, taken_at_ms: header.taken_at, voters, non_voters })
    }

    /// Replaces the new, empty cluster, unless an interrupted run has done so. Removes the backup's
    /// hosts.
    pub(crate) async fn restore(&self, session: &mut Session) -> Result<(), Failure> {
        let operator = session.by("setup");
        let by = || Some(operator.clone().into());
        let current = session.client.cluster().await?.cluster;
        let rebuild = session.local.record.rebuild.get_or_insert_default();
        let is_restored = rebuild.is_restored;
        let empty = rebuild.empty_cluster.get_or_insert_with(|| current.clone()).clone();
        session.local.save()?;
        if current == empty {
            session.progress("restoring the backup");
            let lost = self.voters.iter().cloned().collect();
            let request = v1::ClusterRecoverRequest { lost, by: by(), ..Default::default() };
            session.client.recover(request, Some(&self.content)).await?;
        }
        let timeout_message =
            ("the backup is not restored", "read `journalctl -t deployinatord` on the host");
        let restored = cluster::poll(session, timeout_message, session.timeout, async |client| {
            let cluster = cluster::show(client).await?;
            if cluster.cluster == empty {
                Err("the empty cluster still answers".into())
            } else {
                Ok(cluster)
            }
        });
        // The recovery itself removes only voters.
        for old in restored
            .await?
            .hosts
            .into_iter()
            .filter(|it| !is_restored && self.non_voters.contains(&it.host))
        {
            let request = v1::RemoveHostRequest { host: old.host, by: by() };
            session.client.operate(Operation::RemoveHost(request)).await?;
        }
        // The backup has restored the user's policies, which must not be overwritten.
        session.local.record.pending_policies.clear();
        session.local.record.pending_probations.clear();
        session.local.record.rebuild.get_or_insert_default().is_restored = true;
        session.local.save()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_backup_of_this_fleet_is_read() {
        let text = "{\"name\":\"prod\",\"voters\":[{\"node\":\"h1.a\"}]}\n{\"hosts\":{\"h1\":{},\"h2\":{}}}\n";
        let read = |text: &str, fleet: &str| {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, text).unwrap();
            Backup::read(file.path(), &fleet.parse().unwrap())
        };
        let backup = read(text, "prod").unwrap();
        assert_eq!(
            (backup.voters, backup.non_voters),
            (["h1".into()].into(), ["h2".into()].into())
        );
        assert!(read(text, "test").err().unwrap().text.contains("not of test"));
        assert!(
            read(&text[..text.len() - 3], "prod")
                .err()
                .unwrap()
                .text
                .contains("not a complete backup")
        );
    }
}
