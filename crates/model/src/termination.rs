//! Decides how a host reacts to a termination notice from its cloud.
//!
//! Guarantees: the host drains immediately without waiting for a slot, because the termination
//! would cut off its requests anyway. Operators' drains and exclusions are preserved. If the
//! termination is cancelled, the host returns to service.
//!
//! Out of scope: local state. Decisions depend only on the current notice and assignment, so they
//! survive an agent restart.

use crate::{
    HostId, ServiceName,
    fleet::{Assignment, Operator, PhaseKind, Request},
    host::TargetHealth,
};

/// The reason recorded when a termination is cancelled.
const CANCELLED_REASON: &str = "the instance stays after all";

/// The initiator of a termination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Initiator {
    /// The Auto Scaling group that the host belongs to.
    Group,
    /// EC2, when it reclaims a spot instance.
    Spot,
}

impl Initiator {
    /// The operator name on this initiator's requests, as shown in `status` and events.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Group => "its Auto Scaling group",
            Self::Spot => "a spot interruption",
        }
    }

    /// The initiator that made a request, or `None` if a real operator made it.
    #[must_use]
    pub fn from_operator(by: &Operator) -> Option<Self> {
        Self::from_name(&by.name)
    }

    /// The inverse of [`Self::name`].
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Group, Self::Spot].into_iter().find(|initiator| initiator.name() == name)
    }

    fn operator(self, reason: &str) -> Operator {
        Operator::new(self.name(), reason)
    }
}

/// The cloud's notice that it is about to terminate the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    pub initiator: Initiator,
    /// A description for display.
    pub reason: String,
}

/// The requests to send to the fleet, in order. With a notice they drain the host; without one they
/// undo such a drain.
#[must_use]
pub fn requests(
    notice: Option<&Notice>,
    host: &HostId,
    assignment: &Assignment,
) -> Vec<(ServiceName, Operator, Request)> {
    let mut requests = Vec::new();
    let initiator_of = |by: &Option<Operator>| by.as_ref().and_then(Initiator::from_operator);
    for (service, assigned) in &assignment.services {
        let mut push = |by: Operator, request| requests.push((service.clone(), by, request));
        let host = host.clone();
        if let Some(Notice { initiator, reason }) = notice {
            // A fleet without a level may have agents of 0.1.0, which report neither `parked_by` nor
            // exclusions. In any other, `parked` alone means a stopped service. That is drained
            // too, because the fleet moves the vote only of a host whose services are all drained.
            if assigned.parked && assigned.parked_by.is_none() && assignment.level == 0 {
                continue;
            }
            if assigned.excluded_by.is_none() {
                // An excluded host does not count toward capacity, so it need not wait for a slot.
                push(initiator.operator(reason), Request::Exclude { host: host.clone() });
            }
            if assigned.parked_by.is_none() {
                push(initiator.operator(reason), Request::Drain { host });
            }
            continue;
        }
        if let Some(initiator) = initiator_of(&assigned.excluded_by) {
            push(initiator.operator(CANCELLED_REASON), Request::Include { host: host.clone() });
        }
        if let Some(initiator) = initiator_of(&assigned.parked_by) {
            push(initiator.operator(CANCELLED_REASON), Request::Admit { host });
        }
    }
    requests
}

/// The state of one service on a terminating host.
#[derive(Debug, Clone, Copy)]
pub struct TerminatingService<'a> {
    pub phase: PhaseKind,
    /// The fleet has accepted the drain request, but has not had time to act on it.
    pub drain_requested: bool,
    /// Whether the service is behind a load balancer.
    pub has_balancer: bool,
    /// The target's health; `None` until the balancer has been queried.
    pub target_health: Option<&'a TargetHealth>,
}

/// The remaining work before the host may terminate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remaining {
    /// Terminating now would not cut off any request.
    Nothing,
    /// Wait for work that is already in progress.
    Wait,
    /// Query the balancer, then decide again.
    AskBalancer,
    /// Deregister directly, because the fleet is not draining the host.
    Deregister,
}

