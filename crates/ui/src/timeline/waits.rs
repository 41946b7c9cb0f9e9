//! Finds the periods in which a rollout waited. Waiting for a gate produces no event, so a wait is
//! inferred wherever no host is running a step.

use std::ops::Range;

use api::v1::RolloutWord;

use super::{Activity, Span};

/// Shorter gaps are the normal handover from one host to the next.
const MIN_WAIT_MS: u64 = 1_000;

/// Returns the rollout's `phases`, with the gaps between the hosts' `steps` replaced by waits.
pub(super) fn mark<'a>(phases: &[Span], steps: impl Iterator<Item = &'a Span>) -> Vec<Span> {
    let gaps = gaps(steps);
    let mut spans = Vec::new();
    for phase in phases {
        // The other phases, such as a pause, already say why nothing happens.
        let is_working = matches!(
            phase.activity,
            Activity::Rollout(RolloutWord::Staging | RolloutWord::Migrating | RolloutWord::Rolling)
        );
        if !is_working || phase.length_ms < MIN_WAIT_MS {
            spans.push(*phase);
            continue;
        }
        let mut push = |activity, Range { start, end }| {
            spans.extend((start < end).then(|| Span {
                activity,
                start_ms: start,
                length_ms: end - start,
            }));
        };
        let mut rest = range(phase);
        for gap in &gaps {
            let wait = gap.start.max(rest.start)..gap.end.min(rest.end);
            if wait.end.saturating_sub(wait.start) >= MIN_WAIT_MS {
                push(phase.activity, rest.start..wait.start);
                rest.start = wait.end;
                push(Activity::Waiting, wait);
            }
        }
        push(phase.activity, rest);
    }
    spans
}

/// The times that no step covers, in order.
fn gaps<'a>(steps: impl Iterator<Item = &'a Span>) -> Vec<Range<u64>> {
    let mut steps: Vec<_> = steps.map(range).collect();
    steps.sort_by_key(|step| step.start);
    let mut gaps = Vec::new();
    let mut idle_since = 0;
    for step in steps {
        if idle_since < step.start {
            gaps.push(idle_since..step.start);
        }
        idle_since = idle_since.max(step.end);
    }
    gaps.push(idle_since..u64::MAX);
    gaps
}

fn range(span: &Span) -> Range<u64> {
    span.start_ms..span.start_ms + span.length_ms
}
