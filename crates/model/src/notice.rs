//! What a host does that its cloud is about to take away.
//!
//! Promise: it leaves at once and waits for no slot, as it will be gone in any case, and what it still served would be cut off. What an
//! operator has asked for stays as it is. Where the cloud keeps the host after all, it comes back.
//! Absent on purpose: memory. Everything follows from what the cloud and the fleet say now, so that an agent that is started again goes on.

use crate::{
    HostId, ServiceName,
    fleet::{Assignment, Operator, PhaseKind, Request},
    host::TargetHealth,
};

/// Why a host comes back.
const STAYS: &str = "the instance stays after all";

/// Who takes hosts away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Taker {
    /// The Auto Scaling group that the host belongs to.
    Group,
    /// EC2, which wants the capacity of a spot instance back.
    Spot,
}

impl Taker {
    /// As who it asks the fleet for something: `status` and events say so.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Group => "its Auto Scaling group",
            Self::Spot => "a spot interruption",
        }
    }

    /// Which of them has asked; none where an operator has.
    #[must_use]
    pub fn of(by: &Operator) -> Option<Self> {
        Self::named(&by.name)
    }

    /// Which of them asks by this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        [Self::Group, Self::Spot].into_iter().find(|taker| taker.name() == name)
    }

    fn says(self, reason: &str) -> Operator {
        Operator::new(self.name(), reason)
    }
}

/// The cloud's word that it is about to take the host away.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    /// Who does.
    pub taker: Taker,
    /// What happens, for people.
    pub reason: String,
}

/// What is to be asked of the fleet, in this order: with a notice that the host leaves, and without one that it comes back.
#[must_use]
pub fn asks(
    notice: Option<&Notice>,
    host: &HostId,
    known: &Assignment,
) -> Vec<(ServiceName, Operator, Request)> {
    let mut asks = Vec::new();
    let cloud = |by: &Option<Operator>| by.as_ref().and_then(Taker::of);
    for (service, here) in &known.services {
        let mut ask = |by: Operator, request| asks.push((service.clone(), by, request));
        let host = host.clone();
        if let Some(Notice { taker, reason }) = notice {
            // Whoever tells of a drain and not of who asked for it is an older agent, which does not tell of exclusions either.
            if here.excluded_by.is_none() && (!here.parked || here.parked_by.is_some()) {
                // Who is not part of the sum takes no slot.
                ask(taker.says(reason), Request::Exclude { host: host.clone() });
            }
            if !here.parked {
                ask(taker.says(reason), Request::Drain { host });
            }
            continue;
        }
        if let Some(taker) = cloud(&here.excluded_by) {
            ask(taker.says(STAYS), Request::Include { host: host.clone() });
        }
        if let Some(taker) = cloud(&here.parked_by) {
            ask(taker.says(STAYS), Request::Admit { host });
        }
    }
    asks
}

/// One service of a host that is being taken away.
#[derive(Debug, Clone, Copy)]
pub struct Leaving<'a> {
    /// How far its change is.
    pub phase: PhaseKind,
    /// The fleet knows that the host is to leave, and has had no time to see to it yet.
    pub is_asked: bool,
    /// It is behind a balancer.
    pub headful: bool,
    /// What the balancer says; none before it was asked.
    pub standing: Option<&'a TargetHealth>,
}

/// What has to happen yet before the host may go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Left {
    /// Nothing: no request is cut off.
    Nothing,
    /// What goes on by itself.
    Wait,
    /// It depends on what the balancer says.
    AskBalancer,
    /// The host has to deregister, as nobody else sees to it.
    Deregister,
}

