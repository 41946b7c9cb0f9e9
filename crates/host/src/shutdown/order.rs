//! Decides the order in which a shutdown stops services: the reverse of their start order.

use std::collections::{BTreeMap, BTreeSet};

/// Groups services, given with their dependencies, into waves. Each stops after all services that
/// depend on it.
pub(super) fn waves<'a, N: Ord>(mut remaining: BTreeMap<&'a N, &BTreeSet<N>>) -> Vec<Vec<&'a N>> {
    let mut waves = Vec::new();
    while !remaining.is_empty() {
        let is_needed =
            |name: &N| remaining.values().any(|dependencies| dependencies.contains(name));
        let mut wave: Vec<&N> = remaining.keys().copied().filter(|name| !is_needed(name)).collect();
        if wave.is_empty() {
            // A cycle has no order.
            wave.extend(remaining.keys());
        }
        remaining.retain(|name, _| !wave.contains(name));
        waves.push(wave);
    }
    waves
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dependencies_stop_last() {
        // Each word is a service, followed by its dependencies.
        for (services, expected) in
            [("", ""), ("a b", "ab"), ("a ba cb d", "cd b a"), ("ax", "a"), ("ab ba ca", "c ab")]
        {
            let parse = |word: &str| (word.chars().next().unwrap(), word.chars().skip(1).collect());
            let parsed: BTreeMap<char, BTreeSet<char>> =
                services.split_whitespace().map(parse).collect();
            let found: Vec<_> =
                waves(parsed.iter().collect()).into_iter().map(String::from_iter).collect();
            assert_eq!(found.join(" "), expected, "{services}");
        }
    }
}
