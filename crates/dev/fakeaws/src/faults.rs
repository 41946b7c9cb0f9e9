//! Selects the injected fault for each call.

use std::time::Duration;

use crate::{
    cloud::Uptime,
    wire::{Fault, FaultKind},
};

/// The active faults. The first match applies to a call.
#[derive(Debug, Default)]
pub(crate) struct Faults(Vec<ActiveFault>);

#[derive(Debug)]
struct ActiveFault {
    fault: Fault,
    until: Option<Uptime>,
}

impl Faults {
    pub(crate) fn add(&mut self, fault: Fault, now: Uptime) {
        let until = fault.for_ms.map(|ms| now + Duration::from_millis(ms));
        self.0.push(ActiveFault { fault, until });
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// The active faults, with their remaining call counts.
    pub(crate) fn list(&mut self, now: Uptime) -> Vec<Fault> {
        self.expire(now);
        self.0.iter().map(|active| active.fault.clone()).collect()
    }

    /// Returns the fault for this call, and decrements its remaining count.
    pub(crate) fn take(&mut self, action: &str, caller: &str, now: Uptime) -> Option<FaultKind> {
        self.expire(now);
        let is_match = |active: &ActiveFault| {
            matches(&active.fault.action, action)
                && active.fault.caller.as_ref().is_none_or(|wanted| wanted == caller)
        };
        // A fault that still has calls to skip (`after`) counts this call, and leaves it to the
        // next matching fault.
        let mut matching = self.0.iter_mut().filter(|active| is_match(active));
        let fault = loop {
            let fault = &mut matching.next()?.fault;
            if fault.after == 0 {
                break fault;
            }
            fault.after -= 1;
        };
        if let Some(calls) = &mut fault.calls {
            *calls = calls.saturating_sub(1);
        }
        Some(fault.kind)
    }

    fn expire(&mut self, now: Uptime) {
        self.0.retain(|active| {
            active.fault.calls != Some(0) && active.until.is_none_or(|until| now < until)
        });
    }
}

/// Whether a pattern, which may end with `*`, matches an action.
pub(crate) fn matches(pattern: &str, action: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == action, |prefix| action.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn fault_respects_action_caller_count_and_duration() {
        let mut faults = Faults::default();
        faults.add(Fault::new("ec2:*", FaultKind::Error).calls(2), SECOND);
        faults.add(Fault::new("sts:GetCallerIdentity", FaultKind::Html).for_caller("i-1"), SECOND);
        faults.add(Fault::new("*", FaultKind::Denied).lasting(SECOND), SECOND);
        let mut take = |action, caller, now| faults.take(action, caller, now);
        assert_eq!(take("ec2:DescribeInstances", "x", SECOND), Some(FaultKind::Error));
        assert_eq!(take("sts:GetCallerIdentity", "i-1", SECOND), Some(FaultKind::Html));
        assert_eq!(take("sts:GetCallerIdentity", "i-2", SECOND), Some(FaultKind::Denied));
        assert_eq!(take("ec2:DescribeInstances", "x", SECOND), Some(FaultKind::Error));
        assert_eq!(take("ec2:DescribeInstances", "x", SECOND), Some(FaultKind::Denied));
        assert_eq!(take("ec2:DescribeInstances", "x", 2 * SECOND), None);
        assert_eq!(take("sts:GetCallerIdentity", "i-1", 100 * SECOND), Some(FaultKind::Html));
        assert_eq!(faults.list(100 * SECOND).len(), 1);
    }

    #[test]
    fn delayed_fault_skips_the_first_calls() {
        let mut faults = Faults::default();
        faults.add(Fault::new("a:b", FaultKind::Error).after(2).calls(1), SECOND);
        let outcomes: Vec<_> = (0..4).map(|_| faults.take("a:b", "x", SECOND)).collect();
        assert_eq!(outcomes, [None, None, Some(FaultKind::Error), None]);
    }
}