impl TerminatingService<'_> {
    /// The remaining work for this service.
    #[must_use]
    pub fn remaining(self) -> Remaining {
        match (self.phase, self.target_health) {
            (PhaseKind::Parked, _) => Remaining::Nothing,
            (PhaseKind::Draining | PhaseKind::Stopping, _) => Remaining::Wait,
            (PhaseKind::Steady | PhaseKind::Granted, _) if self.drain_requested => Remaining::Wait,
            (PhaseKind::Steady | PhaseKind::Granted, _) if !self.has_balancer => Remaining::Nothing,
            // The service is drained after its current change.
            _ if !self.has_balancer => Remaining::Wait,
            (_, None) => Remaining::AskBalancer,
            // This also applies during a change, which may never finish. The host will not be
            // registered again.
            (_, Some(TargetHealth::Absent)) => Remaining::Nothing,
            (_, Some(TargetHealth::Draining)) => Remaining::Wait,
            // A granted change cannot start while the fleet is unreachable.
            (PhaseKind::Steady | PhaseKind::Granted, Some(_)) => Remaining::Deregister,
            (_, Some(_)) => Remaining::Wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fleet::{Availability, ServiceAssignment};

    fn host() -> HostId {
        "i-1".parse().unwrap()
    }

    fn terminated() -> Notice {
        Notice { initiator: Initiator::Group, reason: "it ends".into() }
    }

    fn by(name: &str) -> Option<Operator> {
        Some(Operator::new(name, "because"))
    }

    /// An assignment with one service, excluded and drained by the given operators.
    fn assignment(excluded_by: Option<Operator>, parked_by: Option<Operator>) -> Assignment {
        let assigned = ServiceAssignment {
            data_receipt: None,
            held_by_system: false,
            falls_back: false,
            incarnation: Default::default(),
            overlap: None,
            signatures: Default::default(),
            stage: Vec::new(),
            keep: Default::default(),
            migrate: None,
            change: None,
            current: None,
            parked: parked_by.is_some(),
            bars_restart: false,
            parked_by,
            excluded_by,
            availability: Availability::In,
            staged: Default::default(),
            policy: Default::default(),
        };
        Assignment {
            services: [("web".parse().unwrap(), assigned)].into(),
            ..Assignment::default()
        }
    }

    /// The resulting requests, each with its operator's name.
    fn requested(notice: Option<&Notice>, assignment: &Assignment) -> Vec<(Request, String)> {
        requests(notice, &host(), assignment)
            .into_iter()
            .map(|(_, by, request)| (request, by.name))
            .collect()
    }

    #[test]
    fn notice_excludes_and_drains_the_host_once() {
        let host = host();
        let group = Initiator::Group.name();
        let notice = terminated();
        let exclude = (Request::Exclude { host: host.clone() }, group.to_owned());
        let drain = (Request::Drain { host }, group.to_owned());
        assert_eq!(
            requested(Some(&notice), &assignment(None, None)),
            [exclude.clone(), drain.clone()]
        );
        assert_eq!(
            requested(Some(&notice), &assignment(by(group), None)),
            std::slice::from_ref(&drain)
        );
        assert_eq!(requested(Some(&notice), &assignment(by(group), by(group))), []);
        // An operator's drain may be waiting for a slot, so the host must still be excluded.
        assert_eq!(requested(Some(&notice), &assignment(None, by("ann"))), [exclude]);
        assert_eq!(requested(Some(&notice), &assignment(by("ann"), None)), [drain]);
    }

    #[test]
    fn drain_without_an_operator_is_not_repeated() {
        let mut assignment = assignment(None, by("ann"));
        assignment.services.values_mut().for_each(|assigned| assigned.parked_by = None);
        assert_eq!(requested(Some(&terminated()), &assignment), []);
        assert_eq!(requested(None, &assignment), []);
    }

    #[test]
    fn stopped_service_is_drained_too() {
        let running = assignment(None, None);
        let mut stopped = Assignment { level: 3, ..running.clone() };
        stopped.services.values_mut().for_each(|assigned| assigned.parked = true);
        let notice = terminated();
        assert_eq!(requested(Some(&notice), &stopped), requested(Some(&notice), &running));
    }

    #[test]
    fn withdrawn_notice_undoes_only_its_own_requests() {
        let host = host();
        let spot = Initiator::Spot.name();
        let include = (Request::Include { host: host.clone() }, spot.to_owned());
        let admit = (Request::Admit { host }, spot.to_owned());
        assert_eq!(requested(None, &assignment(by(spot), by(spot))), [include.clone(), admit]);
        assert_eq!(requested(None, &assignment(by(spot), by("ann"))), [include]);
        assert_eq!(requested(None, &assignment(by("ann"), by("ann"))), []);
        assert_eq!(requested(None, &assignment(None, None)), []);
    }

    #[test]
    fn termination_waits_until_traffic_has_stopped() {
        use PhaseKind::{Draining, Granted, Joining, Parked, Soaking, Steady, Stopping};
        let absent = TargetHealth::Absent;
        let draining = TargetHealth::Draining;
        let serves = TargetHealth::InService;
        let leaving = |phase, drain_requested, target_health| TerminatingService {
            phase,
            drain_requested,
            has_balancer: true,
            target_health,
        };
        for (phase, drain_requested, target_health, expected) in [
            (Parked, true, None, Remaining::Nothing),
            (Draining, true, Some(&absent), Remaining::Wait),
            // The process is shutting down, and may still have work to finish.
            (Stopping, true, Some(&absent), Remaining::Wait),
            (Steady, true, Some(&serves), Remaining::Wait),
            // The fleet was unreachable.
            (Steady, false, None, Remaining::AskBalancer),
            (Steady, false, Some(&serves), Remaining::Deregister),
            (Granted, true, Some(&serves), Remaining::Wait),
            (Granted, false, Some(&serves), Remaining::Deregister),
            (Steady, false, Some(&draining), Remaining::Wait),
            (Steady, false, Some(&absent), Remaining::Nothing),
            // In the middle of a rollout.
            (Joining, true, Some(&absent), Remaining::Nothing),
            (Soaking, true, Some(&serves), Remaining::Wait),
            (Soaking, false, Some(&serves), Remaining::Wait),
        ] {
            let actual = leaving(phase, drain_requested, target_health).remaining();
            assert_eq!(
                actual, expected,
                "{phase}, drain requested: {drain_requested}, {target_health:?}"
            );
        }
        for (phase, drain_requested, expected) in [
            (Steady, true, Remaining::Wait),
            (Steady, false, Remaining::Nothing),
            (Soaking, true, Remaining::Wait),
            (Parked, true, Remaining::Nothing),
        ] {
            let headless =
                TerminatingService { has_balancer: false, ..leaving(phase, drain_requested, None) };
            assert_eq!(
                headless.remaining(),
                expected,
                "{phase}, drain requested: {drain_requested}, headless"
            );
        }
    }
}
