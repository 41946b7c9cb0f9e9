//! Adds up where the time of a rollout went.

use std::time::Duration;

use api::v1::{Event, RolloutKind, RolloutWord, event::Detail};

use super::text::seconds;

/// Shorter waits would be shown as zero.
const SHORTEST_WAIT_MS: u64 = 50;

#[derive(Debug, Default)]
pub(super) struct Timeline {
    /// Whether this command started the rollout. The time of its request, including any upload,
    /// then counts too.
    pub(super) includes_request: bool,
    has_canary: bool,
    /// Empty if the rollout's first event was not seen, or if a gap followed it.
    steps: Vec<Step>,
    last_ms: u64,
}

#[derive(Debug)]
struct Step {
    name: &'static str,
    service: Option<String>,
    began_ms: u64,
}

impl Timeline {
    pub(super) fn record(&mut self, event: &Event) {
        let (name, service) = match &event.detail {
            Some(Detail::RolloutBegan(began)) if self.steps.is_empty() => {
                self.has_canary = matches!(began.kind(), RolloutKind::Push | RolloutKind::Restart);
                ("staging", None)
            }
            _ if self.steps.is_empty() => return,
            Some(Detail::RolloutMoved(phase)) if phase.word() == RolloutWord::Migrating => {
                ("migration", None)
            }
            Some(Detail::RolloutMoved(phase)) if phase.word() == RolloutWord::Halted => {
                ("waiting", None)
            }
            Some(Detail::WaveStarted(_)) if !self.has_canary => ("hosts", None),
            Some(Detail::WaveStarted(wave)) if wave.wave == 0 => ("canary", event.service.clone()),
            Some(Detail::WaveStarted(_)) => ("other hosts", event.service.clone()),
            Some(Detail::WaveSoaked(_)) => ("waiting", None),
            Some(Detail::RolloutEnded(_)) => return self.last_ms = event.at_ms,
            _ => return,
        };
        self.steps.push(Step { name, service, began_ms: event.at_ms });
    }

    pub(super) fn record_gap(&mut self) {
        self.steps.clear();
    }

    /// Such as "took 7.1 s: staging 0.2 s, canary 5.9 s, other hosts 1.0 s".
    pub(super) fn summary(&self, elapsed: Duration, names_services: bool) -> Option<String> {
        let span = self.last_ms.saturating_sub(self.steps.first()?.began_ms);
        let request = self
            .includes_request
            .then(|| ("request".to_owned(), api::millis(elapsed).saturating_sub(span)));
        let mut parts = Vec::from_iter(request);
        let ends = self.steps.iter().skip(1).map(|step| step.began_ms).chain([self.last_ms]);
        for (step, end) in self.steps.iter().zip(ends) {
            let name = match step.service.as_ref().filter(|_| names_services) {
                Some(service) => format!("{} of {service}", step.name),
                None => step.name.to_owned(),
            };
            let length = end.saturating_sub(step.began_ms);
            match parts.iter_mut().find(|(known, _)| *known == name) {
                Some((_, sum)) => *sum += length,
                None => parts.push((name, length)),
            }
        }
        let total = seconds(parts.iter().map(|(_, length)| length).sum());
        parts.retain(|(name, length)| name != "waiting" || *length >= SHORTEST_WAIT_MS);
        let shown: Vec<String> =
            parts.iter().map(|(name, length)| format!("{name} {}", seconds(*length))).collect();
        Some(format!("took {total}: {}", shown.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rollout_with_a_gap_has_no_summary() {
        let mut timeline = Timeline::default();
        let detail = Some(Detail::RolloutBegan(Default::default()));
        timeline.record(&Event { detail, ..Default::default() });
        assert!(timeline.summary(Duration::ZERO, false).is_some());

        timeline.record_gap();
        assert_eq!(timeline.summary(Duration::ZERO, false), None);
    }
}
