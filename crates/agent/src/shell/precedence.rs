//! What a rollout waits for gets the disk and the processors first. Other effects begin a moment later; the host machine allows any order.

use std::time::Duration;

use model::{
    fleet::{PhaseKind, Report},
    host::Effect,
};

/// How long a step goes on before the fleet is told of it. On a voter the commit would slow it down, while the host is out of service.
const FOR_A_STEP: Duration = Duration::from_millis(10);
/// How long a host's chores wait when its change has ended: about as long as the next host takes to begin.
const FOR_THE_NEXT_HOST: Duration = Duration::from_millis(30);

/// How long an effect waits, given the reports that the fleet has not answered yet.
pub(super) fn delay<'a>(effect: &Effect, mut queued: impl Iterator<Item = &'a Report>) -> Option<Duration> {
    let is_out = |phase| (PhaseKind::Stopping..=PhaseKind::Joining).contains(phase);
    match effect {
        // Not the question whether a change may begin, which is not queued, and no report that another one waits behind.
        Effect::Propose { report: Report::Moved { to, .. }, .. } => {
            (is_out(to) && queued.count() == 1).then_some(FOR_A_STEP)
        }
        Effect::Propose { .. } => None,
        _ => queued.any(|report| matches!(report, Report::Changed { .. })).then_some(FOR_THE_NEXT_HOST),
    }
}

pub(super) async fn wait(delay: Option<Duration>) {
    if let Some(delay) = delay {
        tokio::time::sleep(delay).await;
    }
}

#[cfg(test)]
mod tests {
    use model::{
        Fence, Incarnation, Revision,
        host::{ReportId, Ticket},
    };

    use super::*;

    #[test]
    fn nothing_is_delayed_that_a_change_or_the_next_host_waits_for() {
        let fence = Fence { incarnation: Incarnation(1), revision: Revision(3) };
        let moved = |to| Report::Moved { fence, from: PhaseKind::Granted, to, reason: None };
        let (starts, soaks) = (moved(PhaseKind::Starting), moved(PhaseKind::Soaking));
        let changed = Report::Changed { fence };
        let propose = |report: &Report| Effect::Propose { id: ReportId(1), report: report.clone() };
        for (effect, queued, expected) in [
            (propose(&starts), vec![&starts], Some(FOR_A_STEP)),
            (propose(&starts), vec![], None),
            (propose(&starts), vec![&starts, &changed], None),
            (propose(&soaks), vec![&soaks], None),
            (propose(&changed), vec![&changed], None),
            (Effect::Probe { ticket: Ticket(1) }, vec![&starts], None),
            (Effect::Probe { ticket: Ticket(1) }, vec![&soaks, &changed], Some(FOR_THE_NEXT_HOST)),
        ] {
            assert_eq!(delay(&effect, queued.iter().copied()), expected, "{effect:?} with {queued:?}");
        }
    }
}
