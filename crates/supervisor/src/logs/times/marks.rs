//! The format of a `.times` file: records of 16 bytes, without a header.
//!
//! | bytes | content, little-endian |
//! |---|---|
//! | 6 | length of the log |
//! | 6 | milliseconds since 1970 |
//! | 1 | precision; a record with an unknown value is skipped |
//! | 3 | checksum |
//!
//! Like the log, the file is never flushed. After a power failure, the checksums identify the
//! intact records.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt as _,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use crate::record::checksum;

pub(super) const MARK_BYTES: u64 = 16;
/// The number of records per read.
const PAGE_MARKS: usize = 256;
/// The kernel takes modification times from a coarse clock, which is behind by up to this much.
const KERNEL_TICK: Duration = Duration::from_millis(10);
/// A timestamp that may be late by more than this counts as an estimate.
pub(super) const TOLERANCE_MS: u64 = 1024;

/// The precision of a mark's timestamp for the bytes written since the previous mark.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Precision {
    /// Written just before the mark.
    #[default]
    Exact = 1,
    /// Written at some time between the previous mark and this one.
    Estimated = 2,
    /// Written at any time before the mark.
    Unknown = 3,
}

/// The length of a log at some time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) end: u64,
    pub(super) at_ms: u64,
    pub(super) precision: Precision,
}

impl Mark {
    /// Samples the log's length and mtime. Using the mtime keeps the mark accurate even if the
    /// caller is late.
    pub(super) fn sample(log: &File) -> io::Result<Self> {
        let metadata = log.metadata()?;
        let now = SystemTime::now();
        let at = metadata.modified()?.checked_add(KERNEL_TICK).map_or(now, |at| at.min(now));
        let at_ms = at
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_millis()
            .try_into()
            .unwrap_or(u64::MAX);
        Ok(Self { end: metadata.len(), at_ms, precision: Precision::Exact })
    }

    /// Lowers the precision to account for unobserved writes since `previous`.
    pub(super) fn unobserved_since(self, previous: Option<Self>) -> Self {
        let precision = match previous {
            None if self.end > 0 => Precision::Unknown,
            Some(previous) if previous.at_ms.abs_diff(self.at_ms) > TOLERANCE_MS => {
                Precision::Estimated
            }
            _ => Precision::Exact,
        };
        self.cap_precision(precision)
    }

    /// Caps the mark's precision at `precision`.
    pub(super) fn cap_precision(self, precision: Precision) -> Self {
        Self { precision: self.precision.max(precision), ..self }
    }

    pub(super) fn encode(self) -> [u8; MARK_BYTES as usize] {
        let mut record = [0; MARK_BYTES as usize];
        record[..6].copy_from_slice(&self.end.to_le_bytes()[..6]);
        record[6..12].copy_from_slice(&self.at_ms.to_le_bytes()[..6]);
        record[12] = self.precision as u8;
        let sum = checksum(&record[..13]).to_le_bytes();
        record[13..].copy_from_slice(&sum[..3]);
        record
    }

    fn decode(record: &[u8; MARK_BYTES as usize]) -> Option<Self> {
        let number =
            |bytes: &[u8]| bytes.iter().rfold(0, |number, byte| number << 8 | u64::from(*byte));
        let known = [Precision::Exact, Precision::Estimated, Precision::Unknown];
        let precision = known.into_iter().find(|precision| *precision as u8 == record[12])?;
        let mark = Self { end: number(&record[..6]), at_ms: number(&record[6..12]), precision };
        (mark.encode() == *record).then_some(mark)
    }
}

/// An open `.times` file. A record that cannot be read counts as damaged.
#[derive(Debug)]
pub(super) struct MarkFile {
    pub(super) file: File,
    /// The number of whole records.
    pub(super) count: u64,
}

impl MarkFile {
    pub(super) fn new(file: File) -> io::Result<Self> {
        Ok(Self { count: file.metadata()?.len() / MARK_BYTES, file })
    }

    /// Appends a mark, overwriting any partial record left by a torn write.
    pub(super) fn append(&mut self, mark: Mark) -> io::Result<()> {
        self.file.write_all_at(&mark.encode(), self.count * MARK_BYTES)?;
        self.count += 1;
        Ok(())
    }

    fn get(&self, index: u64) -> Option<Mark> {
        let mut record = [0; MARK_BYTES as usize];
        self.file.read_exact_at(&mut record, index * MARK_BYTES).ok()?;
        Mark::decode(&record)
    }

    /// The last intact mark.
    pub(super) fn last(&self) -> Option<Mark> {
        let mut pages = (0..self.count.div_ceil(PAGE_MARKS as u64)).rev();
        pages.find_map(|page| self.page(page * PAGE_MARKS as u64).rev().flatten().next())
    }

    /// The index of the last mark at or before `offset`, or 0. May return an earlier index if
    /// records are damaged.
    pub(super) fn index_before(&self, offset: u64) -> u64 {
        let mut low = 0;
        let mut high = self.count;
        while low + 1 < high {
            let middle = low.midpoint(high);
            if self.get(middle).is_some_and(|mark| mark.end <= offset) {
                low = middle;
            } else {
                high = middle;
            }
        }
        low
    }

    /// Iterates over the intact marks from `index`. A mark after a damaged record covers that
    /// record's bytes too, and so becomes an estimate.
    pub(super) fn read_from(&self, index: u64) -> impl Iterator<Item = Mark> {
        let mut was_damaged = false;
        (index..self.count).step_by(PAGE_MARKS).flat_map(|index| self.page(index)).filter_map(
            move |mark| {
                let follows_damage = std::mem::replace(&mut was_damaged, mark.is_none());
                mark.map(|mark| {
                    if follows_damage { mark.cap_precision(Precision::Estimated) } else { mark }
                })
            },
        )
    }

    fn page(&self, index: u64) -> impl DoubleEndedIterator<Item = Option<Mark>> {
        let marks =
            usize::try_from(self.count - index).map_or(PAGE_MARKS, |left| left.min(PAGE_MARKS));
        let mut records = vec![[0; MARK_BYTES as usize]; marks];
        // After a failed read, the remaining records stay zeroed and count as damaged.
        let _ = self.file.read_exact_at(records.as_flattened_mut(), index * MARK_BYTES);
        records.into_iter().map(|record| Mark::decode(&record))
    }
}
