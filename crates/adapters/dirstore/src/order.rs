//! Records the staging order in a file, so that clock jumps cannot affect which releases are
//! removed.

use std::{collections::BTreeSet, fs, io::ErrorKind, path::PathBuf};

use model::ReleaseId;

use crate::{error::StoreError, write};

/// The `.order` file in the given directory.
#[derive(Debug)]
pub(crate) struct Order(pub(crate) PathBuf);

impl Order {
    /// Release ids, least recently staged first. May include removed releases.
    pub(crate) fn read(&self) -> Result<Vec<ReleaseId>, StoreError> {
        let path = self.0.join(".order");
        match fs::read(&path) {
            Ok(text) => Ok(String::from_utf8_lossy(&text)
                .lines()
                .filter_map(|line| line.parse().ok())
                .collect()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(StoreError::io("read", path)(error)),
        }
    }

    /// Marks `id` as the most recently staged, and drops releases that are no longer on disk.
    pub(crate) fn record(
        &self,
        id: &ReleaseId,
        on_disk: &BTreeSet<ReleaseId>,
    ) -> Result<(), StoreError> {
        let mut order = self.read()?;
        if order.last() == Some(id) {
            return Ok(());
        }
        order.retain(|known| known != id && on_disk.contains(known));
        order.push(id.clone());
        let text: String = order.iter().map(|id| format!("{id}\n")).collect();
        write::replace(&self.0.join(".order"), text.as_bytes())
    }
}

/// Selects releases to remove so that `limit` remain: least recently staged first, and never those
/// in `keep`. Releases missing from `order` count as the oldest.
pub(crate) fn surplus(
    order: &[ReleaseId],
    staged: &BTreeSet<ReleaseId>,
    keep: &BTreeSet<ReleaseId>,
    limit: usize,
) -> Vec<ReleaseId> {
    let unordered = staged.iter().filter(|id| !order.contains(id));
    let ordered = order.iter().filter(|id| staged.contains(id));
    let count = staged.len().saturating_sub(limit);
    unordered.chain(ordered).filter(|id| !keep.contains(id)).take(count).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(names: &str) -> Vec<ReleaseId> {
        names.split_whitespace().map(|name| name.parse().expect("name should be valid")).collect()
    }

    #[test]
    fn least_recently_staged_releases_are_evicted_first() {
        for (order, staged, keep, limit, expected) in [
            ("a b c", "a b c", "", 2, "a"),
            ("c b a", "a b c", "", 2, "c"),
            ("a b c", "a b c", "a", 2, "b"),
            ("a b c", "a b c", "a b c", 2, ""),
            ("a b c", "b c", "", 2, ""),
            ("b", "a b c", "", 1, "a c"),
            ("", "a b c", "x", 0, "a b c"),
        ] {
            let set = |names| ids(names).into_iter().collect();
            let found = surplus(&ids(order), &set(staged), &set(keep), limit);
            assert_eq!(
                found,
                ids(expected),
                "order {order}, staged {staged}, keep {keep}, limit {limit}"
            );
        }
    }
}
