//! Size limits for releases.

use std::path::Path;

use ports::format::format_bytes;

use crate::error::StoreError;

/// Limits on release size and disk usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of files, directories and links.
    pub entries: usize,
    /// Maximum total size of all files.
    pub bytes: u64,
    /// Disk space that must stay free after staging.
    pub reserve_bytes: u64,
    /// The percentage of the disk that repair copies must leave free for services.
    pub copies_leave_percent: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self { entries: 100_000, bytes: 8 << 30, reserve_bytes: 64 << 20, copies_leave_percent: 10 }
    }
}

impl Limits {
    /// The stricter limits that apply to repair copies on a disk of `total` bytes.
    pub(crate) fn for_repair_copies(&self, total: u64) -> Self {
        let share = total / 100 * self.copies_leave_percent;
        Self { reserve_bytes: self.reserve_bytes.max(share), ..*self }
    }

    /// The limit that a tree of this size exceeds, if any.
    pub(crate) fn problem(&self, entries: usize, bytes: u64) -> Option<String> {
        if entries > self.entries {
            return Some(format!("contains more than {} files and directories", self.entries));
        }
        (bytes > self.bytes).then(|| format!("contains more than {}", format_bytes(self.bytes)))
    }

    /// Returns an error message if a tree of this size does not fit in `free` bytes.
    pub(crate) fn shortage(&self, entries: usize, bytes: u64, free: u64) -> Option<String> {
        // Allow for one partly used block per entry.
        const BLOCK_BYTES: u64 = 4096;
        let blocks = BLOCK_BYTES.saturating_mul(entries as u64);
        let needed = bytes.saturating_add(blocks).saturating_add(self.reserve_bytes);
        (needed > free).then(|| {
            format!("needs {} of free space, {} is left", format_bytes(needed), format_bytes(free))
        })
    }
}

/// File system capacity, in bytes.
#[derive(Debug)]
pub(crate) struct Disk {
    pub(crate) free: u64,
    pub(crate) total: u64,
}

impl Disk {
    pub(crate) fn of(folder: &Path) -> Result<Self, StoreError> {
        let disk = rustix::fs::statvfs(folder)
            .map_err(|error| StoreError::io("check the free space of", folder)(error.into()))?;
        let total = disk.f_blocks.saturating_mul(disk.f_frsize);
        Ok(Self { free: atomicfile::free_bytes(&disk), total })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: Limits =
        Limits { entries: 2, bytes: 2048, reserve_bytes: 1024, copies_leave_percent: 10 };

    #[test]
    fn limits_are_inclusive() {
        assert_eq!(SMALL.problem(2, 2048), None);
        assert_eq!(SMALL.problem(3, 0).unwrap(), "contains more than 2 files and directories");
        assert_eq!(SMALL.problem(0, 2049).unwrap(), "contains more than 2.0 KiB");
    }

    #[test]
    fn free_space_check_includes_reserve() {
        assert_eq!(SMALL.shortage(1, 100, 4096 + 100 + 1024), None);
        let message = SMALL.shortage(1, 100, 4096 + 100 + 1023).unwrap();
        assert_eq!(message, "needs 5.1 KiB of free space, 5.1 KiB is left");
        assert!(SMALL.shortage(usize::MAX, u64::MAX, u64::MAX - 1).is_some(), "overflow");
    }

    #[test]
    fn repair_copies_leave_percentage_or_reserve_free() {
        assert_eq!(SMALL.for_repair_copies(1 << 20).reserve_bytes, (1 << 20) / 100 * 10);
        assert_eq!(SMALL.for_repair_copies(2048).reserve_bytes, 1024);
    }
}
