//! This host's copy of the secrets that the fleet distributes for one service.
//!
//! `values.json` has each value by batch and name. Each complete version also has an environment
//! file, which the keeper reads at every start. Both are on disk, so that a host can reboot while
//! the cluster is down.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use model::{
    Fence, Revision, ServiceName,
    fleet::Holdings,
    secrets::{AssignedSecrets, BatchId, Entries, Entry, MAX_TOTAL_BYTES, StoredSecrets, Version},
    time::WallTime,
};
use ports::supervisor::EnvironmentFile;
use serde::{Deserialize, Serialize};

use super::{file::quoted, old_logs};
use crate::{ledger, masking::Masks};

const VALUES: &str = "values.json";
/// How long a received batch of values is kept while no assignment refers to it.
const UNCLAIMED_MS: u64 = 10 * 60 * 1000;
const MAX_UNCLAIMED: usize = 16;

/// Serializes changes to the files, which come from both operators' calls and the background
/// synchronization.
static LOCK: Mutex<()> = Mutex::new(());

/// Values by batch and name.
pub type Values = BTreeMap<BatchId, BTreeMap<String, String>>;

#[derive(Clone, PartialEq, Default, Serialize, Deserialize)]
struct Content {
    values: Values,
    /// The batches that no assignment has named yet, with the time of their arrival.
    unclaimed: BTreeMap<BatchId, WallTime>,
    /// The revision of the last assignment that changed the content. An older assignment must not
    /// delete anything.
    revision: Revision,
    /// Set while the host's new cluster has not granted it the secrets. The host may have the only
    /// copy, so it deletes nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    awaits_grant: bool,
}

impl Content {
    fn get(&self, batch: &BatchId, name: &str) -> Option<&String> {
        self.values.get(batch)?.get(name)
    }

    /// The values that an assignment has named.
    fn claimed(&self) -> impl Iterator<Item = (&BatchId, &String, &String)> {
        let batches = self.values.iter().filter(|(batch, _)| !self.unclaimed.contains_key(*batch));
        batches.flat_map(|(batch, values)| {
            values.iter().map(move |(name, value)| (batch, name, value))
        })
    }

    /// The environment file of a version, if all its values are here.
    fn render(&self, entries: &Entries) -> Option<Result<String, String>> {
        let values =
            entries.iter().map(|(name, entry)| Some((name, self.get(&entry.batch, name)?)));
        let values: Vec<_> = values.collect::<Option<_>>()?;
        if values.iter().map(|(_, value)| value.len()).sum::<usize>() > MAX_TOTAL_BYTES {
            return Some(Err(format!(
                "the values have more than {} KiB in all; unset some",
                MAX_TOTAL_BYTES >> 10
            )));
        }
        Some(Ok(values
            .into_iter()
            .map(|(name, value)| format!("{name}=\"{}\"\n", quoted(value)))
            .collect()))
    }
}

/// The folder with one service's secrets. Only the agent's account can open it. All methods block.
#[derive(Debug, Clone)]
pub struct Store(PathBuf);

impl Store {
    #[must_use]
    pub fn of(state_dir: &Path, service: &ServiceName) -> Self {
        Self(ledger::service_dir(state_dir, service).join("secrets"))
    }

    #[must_use]
    pub fn exists(&self) -> bool {
        self.0.exists()
    }

    /// Whether an assignment has named any of the stored values.
    #[must_use]
    pub fn has_values(&self) -> bool {
        self.read().is_ok_and(|content| content.claimed().next().is_some())
    }

    /// The environment file of a version.
    #[must_use]
    pub fn file(&self, version: Fence) -> EnvironmentFile {
        EnvironmentFile { path: self.0.join(format!("{version}.env")), optional: false }
    }

    /// The environment files of all versions on this host.
    #[must_use]
    pub fn files(&self) -> Vec<EnvironmentFile> {
        let paths = fs::read_dir(&self.0).into_iter().flatten().flatten().map(|entry| entry.path());
        let paths = paths.filter(|path| path.extension().is_some_and(|it| it == "env"));
        paths.map(|path| EnvironmentFile { path, optional: true }).collect()
    }

