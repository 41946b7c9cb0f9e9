//! Gives each service a range of user and group ids that nothing else on the host uses.
//!
//! If a release makes several services share a persistent folder, they all unpack that release with
//! one service's range. Their other releases keep their ids, so a rollback does not have to unpack
//! anything again.

use std::{
    fs, io,
    ops::Range,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::Path,
};

use model::{ReleaseId, ServiceName};
use ports::supervisor::Container;

use super::{IMAGES, Images, RELEASES};
use crate::sharing::Sharing;

const FILE: &str = "first-id";
/// Above the default ranges of `useradd`, systemd-nspawn and SSSD, and below 2^31, which some
/// programs read as negative.
const FIRST_ID: u32 = 0x7800_0000;
const RANGES: u32 = 2000;

impl Images {
    /// The service's ids, once an image was unpacked for it.
    pub(crate) fn ids(&self) -> Option<Range<u32>> {
        read(&self.dir()).map(|first| first..first + Container::IDS)
    }

    /// The range that contains `id`, whichever service it belongs to.
    pub(crate) fn range_with(&self, id: u32) -> Option<Range<u32>> {
        let services = fs::read_dir(self.state.join(IMAGES)).ok()?.flatten();
        let first_ids = services.filter_map(|entry| read(&entry.path()));
        first_ids.map(|first| first..first + Container::IDS).find(|ids| ids.contains(&id))
    }

    /// The ids with which a release is unpacked.
    pub(super) fn ids_of(&self, release: &ReleaseId) -> Option<Range<u32>> {
        self.range_with(self.root(release).metadata().ok()?.uid())
    }

    /// The service's own ids, and those of its unpacked releases.
    pub(crate) fn all_ids(&self) -> Vec<Range<u32>> {
        let roots = fs::read_dir(self.dir().join(RELEASES)).into_iter().flatten().flatten();
        let used = roots.filter_map(|root| self.range_with(root.metadata().ok()?.uid()));
        let mut all: Vec<_> = used.chain(self.ids()).collect();
        all.sort_by_key(|ids| ids.start);
        all.dedup();
        all
    }

    /// Chooses the first id of the range with which to unpack `release`. `pushed` lists the
    /// services that get the release. If they share a folder, the range that already owns the
    /// folder is preferred.
    pub(super) fn choose_ids(
        &self,
        release: &ReleaseId,
        pushed: &[ServiceName],
    ) -> io::Result<u32> {
        let own = self.allocate_ids()?;
        let sharing = Sharing::staged(&self.state, release, pushed)?;
        let group = sharing.group(&self.service);
        let unpacked = group.iter().find_map(|name| Self::of(&self.state, name).ids_of(release));
        let mut owners = group.iter().flat_map(|name| sharing.owners(&self.state, name));
        match unpacked.or_else(|| owners.find_map(|owner| self.range_with(owner))) {
            Some(ids) => Ok(ids.start),
            None => {
                group.first().map_or(Ok(own), |name| Self::of(&self.state, name).allocate_ids())
            }
        }
    }

    /// Reserves the service's range if needed, and returns its first id. The range is derived from
    /// the service's name, so it is usually the same on every host.
    pub(crate) fn allocate_ids(&self) -> io::Result<u32> {
        static LOCK: std::sync::Mutex<()> = std::sync::Mutex::new(());
        let _guard = LOCK.lock();
        if let Some(ids) = self.ids() {
            return Ok(ids.start);
        }
        fs::DirBuilder::new().recursive(true).mode(0o700).create(self.dir())?;
        let others = fs::read_dir(self.state.join(IMAGES))?
            .flatten()
            .filter_map(|entry| read(&entry.path()));
        let files =
            ["/etc/passwd", "/etc/group", "/etc/subuid", "/etc/subgid"].map(fs::read_to_string);
        let taken = others.map(|first| span(first.into(), Container::IDS.into()));
        let taken: Vec<_> =
            taken.chain(files.iter().flatten().flat_map(|text| ranges_in(text))).collect();
        let first = first_free(self.service.as_str(), &taken).ok_or_else(|| {
            io::Error::other(format!(
                "the accounts and /etc/subuid leave no free range of ids above {FIRST_ID}"
            ))
        })?;
        atomicfile::replace(
            &self.dir().join(FILE),
            format!("{first}\n").as_bytes(),
            atomicfile::PUBLIC,
        )?;
        Ok(first)
    }
}

fn read(dir: &Path) -> Option<u32> {
    let first: u32 = fs::read_to_string(dir.join(FILE)).ok()?.trim().parse().ok()?;
    (Container::IDS..u32::MAX - Container::IDS).contains(&first).then_some(first)
}

fn span(first: u64, count: u64) -> Range<u64> {
    first..first.saturating_add(count)
}

/// Reads lines such as `NAME:FIRST:COUNT` and `NAME:x:ID:...`.
fn ranges_in(text: &str) -> impl Iterator<Item = Range<u64>> {
    text.lines().filter_map(|line| match line.split(':').collect::<Vec<_>>()[..] {
        [_, first, count] => Some(span(first.parse().ok()?, count.parse().ok()?)),
        [_, _, id, ..] => Some(span(id.parse().ok()?, 1)),
        _ => None,
    })
}

fn first_free(service: &str, taken: &[Range<u64>]) -> Option<u32> {
    let preferred = u32::from_str_radix(dirstore::digest(service.as_bytes()).get(..6)?, 16).ok()?;
    let mut candidates =
        (0..RANGES).map(|step| FIRST_ID + (preferred + step) % RANGES * Container::IDS);
    candidates.find(|first| {
        let own = span((*first).into(), Container::IDS.into());
        taken.iter().all(|other| other.end <= own.start || own.end <= other.start)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_avoids_accounts_and_subordinate_ids() {
        let first = first_free("web", &[]).unwrap();
        let next = first + Container::IDS;
        for (line, expected) in [
            (format!("ann:x:{}:100::/home/ann:/bin/sh", next - 1), Some(next)),
            (format!("ann:{}:2", first - 1), Some(next)),
            (format!("ann:{}:1", first - 1), Some(first)),
            (format!("containers:{FIRST_ID}:2147483648"), None),
        ] {
            assert_eq!(
                first_free("web", &ranges_in(&line).collect::<Vec<_>>()),
                expected,
                "{line}"
            );
        }
        assert_ne!(first_free("worker", &[]), Some(first));
    }
}
