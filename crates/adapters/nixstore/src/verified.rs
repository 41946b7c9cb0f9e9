//! Remembers the store paths that were just hashed, because one push verifies a closure for its
//! staging, its migration and the start of each service.

use std::{
    collections::BTreeMap,
    fs,
    hash::{BuildHasher as _, Hash as _, Hasher as _, RandomState},
    io,
    os::unix::fs::MetadataExt as _,
    path::PathBuf,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// A failing disk changes no metadata, so even an untouched path is hashed again after this time.
const MAX_AGE: Duration = Duration::from_secs(300);

/// The state of a path's metadata before it is hashed.
#[derive(Debug)]
pub(crate) struct Stamp {
    fingerprint: u64,
    taken: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct Verified {
    stamps: Mutex<BTreeMap<String, Stamp>>,
    keys: RandomState,
}

impl Verified {
    /// Removes the paths that need no hashing. Returns stamps of the others, for [`Self::record`].
    /// Does blocking I/O.
    pub(crate) fn skip_untouched(
        &self,
        paths: &mut Vec<String>,
        now: Instant,
    ) -> Vec<(String, Stamp)> {
        self.stamps().retain(|_, stamp| now.duration_since(stamp.taken) < MAX_AGE);

        let mut stamps = Vec::new();
        paths.retain(|path| {
            let Ok(fingerprint) = self.fingerprint(path) else { return true };
            if self.stamps().get(path).is_some_and(|stamp| stamp.fingerprint == fingerprint) {
                return false;
            }
            stamps.push((path.clone(), Stamp { fingerprint, taken: now }));
            true
        });
        stamps
    }

    /// Records that these paths have the right hashes.
    pub(crate) fn record(&self, stamps: Vec<(String, Stamp)>) {
        self.stamps().extend(stamps);
    }

    /// Covers each file's ctime, which the kernel sets on every write, and no call can set back.
    fn fingerprint(&self, root: &str) -> io::Result<u64> {
        let mut hasher = self.keys.build_hasher();
        let mut pending = vec![PathBuf::from(root)];
        while let Some(path) = pending.pop() {
            let file = fs::symlink_metadata(&path)?;
            (&path, file.dev(), file.ino(), file.mode(), file.size()).hash(&mut hasher);
            (file.mtime(), file.ctime(), file.ctime_nsec()).hash(&mut hasher);
            if file.is_dir() {
                for entry in fs::read_dir(&path)? {
                    pending.push(entry?.path());
                }
            }
        }
        Ok(hasher.finish())
    }

    fn stamps(&self) -> MutexGuard<'_, BTreeMap<String, Stamp>> {
        self.stamps.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn untouched_path_is_hashed_again_after_max_age() {
        let folder = tempfile::tempdir().unwrap();
        let verified = Verified::default();
        let start = Instant::now();
        for (age, is_hashed) in [(Duration::ZERO, true), (MAX_AGE / 2, false), (MAX_AGE, true)] {
            let mut paths = vec![folder.path().display().to_string()];
            verified.record(verified.skip_untouched(&mut paths, start + age));
            assert_eq!(!paths.is_empty(), is_hashed, "{age:?}");
        }
    }
}
