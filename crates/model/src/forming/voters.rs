//! Chooses the cluster's voters.

use std::collections::{BTreeMap, BTreeSet};

use crate::HostId;

/// A host that could be a voter.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Candidate {
    pub host: HostId,
    /// The failure domain, if known. Hosts without a zone are treated as one zone.
    pub zone: Option<String>,
    /// Launch order: lower is older.
    pub launched: u64,
}

/// The target number of voters: one for 1 or 2 hosts, three for 3 or 4, and five for more.
#[must_use]
pub fn voters_wanted(hosts: usize) -> usize {
    match hosts {
        0 => 0,
        1 | 2 => 1,
        3 | 4 => 3,
        _ => 5,
    }
}

/// Chooses the voters among `hosts`, given the `current` voters and the hosts that are permanently
/// `gone`.
///
/// Only voters that are gone are removed. A voter stays even if `hosts` omits it (the list may be
/// partial), or if the fleet has shrunk. Each vacancy goes to the oldest host in the zones with the
/// fewest voters.
#[must_use]
pub fn choose_voters(
    hosts: &[Candidate],
    current: &BTreeSet<HostId>,
    gone: &BTreeSet<HostId>,
) -> BTreeSet<HostId> {
    let mut voters: BTreeSet<HostId> = current.difference(gone).cloned().collect();
    let mut non_voters: BTreeMap<&HostId, &Candidate> =
        hosts.iter().filter(|c| !gone.contains(&c.host)).map(|c| (&c.host, c)).collect();
    let host_count = non_voters.keys().copied().chain(&voters).collect::<BTreeSet<_>>().len();

    let mut voters_per_zone: BTreeMap<Option<&str>, usize> = BTreeMap::new();
    for voter in &voters {
        if let Some(candidate) = non_voters.remove(voter) {
            *voters_per_zone.entry(candidate.zone.as_deref()).or_default() += 1;
        }
    }
    while voters.len() < voters_wanted(host_count) {
        let voters_in_zone =
            |c: &Candidate| voters_per_zone.get(&c.zone.as_deref()).copied().unwrap_or(0);
        let Some(next) =
            non_voters.values().copied().min_by_key(|c| (voters_in_zone(c), c.launched, &c.host))
        else {
            break;
        };
        non_voters.remove(&next.host);
        *voters_per_zone.entry(next.zone.as_deref()).or_default() += 1;
        voters.insert(next.host.clone());
    }
    voters
}

/// Like [`choose_voters`], but replaces voters that are about to leave. A voter without a
/// replacement stays, because fewer voters would tolerate fewer failures.
#[must_use]
pub fn replace_leaving_voters(
    hosts: &[Candidate],
    current: &BTreeSet<HostId>,
    leaving: &BTreeSet<HostId>,
) -> BTreeSet<HostId> {
    let (departing, staying): (Vec<_>, Vec<_>) =
        hosts.iter().cloned().partition(|candidate| leaving.contains(&candidate.host));
    let mut voters = choose_voters(hosts, current, &BTreeSet::new());
    for candidate in &departing {
        let (staying_voters, non_voters): (Vec<&Candidate>, Vec<&Candidate>) =
            staying.iter().partition(|other| voters.contains(&other.host));
        if voters.contains(&candidate.host)
            && let Some(best) = best_replacement(&staying_voters, &non_voters)
        {
            voters.remove(&candidate.host);
            voters.insert(best);
        }
    }
    voters
}