    /// Stores values, and keeps them for a while even if no assignment names them. A known value
    /// never changes.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn receive(&self, values: Values, now: WallTime) -> io::Result<()> {
        let _guard = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let mut content = self.read()?;
        for (batch, new) in values {
            if !content.values.contains_key(&batch) {
                content.unclaimed.insert(batch.clone(), now);
            }
            let known = content.values.entry(batch).or_default();
            *known = new.into_iter().chain(std::mem::take(known)).collect();
        }
        self.write(VALUES, &serde_json::to_vec(&content)?)
    }

    /// Whether adding `new` would take the service's values over their total size limit.
    #[must_use]
    pub fn would_overflow(&self, new: &Values) -> bool {
        let content = self.read().unwrap_or_default();
        let claimed =
            content.values.iter().filter(|(batch, _)| !content.unclaimed.contains_key(*batch));
        let by_name: BTreeMap<&String, &String> =
            claimed.chain(new).flat_map(|(_, values)| values).collect();
        by_name.values().map(|value| value.len()).sum::<usize>() > MAX_TOTAL_BYTES
    }

    /// Those of the wanted values that this host has.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn find<'a>(
        &self,
        wanted: impl IntoIterator<Item = (&'a BatchId, &'a String)>,
    ) -> io::Result<Values> {
        let content = self.read()?;
        let mut found = Values::new();
        for (batch, name) in wanted {
            if let Some(value) = content.get(batch, name) {
                found.entry(batch.clone()).or_default().insert(name.clone(), value.clone());
            }
        }
        Ok(found)
    }

    /// Keeps all values until the host is granted the secrets again. Call it before the host joins
    /// a cluster.
    ///
    /// # Errors
    /// The file cannot be changed.
    pub fn keep_until_granted(&self) -> io::Result<()> {
        let _guard = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let before = self.read()?;
        let awaits_grant = before.claimed().next().is_some();
        // The revisions of two clusters cannot be compared.
        let content = Content { revision: Revision::default(), awaits_grant, ..before.clone() };
        if content == before {
            return Ok(());
        }
        self.write(VALUES, &serde_json::to_vec(&content)?)
    }

    /// Adds the names of this host's secrets to `holdings`, where its checkpoint lacks them. In a
    /// partial checkpoint, values that belong to no version are recorded as staged changes, so
    /// that they are not deleted.
    ///
    /// # Errors
    /// The values cannot be read.
    pub fn add_to(&self, holdings: &mut Holdings, now: WallTime) -> io::Result<()> {
        let content = self.read()?;
        holdings.batches = content.claimed().map(|(batch, ..)| batch.clone()).collect();
        let checkpoint = &mut holdings.checkpoint;
        let entry = |batch: &BatchId| Entry { batch: batch.clone(), by: "unknown".into(), at: now };
        let identify = |(name, value): (String, String)| {
            let (batch, ..) =
                content.claimed().find(|known| *known.1 == name && *known.2 == value)?;
            Some((name, entry(batch)))
        };
        if let Some(id) = holdings.running.as_ref().and_then(|release| release.secrets)
            && checkpoint.versions.iter().all(|version| version.id != id)
            && let Ok(variables) = supervisor::environment::read(&[self.file(id)])
            && let Some(entries) = variables.into_iter().map(identify).collect()
        {
            checkpoint.versions.push(Version { id, entries }.into());
        }
        for (batch, name, _) in content.claimed() {
            let mut entries =
                checkpoint.versions.iter().filter_map(|version| version.entries.get(name));
            if checkpoint.is_partial && entries.all(|entry| entry.batch != *batch) {
                checkpoint.summary.staged_secrets.insert(name.clone(), Some(entry(batch)));
            }
        }
        Ok(())
    }

    /// Deletes the values that are not assigned, and the versions that are neither assigned nor
    /// `in_use`.
    ///
    /// # Errors
    /// A file cannot be changed.
    pub fn prune(
        &self,
        assigned: &AssignedSecrets,
        revision: Revision,
        in_use: &BTreeSet<Fence>,
        now: WallTime,
        masks: &Masks,
    ) -> io::Result<()> {
        let _guard = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let before = self.read()?;
        if revision < before.revision
            || (before.awaits_grant && !assigned.is_granted && !assigned.is_revoked)
        {
            return Ok(());
        }
        let versions =
            assigned.versions.iter().filter(|_| assigned.is_granted).map(|version| version.id);
        let kept: Vec<PathBuf> =
            versions.chain(in_use.iter().copied()).map(|id| self.file(id).path).collect();
        let (kept, old): (Vec<_>, Vec<_>) =
            self.files().into_iter().partition(|it| kept.contains(&it.path));
        let mask_of = |files| Masks::default().add_files(files);
        if !old.is_empty()
            && let Some((service, mask)) =
                self.0.parent().zip(mask_of(&old).without(&mask_of(&kept)))
        {
            old_logs::erase(service, &mask, &masks.add_files(&self.files()))?;
        }
        old.into_iter().try_for_each(|file| fs::remove_file(file.path))?;
        let mut content = before.clone();
        let wanted = assigned.values();
        content.awaits_grant = false;
        let mut arrivals: Vec<WallTime> = content.unclaimed.values().copied().collect();
        arrivals.sort_unstable();
        let oldest = arrivals.iter().rev().take(MAX_UNCLAIMED).min().copied();
        content.unclaimed.retain(|batch, at| {
            oldest <= Some(*at)
                && now.0.abs_diff(at.0) < UNCLAIMED_MS
                && wanted.iter().all(|(other, _)| *other != batch)
        });
        content.values.retain(|batch, values| {
            values.retain(|name, _| {
                content.unclaimed.contains_key(batch) || wanted.contains(&(batch, name))
            });
            !values.is_empty()
        });
        if content == before {
            return Ok(());
        }
        self.write(VALUES, &serde_json::to_vec(&Content { revision, ..content })?)
    }

    /// Writes the file of each assigned version whose values are all here, and returns what this
    /// host has. Without `may_add`, it writes no new version.
    #[must_use]
    pub fn assemble(&self, assigned: &AssignedSecrets, may_add: bool) -> StoredSecrets {
        let _guard = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let content = self.read().unwrap_or_default();
        let mut available = StoredSecrets::default();
        if !assigned.is_granted {
            return available;
        }
        for version in &assigned.versions {
            let path = self.file(version.id).path;
            let written =
                content.render(&version.entries).filter(|_| may_add).map(|text| match text? {
                    text if fs::read(&path).is_ok_and(|old| old == text.as_bytes()) => Ok(()),
                    text => self
                        .write(&format!("{}.env", version.id), text.as_bytes())
                        .map_err(|error| error.to_string()),
                });
            match written {
                Some(Err(error)) => available.fetch_error = Some(error),
                _ => available.versions.extend(path.exists().then_some(version.id)),
            }
        }
        available.staged = assigned.staged.values().map(|entry| entry.batch.clone()).collect();
        for (_, entry) in
            assigned.staged.iter().filter(|(name, entry)| content.get(&entry.batch, name).is_none())
        {
            available.staged.remove(&entry.batch);
        }
        available
    }

    /// A damaged file counts as empty, because other hosts have the values. The parse error is
    /// dropped, because it could quote a secret.
    fn read(&self) -> io::Result<Content> {
        match fs::read(self.0.join(VALUES)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Content::default()),
            text => Ok(serde_json::from_slice(&text?).unwrap_or_default()),
        }
    }

    fn write(&self, name: &str, text: &[u8]) -> io::Result<()> {
        let path = self.0.join(name);
        let write = || {
            if !self.exists() {
                DirBuilder::new().mode(0o700).create(&self.0)?;
                atomicfile::sync_parent(&self.0)?;
            }
            atomicfile::replace(&path, text, atomicfile::PRIVATE)
        };
        write().map_err(|error| {
            io::Error::new(error.kind(), format!("write {}: {error}", path.display()))
        })
    }
}