impl Leaving<'_> {
    /// What has to happen yet for this service.
    #[must_use]
    pub fn left(self) -> Left {
        match (self.phase, self.standing) {
            (PhaseKind::Parked, _) => Left::Nothing,
            (PhaseKind::Draining | PhaseKind::Stopping, _) => Left::Wait,
            (PhaseKind::Steady | PhaseKind::Granted, _) if self.is_asked => Left::Wait,
            (PhaseKind::Steady | PhaseKind::Granted, _) if !self.headful => Left::Nothing,
            // It is drained once its change is over.
            _ if !self.headful => Left::Wait,
            (_, None) => Left::AskBalancer,
            // Also in the middle of a change, which may never end: the host is not registered again.
            (_, Some(TargetHealth::Absent)) => Left::Nothing,
            (_, Some(TargetHealth::Draining)) => Left::Wait,
            // What was granted begins only where the fleet answers.
            (PhaseKind::Steady | PhaseKind::Granted, Some(_)) => Left::Deregister,
            (_, Some(_)) => Left::Wait,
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
        Notice { taker: Taker::Group, reason: "it ends".into() }
    }

    fn by(name: &str) -> Option<Operator> {
        Some(Operator::new(name, "because"))
    }

    /// A host with one service, which these have excluded and parked.
    fn known(excluded_by: Option<Operator>, parked_by: Option<Operator>) -> Assignment {
        let here = ServiceAssignment {
            held_by_system: false,
            overlap: None,
            signatures: Default::default(),
            stage: Vec::new(),
            keep: Default::default(),
            migrate: None,
            change: None,
            current: None,
            parked: parked_by.is_some(),
            parked_by,
            excluded_by,
            availability: Availability::In,
            staged: Default::default(),
            policy: Default::default(),
        };
        Assignment { services: [("web".parse().unwrap(), here)].into(), ..Assignment::default() }
    }

    /// What is asked, and in whose name.
    fn asked(notice: Option<&Notice>, known: &Assignment) -> Vec<(Request, String)> {
        asks(notice, &host(), known).into_iter().map(|(_, by, request)| (request, by.name)).collect()
    }

    #[test]
    fn a_host_that_is_taken_away_leaves_without_a_slot_and_is_asked_for_once() {
        let (host, group) = (host(), Taker::Group.name());
        let notice = terminated();
        let exclude = (Request::Exclude { host: host.clone() }, group.to_owned());
        let drain = (Request::Drain { host }, group.to_owned());
        assert_eq!(asked(Some(&notice), &known(None, None)), [exclude.clone(), drain.clone()]);
        assert_eq!(asked(Some(&notice), &known(by(group), None)), std::slice::from_ref(&drain));
        assert_eq!(asked(Some(&notice), &known(by(group), by(group))), []);
        // An operator's drain may wait for a slot, and has no time for that any more.
        assert_eq!(asked(Some(&notice), &known(None, by("ann"))), [exclude]);
        assert_eq!(asked(Some(&notice), &known(by("ann"), None)), [drain]);
    }

    #[test]
    fn an_older_agent_that_does_not_tell_who_asked_is_not_asked_again_and_again() {
        let mut known = known(None, by("ann"));
        known.services.values_mut().for_each(|here| here.parked_by = None);
        assert_eq!(asked(Some(&terminated()), &known), []);
        assert_eq!(asked(None, &known), []);
    }

    #[test]
    fn a_host_that_stays_after_all_comes_back_unless_an_operator_wants_it_out() {
        let (host, spot) = (host(), Taker::Spot.name());
        let include = (Request::Include { host: host.clone() }, spot.to_owned());
        let admit = (Request::Admit { host }, spot.to_owned());
        assert_eq!(asked(None, &known(by(spot), by(spot))), [include.clone(), admit]);
        assert_eq!(asked(None, &known(by(spot), by("ann"))), [include]);
        assert_eq!(asked(None, &known(by("ann"), by("ann"))), []);
        assert_eq!(asked(None, &known(None, None)), []);
    }

    #[test]
    fn a_host_may_go_when_nothing_of_it_gets_requests() {
        use PhaseKind::{Draining, Granted, Joining, Parked, Soaking, Steady, Stopping};
        let absent = TargetHealth::Absent;
        let (draining, serves) = (TargetHealth::Draining, TargetHealth::InService);
        let leaving = |phase, is_asked, standing| Leaving { phase, is_asked, headful: true, standing };
        for (phase, is_asked, standing, left) in [
            (Parked, true, None, Left::Nothing),
            (Draining, true, Some(&absent), Left::Wait),
            // Its process is being stopped, and may have something to finish.
            (Stopping, true, Some(&absent), Left::Wait),
            (Steady, true, Some(&serves), Left::Wait),
            // Nobody could be asked.
            (Steady, false, None, Left::AskBalancer),
            (Steady, false, Some(&serves), Left::Deregister),
            (Granted, true, Some(&serves), Left::Wait),
            (Granted, false, Some(&serves), Left::Deregister),
            (Steady, false, Some(&draining), Left::Wait),
            (Steady, false, Some(&absent), Left::Nothing),
            // In the middle of a rollout.
            (Joining, true, Some(&absent), Left::Nothing),
            (Soaking, true, Some(&serves), Left::Wait),
            (Soaking, false, Some(&serves), Left::Wait),
        ] {
            let found = leaving(phase, is_asked, standing).left();
            assert_eq!(found, left, "{phase}, asked: {is_asked}, {standing:?}");
        }
        for (phase, is_asked, left) in [
            (Steady, true, Left::Wait),
            (Steady, false, Left::Nothing),
            (Soaking, true, Left::Wait),
            (Parked, true, Left::Nothing),
        ] {
            let headless = Leaving { headful: false, ..leaving(phase, is_asked, None) };
            assert_eq!(headless.left(), left, "{phase}, asked: {is_asked}, headless");
        }
    }
}
