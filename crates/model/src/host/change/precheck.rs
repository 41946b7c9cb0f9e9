//! Checks that a release can start before the running one is stopped.
//!
//! Guarantees: only an obstacle that is certain to fail the start blocks a change, and it counts against the host,
//! never the release. A host that is already out of service attempts the start regardless.
//!
//! Out of scope: the individual checks, which the driver performs.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::host::{Effect, Host, Outlook, Ticket};
use crate::{
    Release, ReleaseId, Timestamp,
    fleet::{
        Order,
        assignment::{ChangeGrant, ServiceAssignment},
        host::Availability,
    },
};

/// Interval between checks while there is no obstacle.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// Interval while there is an obstacle. It is shorter so that a fix is noticed soon.
const LOOK_AGAIN: Duration = Duration::from_secs(3);
/// Maximum age of a result that allows a change to begin.
const LOOK_FRESH: Duration = Duration::from_secs(2);

/// Maximum age of the balancer's cached health check settings while no change is pending.
const CHECKS_FRESH: Duration = Duration::from_secs(3600);

#[derive(Debug, Default)]
pub(crate) struct Ahead {
    /// The releases covered by the check in flight.
    asked: BTreeSet<ReleaseId>,
    /// `None` before the first check, and after the result was invalidated.
    found: Option<Found>,
    /// The obstacles already reported to the fleet, by the release that each blocks.
    told: BTreeMap<ReleaseId, String>,
}

#[derive(Debug)]
struct Found {
    at: Timestamp,
    about: BTreeSet<ReleaseId>,
    outlook: Outlook,
}

impl Ahead {
    fn obstacle(&self, release: &ReleaseId) -> Option<&String> {
        self.obstacle_in(Order::Beside, release)
    }

    fn obstacle_in(&self, order: Order, release: &ReleaseId) -> Option<&String> {
        let Found { outlook, .. } = self.found.as_ref()?;
        outlook
            .host
            .as_ref()
            .or(outlook.beside.as_ref().filter(|_| !order.replaces()))
            .or_else(|| outlook.releases.get(release))
    }

    /// Whether the last check covered this release.
    fn knows(&self, release: &ReleaseId) -> bool {
        self.found.as_ref().is_some_and(|found| found.about.contains(release))
    }
}

/// Whether the prestart check allows a change to begin.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Way {
    Clear,
    /// There is no recent result yet.
    Unknown,
    /// The new release or the rollback target cannot be started.
    Blocked(String),
}

impl Host {
    /// Starts a check when it is due, or immediately if a grant or a report needs the result. Does nothing during a change.
    pub(crate) fn look_ahead(&mut self, now: Timestamp) {
        if self.seen.observed.is_none() || self.seen.staged.is_none() || self.ledger.change.is_some() {
            return;
        }
        let asks = self.about_to_ask(now).is_some_and(|grant| self.way_of(&grant, now) == Way::Unknown);
        let urgent = asks || self.is_unlooked();
        if urgent {
            self.calls.look.hasten(now);
        }
        if !self.calls.look.is_due(now) {
            return;
        }
        let releases = self.to_look_at();
        self.ahead.asked = releases.iter().map(|release| release.id.clone()).collect();
        let ticket = self.ticket();
        self.calls.look.sent(ticket);
        let first = self.ledger.serving.is_none() && self.nothing_runs();
        let beside = self.expects_overlap().then_some(if urgent { Duration::ZERO } else { CHECKS_FRESH });
        self.emit_front(Effect::LookAhead { ticket, releases, first, beside });
    }

    /// Discards the last result and checks again. Needed when the order changes or the other side becomes empty.
    pub(crate) fn look_afresh(&mut self, now: Timestamp) {
        self.ahead.found = None;
        self.calls.look.supersede(now);
        self.calls.look.plan(now);
    }

    /// The staged releases that might be started: the current one, those in the grant, and those assigned for staging.
    fn to_look_at(&self) -> Vec<Release> {
        let grant = self.grant_to_begin();
        let granted = grant.iter().flat_map(|grant| [&grant.to, &grant.from]).flatten();
        let wanted = self.assigned.iter().flat_map(|(_, assigned)| &assigned.stage);
        let mut found: Vec<Release> = Vec::new();
        for release in self.ledger.serving.iter().chain(granted).chain(wanted) {
            if self.is_staged(&release.id) && !found.contains(release) {
                found.push(release.clone());
            }
        }
        found
    }

    /// Whether a newly staged release must be checked before it is reported to the fleet.
    fn is_unlooked(&self) -> bool {
        let Some((_, assigned)) = &self.assigned else { return false };
        let mut news = assigned.stage.iter().map(|release| &release.id);
        news.any(|id| !assigned.staged.contains(id) && self.is_staged(id) && !self.ahead.knows(id))
    }

