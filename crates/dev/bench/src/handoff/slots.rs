//! Finds slot handoffs in the agents' logs.

use std::{collections::BTreeSet, time::SystemTime};

use crate::{agentlog::Line, fixture::since, stats::Samples};

/// The message that an agent logs when it sends a report. A `Changed` report frees the host's slot.
const REPORT_MESSAGE: &str = "reports";
/// The message that an agent logs when its host is granted a slot.
const GRANT_MESSAGE: &str = "is assigned a change";

/// The times from when a host frees its slot until the next host is granted it, within the given
/// rollouts.
pub(super) fn handoffs(mut lines: Vec<Line>, rollouts: &[u64]) -> Samples {
    lines.sort_by_key(|line| line.at);
    let mut seen_fences = BTreeSet::new();
    let mut samples = Samples::default();
    let mut current: Option<u64> = None;
    let mut released: Option<SystemTime> = None;
    for Line { at, fields } in lines {
        match (fields.message.as_str(), fields.report, fields.fence, fields.rollout) {
            (REPORT_MESSAGE, Some(report), _, _) if report.starts_with("Changed") => {
                released = Some(at);
            }
            (GRANT_MESSAGE, _, Some(fence), Some(rollout)) if seen_fences.insert(fence.clone()) => {
                // The first grant of a rollout is not a handoff, because no host has freed a slot
                // for it.
                if let Some(released) = released.take()
                    && current == Some(rollout)
                    && rollouts.contains(&rollout)
                {
                    samples.push(since(released, at));
                }
                current = Some(rollout);
            }
            _ => (),
        }
    }
    samples
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::agentlog::parse;

    fn line(time: &str, fields: &str) -> Line {
        parse(&format!("{{\"timestamp\":\"2026-01-31T10:00:{time}Z\",\"fields\":{{{fields}}}}}"))
            .unwrap()
    }

    #[test]
    fn handoff_ends_at_the_next_grant_in_the_rollout() {
        let grant = |fence, rollout| {
            format!(
                "\"message\":\"is assigned a change\",\"fence\":\"{fence}\",\"rollout\":{rollout}"
            )
        };
        let done = "\"message\":\"reports\",\"report\":\"Changed { fence: 1.7 }\"";
        let lines = vec![
            line("00.000100", &grant("1.7", 5)),
            line("00.000200", "\"message\":\"reports\",\"report\":\"Moved { fence: 1.7 }\""),
            line("00.001000", &grant("1.7", 5)),
            line("00.002000", done),
            line("00.005000", &grant("1.8", 5)),
            line("01.000000", done),
            line("01.500000", &grant("1.9", 6)),
        ];
        let samples = handoffs(lines, &[5, 6]);
        assert_eq!((samples.len(), samples.p50()), (1, Duration::from_millis(3)));
    }
}
