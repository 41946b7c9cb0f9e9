//! Renders the difference between two statuses, ignoring timers and memory use.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
};

use api::{
    v1::{Hold, HostStatus, ServiceStatus, StatusResponse},
    view::hold_groups,
};

use crate::render::{
    health, holds, hosts,
    status::{self, RenderOptions},
};

/// Clears the fields that change between queries even in an idle fleet.
pub(super) fn comparable(status: &StatusResponse) -> StatusResponse {
    let mut status =
        StatusResponse { revision: 0, cursor: None, answered_by: String::new(), ..status.clone() };
    status.services.iter_mut().chain(&mut status.system).for_each(clear_timers);
    status
}

fn clear_timers(service: &mut ServiceStatus) {
    for hold in &mut service.holds {
        (hold.lasted_ms, hold.ends_in_ms) = (0, hold.ends_in_ms.and(Some(0)));
    }
    if let Some(contract) =
        service.database.as_mut().and_then(|database| database.contract.as_mut())
    {
        // Ignore the countdown, but keep whether the contract is due.
        contract.due_in_ms = contract.due_in_ms.map(|left| left.min(1));
    }

    // In a brief status, it varies which hosts have their process ids.
    let is_large = service.hosts.len() > api::brief::MAX_UNGROUPED_HOSTS;
    for host in &mut service.hosts {
        if is_large {
            *host = api::brief::without_process_details(std::mem::take(host));
        }
        host.waits_for = without_durations(&host.waits_for);
        host.trouble = without_durations(&host.trouble);
        host.silent_ms = host.silent_ms.and(Some(0));
        if let Some(change) = &mut host.change {
            change.since_ms = 0;
        }
        if let Some(health) = &mut host.health {
            health.memory_bytes = None;
            if let Some(probe) = &mut health.probe {
                probe.ago_ms = 0;
            }
        }
    }
}

/// Removes countdowns from host messages, such as "up to 1m 5s left" or "retrying in 400ms".
fn without_durations(text: &str) -> String {
    let is_duration = |word: &&str| {
        humantime::parse_duration(word.trim_end_matches([',', ';', ':', ')'])).is_ok()
    };
    text.split(' ').filter(|word| !is_duration(word)).collect::<Vec<_>>().join(" ")
}

/// Renders the changes between two statuses. Empty if there are none.
pub(super) fn between(
    before: &StatusResponse,
    current: &StatusResponse,
    options: RenderOptions,
) -> String {
    if before.stale && !current.stale {
        return status::status(current, options);
    }
    let old = comparable(before);
    let new = comparable(current);
    let header = |status| status::header(status, options) + &status::notices(status, options);
    let mut text = if header(&old) == header(&new) { String::new() } else { header(current) };
    // A stale status lacks holds and health. Do not compare it, or problems would seem to have
    // ended.
    if current.stale {
        return text;
    }
    if old.freeze.is_some() && new.freeze.is_none() {
        text.push_str("the freeze has ended\n");
    }
    for (new, current) in new.with_system().zip(current.with_system()) {
        text += &match old.service(&new.service) {
            Some(old) => ServiceDiff { old, new, current, options }.changes(),
            None => status::service_section(current, options),
        };
    }
    for gone in old.with_system().filter(|service| new.service(&service.service).is_none()) {
        let _ = writeln!(text, "{}  removed", gone.service);
    }
    text
}

/// Two states of one service. `old` and `new` have their timers cleared, and are compared.
/// `current` is the same state as `new` with its timers intact, and is used for printing.
struct ServiceDiff<'a> {
    old: &'a ServiceStatus,
    new: &'a ServiceStatus,
    current: &'a ServiceStatus,
    options: RenderOptions,
}

impl ServiceDiff<'_> {
    fn changes(&self) -> String {
        let mut text = self.section_changes(status::details);
        self.hosts(&mut text);
        self.holds(&mut text);
        text += &self.section_changes(status::advice);
        let headline = status::headline(self.current, self.options.paint);
        if text.is_empty() && headline == status::headline(self.old, self.options.paint) {
            text
        } else {
            headline + &text
        }
    }

    /// Renders one section of a service's status, and returns the lines that are new.
    fn section_changes(&self, render: fn(&ServiceStatus, RenderOptions, &mut String)) -> String {
        let rendered = |service| {
            let mut text = String::new();
            render(service, self.options, &mut text);
            text
        };
        let [old, new, current] = [self.old, self.new, self.current].map(rendered);
        let pairs = new.lines().zip(current.split_inclusive('\n'));
        pairs
            .filter(|(new, _)| !old.lines().any(|old| old == *new))
            .map(|(_, current)| current)
            .collect()
    }

    fn hosts(&self, text: &mut String) {
        let paint = self.options.paint;
        let render_host = |host: &HostStatus, service| {
            (
                hosts::host_line(host, service, paint),
                health::line(host, true, paint),
                host.last_failure.clone(),
            )
        };
        let mut old: BTreeMap<_, _> =
            self.old.hosts.iter().map(|host| (&host.host, render_host(host, self.old))).collect();
        let pairs = self.new.hosts.iter().zip(&self.current.hosts);
        let changed =
            pairs.filter(|(new, _)| old.remove(&new.host) != Some(render_host(new, self.new)));
        let hosts = changed.map(|(_, current)| current.clone()).collect();
        // A summary would leave out a host that has recovered.
        let options = RenderOptions { summary: false, ..self.options };
        hosts::lines(&ServiceStatus { hosts, ..self.current.clone() }, options, text);
        for host in old.keys() {
            let _ = writeln!(text, "  {host}  removed");
        }
    }

    fn holds(&self, text: &mut String) {
        let mut ended = only_in(&self.old.holds, &self.new.holds, |hold| (&hold.name, &hold.host));
        ended.retain(Hold::waits_for_person);
        for group in hold_groups(&ended) {
            let _ =
                writeln!(text, "  {} {}", self.options.paint.good("ended:"), holds::reason(&group));
        }
        let added = only_in(&self.current.holds, &self.old.holds, |hold| {
            (&hold.text, hold.waits_for_person())
        });
        holds::lines(&added, RenderOptions { detailed: false, ..self.options }, text);
    }
}

fn only_in<'a, K: Ord>(
    holds: &'a [Hold],
    others: &'a [Hold],
    key: impl Fn(&'a Hold) -> K,
) -> Vec<Hold> {
    let known: BTreeSet<K> = others.iter().map(&key).collect();
    holds.iter().filter(|hold| !known.contains(&key(hold))).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_use_is_not_a_change() {
        let using = |bytes| {
            let health = api::v1::Health { memory_bytes: Some(bytes), ..Default::default() };
            let hosts = vec![HostStatus { health: Some(health), ..Default::default() }];
            StatusResponse {
                services: vec![ServiceStatus { hosts, ..Default::default() }],
                ..Default::default()
            }
        };
        assert_eq!(comparable(&using(1 << 20)), comparable(&using(1 << 30)));
    }

    #[test]
    fn durations_are_stripped_but_other_numbers_are_kept() {
        for left in ["1m 5s", "59s", "1s 400ms", "250ms"] {
            assert_eq!(
                without_durations(&format!("status 503; retrying in {left}")),
                "status 503; retrying in"
            );
        }
    }
}
