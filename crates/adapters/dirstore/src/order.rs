//! In which order releases were staged. It is a file, as a wall clock that jumps must not choose what is removed.

use std::{collections::BTreeSet, fs, io::ErrorKind, path::PathBuf};

use model::ReleaseId;

use crate::{trouble::Trouble, write};

/// The file `.order` in this folder.
#[derive(Debug)]
pub(crate) struct Order(pub(crate) PathBuf);

impl Order {
    /// The ids as they were staged, the least recently first. Some may be gone.
    pub(crate) fn read(&self) -> Result<Vec<ReleaseId>, Trouble> {
        let path = self.0.join(".order");
        match fs::read(&path) {
            Ok(text) => {
                Ok(String::from_utf8_lossy(&text).lines().filter_map(|line| line.parse().ok()).collect())
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(Trouble::io("read", path)(error)),
        }
    }

    /// Notes that a release is staged, and forgets those that stand here no more.
    pub(crate) fn note(&self, id: &ReleaseId, standing: &BTreeSet<ReleaseId>) -> Result<(), Trouble> {
        let mut order = self.read()?;
        if order.last() == Some(id) {
            return Ok(());
        }
        order.retain(|known| known != id && standing.contains(known));
        order.push(id.clone());
        let text: String = order.iter().map(|id| format!("{id}\n")).collect();
        write::replace(&self.0.join(".order"), text.as_bytes())
    }
}

/// Which releases go, so that `limit` are left: the least recently staged first, none that is kept. What is in
/// no order counts as the oldest.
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
        names.split_whitespace().map(|name| name.parse().expect("the test's own name")).collect()
    }

    #[test]
    fn the_least_recently_staged_go_first() {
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
            assert_eq!(found, ids(expected), "order {order}, staged {staged}, keep {keep}, limit {limit}");
        }
    }
}
