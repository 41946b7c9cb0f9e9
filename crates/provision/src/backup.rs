//! The folder of `cluster backup --folder`. Later releases must read it, so a new field of its index
//! needs a default.

pub mod secrets;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Read as _},
    path::{Component, Path, PathBuf},
};

use api::Failure;
use model::{HostId, ReleaseId, ServiceName, fleet::Fleet};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::{
    Session,
    edit::fleet_file::policy,
    import::store::Transaction,
    inspect::{Inspection, facts::Host},
    local::RecordedHost,
    record::{FleetRecord, is_withheld},
};

const VERSION: u64 = 1;
pub(crate) const INDEX_FILE: &str = "backup.json";
pub const STATE_FILE: &str = "fleet.backup";
pub const RECORD_FILE: &str = "record.json";
pub const SECRETS_FILE: &str = "secrets.json";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Index {
    version: u64,
    /// The fleet's name on its hosts.
    pub fleet: HostId,
    pub taken_at: String,
    /// The certificate of the fleet's CA. Its key is in no backup.
    pub(crate) ca: String,
    pub(crate) hosts: Vec<RecordedHost>,
    pub archives: Vec<DataArchive>,
    /// All other files.
    pub files: BTreeMap<String, Checksum>,
}

/// The folders that some services share on one host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataArchive {
    pub file: String,
    pub services: Vec<ServiceName>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checksum {
    pub bytes: u64,
    sha256: String,
}

impl Checksum {
    /// Calls `count` with each chunk.
    pub fn of(file: &Path, mut count: impl FnMut(&[u8])) -> io::Result<Self> {
        let mut file = File::open(file)?;
        let mut buffer = vec![0; api::DATA_CHUNK_BYTES];
        let mut digest = Sha256::new();
        let mut bytes = 0;
        while let length @ 1.. = file.read(&mut buffer)? {
            digest.update(&buffer[..length]);
            count(&buffer[..length]);
            bytes += length as u64;
        }
        Ok(Self { bytes, sha256: ports::format::hex(&digest.finalize()) })
    }
}

pub fn release_file(release: &ReleaseId) -> String {
    format!("release-{release}")
}

/// Reads the replicated state in a file from `cluster backup`.
pub fn state_of(file: &[u8]) -> Result<Fleet, Failure> {
    let line = file.split(|byte| *byte == b'\n').nth(1).unwrap_or_default();
    serde_json::from_slice(line).map_err(|error| {
        Failure::rejected(
            format!("read the cluster's state: {error}"),
            "use a command line as new as the agents",
        )
    })
}

/// The files on the hosts that the services and agents of [`Settings::record`] need.
pub fn needed_paths(record: &str) -> BTreeSet<String> {
    FleetRecord::decode(record).ok().flatten().unwrap_or_default().needed_paths()
}

/// The parts of a backup that come over SSH.
pub struct Settings {
    /// Has no files yet.
    pub index: Index,
    pub record: String,
    pub hosts: Vec<Host>,
}

impl Settings {
    /// Changes no host, and needs only one of them to answer.
    pub async fn read(session: &Session, taken_at: String) -> Result<Self, Failure> {
        let inspection = Inspection::complete(session, Vec::new())?;
        let mut transaction = Transaction::open(session, &inspection.hosts)?;
        let status = session.status().await?;
        transaction.observe(|record| policy::observe(session, &status, record));
        let Transaction { record, hosts, .. } = transaction;

        let is_whole = |name: &HostId| {
            record.host(name).is_some()
                && !record.files_of(name).0.values().any(|text| is_withheld(text))
        };
        let fleet = hosts.iter().find_map(|it| it.facts.fleet()?.parse().ok());
        let Some(fleet) =
            fleet.filter(|_| session.members.iter().flatten().all(|(name, _)| is_whole(name)))
        else {
            inspection.require_all()?;
            session.check_all_recorded()?;
            return Err(Failure::rejected(
                "the hosts' settings cannot be read",
                crate::RECOVER_HINT,
            ));
        };
        for name in inspection.unreached.keys() {
            session
                .warn(&format!("{name} does not answer, so the backup has its recorded settings"));
        }

        let index = Index {
            version: VERSION,
            fleet,
            taken_at,
            ca: session.local.ca_certificate()?.unwrap_or_default(),
            hosts: session.current_hosts(),
            archives: Vec::new(),
            files: BTreeMap::new(),
        };
        Ok(Self { index, record: record.encode(), hosts })
    }
}

impl Index {
    pub fn write(&self, folder: &Path) -> io::Result<()> {
        let text = serde_json::to_vec_pretty(self)?;
        atomicfile::replace(&folder.join(INDEX_FILE), &text, atomicfile::PRIVATE)
    }