/// The oldest host of `non_voters` in the zones with the fewest voters.
fn best_replacement(voters: &[&Candidate], non_voters: &[&Candidate]) -> Option<HostId> {
    let voters_in_zone = |c: &Candidate| voters.iter().filter(|voter| voter.zone == c.zone).count();
    non_voters
        .iter()
        .min_by_key(|c| (voters_in_zone(c), c.launched, &c.host))
        .map(|c| c.host.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaving_voters_are_replaced_where_possible() {
        #[rustfmt::skip]
        let table = [
            // hosts in launch order        current             leaving   voters
            ("h1 h2",                       "h1",               "h1",     "h2"),
            ("h1 h2",                       "h1",               "h1 h2",  "h1"),
            ("h1 h2 h3",                    "h1 h2 h3",         "h1",     "h1 h2 h3"),
            ("h1 h2 h3 h4",                 "h1 h2 h3",         "h2",     "h1 h3 h4"),
            ("h1 h2 h3 h4",                 "h1 h2 h3",         "h1 h2",  "h2 h3 h4"),
            ("h1/a h2/b h3/c h4/a h5/b h6/b h7/c", "h1 h2 h3 h4 h5", "h2", "h1 h3 h4 h5 h6"),
            ("h1/a h2/b h3/c h4/a h5/b h6/b h7/c", "h1 h2 h3 h4 h5", "h3", "h1 h2 h4 h5 h7"),
            // A leaving host is chosen only if there is no alternative.
            ("h1 h2 h3 h4",                 "h2 h3",            "h1",     "h2 h3 h4"),
            ("h1 h2 h3",                    "h2 h3",            "h1",     "h1 h2 h3"),
        ];
        for (listed, current, leaving, expected) in table {
            let chosen = replace_leaving_voters(&hosts(listed), &set(current), &set(leaving));
            assert_eq!(
                chosen,
                set(expected),
                "hosts {listed}, current {current}, leaving {leaving}"
            );
            let again = replace_leaving_voters(&hosts(listed), &chosen, &set(leaving));
            assert_eq!(again, chosen, "choosing twice changed the voters of {listed}");
        }
    }

    fn id(name: &str) -> HostId {
        name.parse().unwrap()
    }

    fn set(names: &str) -> BTreeSet<HostId> {
        names.split_whitespace().map(id).collect()
    }

    /// `"h1/a h2/b h3"`: hosts in launch order, with zones.
    fn hosts(text: &str) -> Vec<Candidate> {
        let parse_host = |(launched, word): (usize, &str)| {
            let (name, zone) =
                word.split_once('/').map_or((word, None), |(n, z)| (n, Some(z.to_owned())));
            Candidate { host: id(name), zone, launched: launched as u64 }
        };
        text.split_whitespace().enumerate().map(parse_host).collect()
    }

    #[test]
    fn voter_count_follows_fleet_size() {
        for (hosts, voters) in [(0, 0), (1, 1), (2, 1), (3, 3), (4, 3), (5, 5), (100, 5)] {
            assert_eq!(voters_wanted(hosts), voters, "{hosts} hosts");
        }
    }

    #[test]
    fn choice_respects_current_voters_zones_and_age() {
        #[rustfmt::skip]
        let table = [
            // hosts in launch order        current             gone      voters
            ("",                            "",                 "",       ""),
            ("h1",                          "",                 "",       "h1"),
            ("h2 h1",                       "",                 "",       "h2"),
            ("h1 h2 h3",                    "",                 "",       "h1 h2 h3"),
            ("h1 h2 h3 h4",                 "",                 "",       "h1 h2 h3"),
            ("h1 h2 h3 h4 h5 h6",           "",                 "",       "h1 h2 h3 h4 h5"),
            // Zone balance takes precedence over age.
            ("h1/a h2/a h3/a h4/b",         "",                 "",       "h1 h2 h4"),
            ("h1/a h2/a h3/a h4/b h5/b h6/c h7/c", "",          "",       "h1 h2 h4 h5 h6"),
            // Current voters stay, even if a fresh choice would differ.
            ("h1/a h2/b h3/c h4/a",         "h4 h2 h3",         "",       "h2 h3 h4"),
            // The first voter stays when the fleet grows to three hosts.
            ("h1 h2 h3",                    "h2",               "",       "h1 h2 h3"),
            // A voter that is gone is replaced, in its own zone for balance.
            ("h1/a h2/b h3/c h4/a h5/c",    "h1 h2 h3",         "h3",     "h1 h2 h5"),
            // Unlisted and surplus voters stay unless they are gone.
            ("h1 h2",                       "h1 h2 h3",         "",       "h1 h2 h3"),
            ("h1 h2 h3",                    "h1 h2 h3 h4 h5",   "h4",     "h1 h2 h3 h5"),
            ("h1 h2",                       "h1 h2 h3",         "h3",     "h1 h2"),
            // A host that is gone is not chosen, even while it is still listed.
            ("h1 h2 h3 h4",                 "",                 "h1",     "h2 h3 h4"),
        ];
        for (listed, current, gone, expected) in table {
            let chosen = choose_voters(&hosts(listed), &set(current), &set(gone));
            assert_eq!(chosen, set(expected), "hosts {listed}, current {current}, gone {gone}");
            let again = choose_voters(&hosts(listed), &chosen, &set(gone));
            assert_eq!(again, chosen, "choosing twice changed the voters of {listed}");
        }
    }

    #[test]
    fn the_order_of_the_list_does_not_matter() {
        let mut listed = hosts("h1/a h2/a h3/b h4/b h5/c h6/c h7/a");
        let first = choose_voters(&listed, &BTreeSet::new(), &BTreeSet::new());
        listed.reverse();
        assert_eq!(choose_voters(&listed, &BTreeSet::new(), &BTreeSet::new()), first);
    }
}
