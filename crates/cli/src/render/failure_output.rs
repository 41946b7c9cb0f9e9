//! The output of failed programs: selects the part to show, and suggests a `logs` command for the
//! full output.

use std::collections::{BTreeMap, BTreeSet};

use api::v1::{Ended, Event, event::Detail};
use model::{ServiceName, excerpt};

/// The number of lines to show from the end of an instance's output.
pub(super) const TAIL_LINES: usize = 15;
const MAX_SHOWN_INSTANCES: usize = 3;
/// The `--tail` of the suggested `logs` command. The default would truncate a long stack trace.
const FULL_OUTPUT_LINES: u32 = 10_000;

/// The error messages and last lines of each instance whose output differs.
pub(super) fn shown_part(output: &str) -> String {
    let mut seen = BTreeSet::new();
    excerpt::sections(output)
        .into_iter()
        .map(|(heading, text)| (heading, excerpt::last_lines(&text, TAIL_LINES)))
        .filter(|(_, text)| seen.insert(fingerprint(text)))
        .take(MAX_SHOWN_INSTANCES)
        .map(|(heading, text)| heading.to_owned() + &text)
        .collect()
}

/// The end of a message about a failed start.
pub(crate) fn failure_with_output(failure: &api::v1::HostFailure) -> String {
    let mut text = format!(": {}", failure.reason);
    text.extend(
        shown_part(&failure.tail)
            .lines()
            .map(|line| format!("\n  {} {line}", super::paint::GUTTER)),
    );
    text
}

/// Omits the words with digits, because times, pids and ports differ between repetitions of one
/// failure.
fn fingerprint(text: &str) -> String {
    text.split(|c: char| !c.is_alphanumeric())
        .filter(|word| !word.contains(char::is_numeric))
        .collect()
}

/// The failures that a watch has printed.
#[derive(Default)]
pub(super) struct Failures {
    fingerprints: BTreeSet<String>,
    /// The `logs` command for the first failure of each service and release.
    commands: BTreeMap<(String, Option<String>), String>,
    /// The services that have reported each release's migration. Only one of them has its log.
    migrating: BTreeMap<String, BTreeSet<String>>,
}

impl Failures {
    /// Records an event, and returns it without output that was already printed.
    pub(super) fn record_event(&mut self, event: &Event) -> Event {
        if let Some(service) = event.service.as_ref().filter(|_| !event.tail.is_empty()) {
            match &event.detail {
                Some(Detail::HostFailed(failure)) => {
                    self.suggest(
                        service,
                        failure.release.as_deref(),
                        &format!(" --host {}", failure.host),
                    );
                }
                Some(Detail::Migration(moved)) => {
                    self.suggest_migration(service, &moved.release);
                }
                Some(Detail::Contract(_) | Detail::Backup(_)) => {
                    self.suggest(service, None, " --migration");
                }
                _ => (),
            }
        }
        let mut event = event.clone();
        self.clear_if_repeated(&mut event.tail);
        event
    }

    /// Like [`Self::record_event`], for a rollout's result. Needed because a watch that began late
    /// has missed events.
    pub(super) fn record_result(&mut self, service: &ServiceName, ended: &Ended) -> Ended {
        if self.commands.is_empty() {
            // The result of a joint push does not say which service wrote the output.
            let joint: Vec<&str> =
                ended.services.iter().map(|each| each.service.as_str()).collect();
            let services = if joint.is_empty() { service.to_string() } else { joint.join(" ") };
            for failure in ended.failures.iter().filter(|failure| !failure.tail.is_empty()) {
                let host = if joint.is_empty() {
                    format!(" --host {}", failure.host)
                } else {
                    String::new()
                };
                self.suggest(&services, failure.release.as_deref(), &host);
            }
            if !ended.tail.is_empty() {
                self.suggest(&services, None, " --migration");
            }
        }
        let mut ended = ended.clone();
        self.clear_if_repeated(&mut ended.tail);
        for failure in &mut ended.failures {
            self.clear_if_repeated(&mut failure.tail);
        }
        ended
    }

    /// The commands that print the full output.
    pub(super) fn commands(&self) -> Vec<&str> {
        self.commands.values().map(String::as_str).collect()
    }

    fn clear_if_repeated(&mut self, output: &mut String) {
        if !output.is_empty() && !self.fingerprints.insert(fingerprint(&shown_part(output))) {
            output.clear();
        }
    }

    fn suggest_migration(&mut self, service: &str, release: &str) {
        let join = |names: &BTreeSet<String>| Vec::from_iter(names.clone()).join(" ");
        let services = self.migrating.entry(release.to_owned()).or_default();
        self.commands.remove(&(join(services), Some(release.to_owned())));
        services.insert(service.to_owned());
        let services = join(services);
        self.suggest(&services, Some(release), " --migration");
    }

    fn suggest(&mut self, services: &str, release: Option<&str>, filter: &str) {
        // A system's output is in the host's journal.
        if services == api::SYSTEM {
            return;
        }
        let option = release.map(|id| format!(" --release {id}")).unwrap_or_default();
        let command = |filter| {
            format!("deployinator logs {services}{filter}{option} --tail {FULL_OUTPUT_LINES}")
        };
        let key = (services.to_owned(), release.map(str::to_owned));
        let known = self.commands.entry(key).or_insert_with(|| command(filter));
        // Drop the filter if a second host has failed. Its output may have been hidden as a
        // repetition, although it differs in a number.
        if *known != command(filter) {
            *known = command("");
        }
    }
}

#[cfg(test)]
mod tests {
    use api::v1::HostFailure;

    use super::*;

    #[test]
    fn late_watch_shows_each_distinct_failure_once() {
        let failure =
            |tail: &str| HostFailure { host: "h1".into(), tail: tail.into(), ..Default::default() };
        let tails = ["10:01 no database", "10:02 no database", "10:03 no cache"];
        let ended = Ended { failures: tails.map(failure).into(), ..Default::default() };
        let mut failures = Failures::default();
        let shown = failures.record_result(&"web".parse().unwrap(), &ended);
        assert_eq!(shown.failures, [tails[0], "", tails[2]].map(failure));
        assert_eq!(failures.commands(), ["deployinator logs web --host h1 --tail 10000"]);

        let mut failures = Failures::default();
        failures.record_result(&ServiceName::system(), &ended);
        assert!(failures.commands().is_empty());
    }
}
