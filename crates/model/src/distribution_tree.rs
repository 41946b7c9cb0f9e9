//! The two trees along which hosts distribute a release to each other.
//!
//! Each tree is a binary heap of the receivers, one in forward and one in reverse order, and
//! carries half of the pieces. An inner host of one tree is a leaf of the other, so no host sends
//! more than one copy.

/// The number of trees. Piece `n` travels along tree `n % TREES`.
pub const TREES: usize = 2;

/// The ancestors of the receiver at `position` among `count`, in each tree, parent first. The seed
/// is above both roots, and is not listed.
#[must_use]
pub fn ancestors(position: usize, count: usize) -> [Vec<usize>; TREES] {
    let parent = |child: &usize| child.checked_sub(1).map(|index| index / 2);
    let in_heap = |position| std::iter::successors(parent(&position), parent);
    let mirror = |position| count - 1 - position;
    [in_heap(position).collect(), in_heap(mirror(position)).map(mirror).collect()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trees_are_shallow_and_hosts_send_one_copy() {
        for count in (1..70).chain([1000_usize]) {
            let seed = count;
            let mut halves_sent = vec![0; count + 1];
            for position in 0..count {
                for chain in ancestors(position, count) {
                    assert!(!chain.contains(&position) && chain.len() <= count.ilog2() as usize);
                    halves_sent[chain.first().copied().unwrap_or(seed)] += 1;
                }
            }
            assert!(halves_sent.iter().all(|halves| *halves <= 2), "{count}: {halves_sent:?}");
        }
    }
}