    pub(crate) fn looked_ahead(&mut self, ticket: Ticket, outlook: Outlook, now: Timestamp) {
        if !self.calls.look.answered(ticket) {
            return;
        }
        // A change began during the check, and may itself have caused the obstacles.
        if self.ledger.change.is_some() {
            self.ahead.found = None;
            return;
        }
        match (outlook == Outlook::default(), &self.ledger.serving) {
            (false, _) => self.calls.look.plan(now + LOOK_AGAIN),
            (true, Some(_)) => self.calls.look.plan(now + LOOK_EVERY),
            // There is nothing to check until a release is staged.
            (true, None) => (),
        }
        let about = std::mem::take(&mut self.ahead.asked);
        self.ahead.found = Some(Found { at: now, about, outlook });
        let mut told = std::mem::take(&mut self.ahead.told);
        told.retain(|release, why| self.ahead.obstacle(release) == Some(why));
        self.ahead.told = told;
    }

    /// The last result, or `None` during a change.
    pub(crate) fn outlook(&self) -> Option<&Outlook> {
        self.ahead.found.as_ref().filter(|_| self.ledger.change.is_none()).map(|found| &found.outlook)
    }

    /// An obstacle to starting any release, or the current one. Obstacles specific to other releases are ignored.
    pub(crate) fn obstacle(&self) -> Option<String> {
        let outlook = self.outlook()?;
        let serving = self.ledger.serving.as_ref();
        outlook.host.as_ref().or_else(|| outlook.releases.get(&serving?.id)).cloned()
    }

    /// The first obstacle found, unless it was already reported for an assigned release.
    pub(crate) fn untold_obstacle(&self) -> Option<String> {
        let outlook = self.outlook()?;
        let mut wanted = self.assigned.iter().flat_map(|(_, assigned)| &assigned.stage);
        let found =
            outlook.host.as_ref().or(outlook.beside.as_ref()).or_else(|| outlook.releases.values().next());
        found.filter(|why| !wanted.any(|release| self.ahead.told.get(&release.id) == Some(why))).cloned()
    }

    /// Whether obstacles block this host: it is in service, or is waiting for its first release.
    fn has_to_lose(&self) -> bool {
        let serves = self.ledger.serving.is_none() || self.watch.mine != Some(Availability::Out);
        serves && self.ledger.change.is_none() && !self.ledger.returning
    }

    /// Whether a release in the store may be reported as staged.
    pub(crate) fn is_startable(&self, release: &ReleaseId) -> bool {
        !self.has_to_lose() || self.ahead.knows(release) && self.ahead.obstacle(release).is_none()
    }

    /// Returns a staged release that an obstacle blocks, with the reason. Each reason is returned once.
    pub(crate) fn blocked_news(&mut self) -> Option<(ReleaseId, String)> {
        let (_, assigned) = self.assigned.as_ref().filter(|_| self.has_to_lose())?;
        let ServiceAssignment { stage, staged, .. } = assigned;
        let (release, why) = stage.iter().map(|release| &release.id).find_map(|id| {
            let why = self.ahead.obstacle(id).filter(|_| self.ahead.knows(id) && self.is_staged(id))?;
            let is_news = !staged.contains(id) && self.ahead.told.get(id) != Some(why);
            is_news.then(|| (id.clone(), why.clone()))
        })?;
        self.ahead.told.insert(release.clone(), why.clone());
        Some((release, why))
    }

    pub(crate) fn way_of(&self, grant: &ChangeGrant, now: Timestamp) -> Way {
        let Some(to) = grant.to.as_ref().filter(|_| self.is_at_stake(grant)) else { return Way::Clear };
        // A rollback never returns to the release that it leaves, so that release needs no check.
        let back = grant.from.as_ref().filter(|_| !self.is_way_back(grant));
        let back = back.filter(|from| *from != to && self.is_staged(&from.id));
        let fresh = self.ahead.found.as_ref().is_some_and(|found| now.since(found.at) <= LOOK_FRESH);
        if !fresh || !self.ahead.knows(&to.id) || back.is_some_and(|back| !self.ahead.knows(&back.id)) {
            return Way::Unknown;
        }
        let order = self.order_of(grant);
        if let Some(why) = self.ahead.obstacle_in(order, &to.id) {
            return Way::Blocked(why.clone());
        }
        match back.and_then(|back| Some((back, self.ahead.obstacle_in(order, &back.id)?))) {
            Some((back, why)) => {
                Way::Blocked(format!("{} runs, and could not be started again: {why}", back.id))
            }
            None => Way::Clear,
        }
    }

    /// Whether a failed start would take a serving host out of service.
    fn is_at_stake(&self, grant: &ChangeGrant) -> bool {
        self.ledger.serving.is_some() && self.has_to_lose() && !grant.park
    }

    /// Whether the grant leaves a release that the fleet no longer wants on this host.
    fn is_way_back(&self, grant: &ChangeGrant) -> bool {
        let wanted = |from: &Release| {
            self.assigned.as_ref().is_some_and(|(_, assigned)| assigned.stage.contains(from))
        };
        !grant.fallback || grant.rollout.is_some() && !grant.from.as_ref().is_some_and(wanted)
    }
}
