//! Why a service waits: each reason once, with all whom it is about; first what needs a person.

use std::fmt::Write as _;

use api::v1::{Hold, ServiceStatus};

use super::{
    ids::shortened,
    paint::wrap,
    status::How,
    text::{seconds, some_of},
};
use crate::holds;

/// Holds that end by themselves when all goes well.
const NORMAL: [&str; 12] = [
    "changing",
    "leader_learning",
    "migrating",
    "no_free_slot",
    "other_service",
    "queued",
    "retiring",
    "retry_later",
    "services_first",
    "staging",
    "system_change",
    "wave_soak",
];
/// Hosts of one hold that are named.
const NAMED: usize = 6;

/// Holds that say the same of different hosts.
struct Group<'a> {
    first: &'a Hold,
    others: Vec<&'a str>,
}

pub(super) fn lines(service: &ServiceStatus, how: How, text: &mut String) {
    let paint = how.paint;
    for group in groups(&service.holds) {
        let hold = group.first;
        let waits = if is_normal(hold) { paint.busy("waiting:") } else { paint.bad("waiting:") };
        let others = others(&group.others);
        let ends = hold.ends_in_ms.map(|ends| format!(", {} left", seconds(ends))).unwrap_or_default();
        let why = shortened(&hold.text);
        let line = format!("  {waits} {why}{others} ({}{ends})", seconds(hold.lasted_ms));
        let _ = writeln!(text, "{}", wrap(&line, how.width, 4));
        if how.whole || !is_normal(hold) {
            let _ = writeln!(
                text,
                "{}",
                wrap(&shortened(&format!("    until {}", hold.ends_when)), how.width, 4)
            );
            if how.whole && !is_normal(hold) && holds::explained(&hold.name).is_some() {
                let help = format!("    for more help: `deployinator explain {}`", hold.name);
                let _ = writeln!(text, "{}", wrap(&help, how.width, 4));
            }
        }
    }
}

fn is_normal(hold: &Hold) -> bool {
    // A drained host does not come back by itself. Agents of the first release say so in words only.
    NORMAL.contains(&hold.name.as_str()) && !hold.ends_when.contains("hosts admit")
}

fn groups(holds: &[Hold]) -> Vec<Group<'_>> {
    let mut groups: Vec<Group<'_>> = Vec::new();
    for hold in holds {
        match (groups.iter_mut().find(|group| says_the_same(group.first, hold)), &hold.host) {
            (Some(group), Some(host)) => group.others.push(host),
            _ => groups.push(Group { first: hold, others: Vec::new() }),
        }
    }
    groups.sort_by_key(|group| is_normal(group.first));
    groups
}

/// Whether two holds differ in the host only.
fn says_the_same(one: &Hold, other: &Hold) -> bool {
    let (Some(host), Some(another)) = (&one.host, &other.host) else { return false };
    let without = |text: &str, host: &str| {
        let words = text.split(' ').map(|word| if word == host { "" } else { word });
        words.collect::<Vec<_>>().join(" ")
    };
    one.name == other.name
        && one.rollout == other.rollout
        && without(&one.text, host) == without(&other.text, another)
}

fn others(hosts: &[&str]) -> String {
    if hosts.is_empty() {
        return String::new();
    }
    format!("; also {}", some_of(hosts, NAMED))
}