    /// The archives for one host. Without a data host, a service has one of each of its hosts. Then
    /// the one with most services wins, or else the largest.
    pub fn chosen_archives(&self) -> Vec<&DataArchive> {
        let mut all = Vec::from_iter(&self.archives);
        all.sort_by_key(|it| Reverse((it.services.len(), self.files[&it.file].bytes)));

        let mut chosen: Vec<&DataArchive> = Vec::new();
        for archive in all {
            if chosen.iter().flat_map(|it| &it.services).all(|it| !archive.services.contains(it)) {
                chosen.push(archive);
            }
        }
        chosen
    }

    pub fn bytes(&self) -> u64 {
        self.files.values().map(|it| it.bytes).sum()
    }
}

/// A backup whose files all match their checksums.
#[derive(Debug)]
pub struct Folder {
    pub path: PathBuf,
    pub index: Index,
    pub state: Fleet,
    pub(crate) record: FleetRecord,
}

impl Folder {
    /// Calls `count` with each chunk that it checks.
    pub fn open(path: &Path, mut count: impl FnMut(&[u8])) -> Result<Self, Failure> {
        let unusable = |name: &str, cause: String| {
            let next = "name one dated folder from `deployinator cluster backup --folder DIR`; if it is damaged, fetch it again, or take an earlier one";
            Failure::rejected(format!("read {}: {cause}", path.join(name).display()), next)
        };
        let read =
            |name| fs::read_to_string(path.join(name)).map_err(|it| unusable(name, it.to_string()));
        let damaged =
            |error: serde_json::Error| unusable(INDEX_FILE, format!("it is damaged: {error}"));

        let json: serde_json::Value = serde_json::from_str(&read(INDEX_FILE)?).map_err(damaged)?;
        if json["version"].as_u64() > Some(VERSION) {
            let text = format!("the backup {} is from a later release", path.display());
            return Err(Failure::rejected(text, "use that release's command line"));
        }
        let index: Index = serde_json::from_value(json).map_err(damaged)?;
        let needed =
            index.archives.iter().map(|it| it.file.as_str()).chain([STATE_FILE, RECORD_FILE]);
        if let Some(name) = needed.into_iter().find(|name| !index.files.contains_key(*name)) {
            return Err(unusable(INDEX_FILE, format!("it has no checksum of {name}")));
        }

        for (name, expected) in &index.files {
            if !Path::new(name).components().all(|it| matches!(it, Component::Normal(_))) {
                return Err(unusable(name, "it is outside the backup".into()));
            }
            let found = Checksum::of(&path.join(name), &mut count)
                .map_err(|it| unusable(name, it.to_string()))?;
            if found.bytes < expected.bytes {
                return Err(unusable(
                    name,
                    format!("it is truncated, at {} of {} bytes", found.bytes, expected.bytes),
                ));
            }
            if found != *expected {
                return Err(unusable(
                    name,
                    "it is damaged, or from another backup: its checksum differs".into(),
                ));
            }
        }

        let record = FleetRecord::decode(&read(RECORD_FILE)?)
            .and_then(|it| it.ok_or("it is damaged".into()));
        let record = record.map_err(|cause| unusable(RECORD_FILE, cause))?;
        let state = state_of(read(STATE_FILE)?.as_bytes())?;
        Ok(Self { path: path.to_owned(), index, state, record })
    }

    /// One line for each archive that a recovery leaves out.
    pub fn skipped_archives(&self) -> Vec<String> {
        let chosen = self.index.chosen_archives();
        let skipped = self.index.archives.iter().filter(|it| !chosen.contains(it));
        let line = |it: &DataArchive| {
            let path = self.path.join(&it.file);
            format!(
                "{} is not restored, because another host's folders are: keep it",
                path.display()
            )
        };
        skipped.map(line).collect()
    }

    pub fn has_secrets(&self) -> bool {
        self.index.files.contains_key(SECRETS_FILE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_with_most_services_or_data_is_chosen() {
        let archives = [
            ("web@h1", "web", 9),
            ("web@h2", "web worker", 1),
            ("blog@h1", "blog", 1),
            ("blog@h2", "blog", 5),
        ];
        let mut index = Index {
            version: VERSION,
            fleet: "prod".parse().unwrap(),
            taken_at: String::new(),
            ca: String::new(),
            hosts: Vec::new(),
            archives: Vec::new(),
            files: BTreeMap::new(),
        };
        for (file, services, bytes) in archives {
            let services = services.split(' ').map(|it| it.parse().unwrap()).collect();
            index.archives.push(DataArchive { file: file.into(), services });
            index.files.insert(file.into(), Checksum { bytes, sha256: String::new() });
        }

        let chosen = Vec::from_iter(index.chosen_archives().iter().map(|it| it.file.as_str()));
        assert_eq!(chosen, ["web@h2", "blog@h2"]);
    }
}
