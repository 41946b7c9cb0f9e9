//! Validates the `after` dependencies: each must be a service on this host, and there must be no
//! cycle.

use std::collections::{BTreeMap, BTreeSet};

use model::ServiceName;

use crate::{
    fragment::service::ServiceFragment,
    problem::{Location, Sink},
};

type Dependencies<'a> = BTreeMap<&'a ServiceName, (&'a Vec<ServiceName>, &'a Location)>;

pub(super) fn check(fragments: &[(ServiceName, ServiceFragment)], sink: &Sink) {
    let known: BTreeSet<&ServiceName> = fragments.iter().map(|(name, _)| name).collect();
    let present =
        fragments.iter().filter_map(|(name, fragment)| Some((name, fragment.after.present()?)));
    let after: Dependencies<'_> = present.collect();
    for (name, (required, location)) in &after {
        for other in *required {
            if other == *name {
                sink.at(location, "must not include the service itself");
            } else if !known.contains(other) {
                let known: Vec<&str> = known
                    .iter()
                    .filter(|known| *known != name)
                    .map(|known| known.as_str())
                    .collect();
                let others = match known.is_empty() {
                    true => "there are no others".to_owned(),
                    false => format!("the others are: {}", known.join(", ")),
                };
                sink.at(location, format!("{other} is not a service on this host; {others}"));
            }
        }
    }
    for name in after.keys() {
        if let Some(cycle) = find_cycle(name, &after) {
            let names: Vec<&str> = cycle.iter().map(|name| name.as_str()).collect();
            sink.at(after[name].1, format!("has a dependency cycle: {}", names.join(" after ")));
        }
    }
}

/// Finds a cycle in which `first` has the smallest name, so that each cycle is reported only once.
fn find_cycle<'a>(
    first: &'a ServiceName,
    after: &Dependencies<'a>,
) -> Option<Vec<&'a ServiceName>> {
    let mut visited = BTreeSet::new();
    let mut path = vec![first];
    // The unvisited dependencies at each level of the depth-first search.
    let mut stack = vec![dependencies(first, after)];
    while let Some(choices) = stack.last_mut() {
        match choices.pop() {
            Some(name) if name == first && path.len() > 1 => {
                path.push(name);
                return Some(path);
            }
            Some(name) if first < name && visited.insert(name) => {
                path.push(name);
                stack.push(dependencies(name, after));
            }
            Some(_) => {}
            None => {
                stack.pop();
                path.pop();
            }
        }
    }
    None
}

fn dependencies<'a>(name: &ServiceName, after: &Dependencies<'a>) -> Vec<&'a ServiceName> {
    after.get(name).map(|(required, _)| required.iter().rev().collect()).unwrap_or_default()
}
