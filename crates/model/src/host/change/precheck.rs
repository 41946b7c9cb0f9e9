//! Nothing is stopped before it is known that something can start: what stands in the way of a start is looked for ahead of it.
//!
//! Promise: only what makes a start fail for certain holds anything, and it is held against the host, never against a release. A host that is
//! out has nothing to lose: there the start itself is tried. Absent: what is looked at, which is the shell's.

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

/// Between two looks where nothing was found.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// The same while something stands in the way: it may be put right at any moment.
const LOOK_AGAIN: Duration = Duration::from_secs(3);
/// What was found longer ago says nothing about a start now.
const LOOK_FRESH: Duration = Duration::from_secs(2);

/// How old the balancer's word on its health checks may be while no change is in sight.
const CHECKS_FRESH: Duration = Duration::from_secs(3600);

/// What is known ahead of a start.
#[derive(Debug, Default)]
pub(crate) struct Ahead {
    /// The releases that the look under way is about.
    asked: BTreeSet<ReleaseId>,
    /// None before the first look, and from the beginning of a change on.
    found: Option<Found>,
    /// The obstacles that the fleet was told of, each with the release that does not count as staged for it.
    told: BTreeMap<ReleaseId, String>,
}

/// What the last look came to.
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

    /// Whether the last look was about this release.
    fn knows(&self, release: &ReleaseId) -> bool {
        self.found.as_ref().is_some_and(|found| found.about.contains(release))
    }
}

/// Whether a change may begin, by what was found ahead of it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Way {
    /// Nothing is known to stand in its way.
    Clear,
    /// That is being looked at.
    Unknown,
    /// What it would start, or what would have to come back, cannot be started.
    Blocked(String),
}

impl Host {
    /// Looks when it is time to, and at once where something waits for it. Not during a change: then the start itself tells.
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

    /// Forgets the last look: it was about another order, or left out a side that is empty now.
    pub(crate) fn look_afresh(&mut self, now: Timestamp) {
        self.ahead.found = None;
        self.calls.look.supersede(now);
        self.calls.look.plan(now);
    }

    /// What runs, what may come next and what would have to come back, as far as it is here.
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

    /// Whether a release has come that the fleet is to hear of, and that nobody has looked at.
    fn is_unlooked(&self) -> bool {
        let Some((_, assigned)) = &self.assigned else { return false };
        let mut news = assigned.stage.iter().map(|release| &release.id);
        news.any(|id| !assigned.staged.contains(id) && self.is_staged(id) && !self.ahead.knows(id))
    }

    pub(crate) fn looked_ahead(&mut self, ticket: Ticket, outlook: Outlook, now: Timestamp) {
        if !self.calls.look.answered(ticket) {
            return;
        }
        // A change has begun meanwhile: what was found may be its own doing.
        if self.ledger.change.is_some() {
            self.ahead.found = None;
            return;
        }
        match (outlook == Outlook::default(), &self.ledger.serving) {
            (false, _) => self.calls.look.plan(now + LOOK_AGAIN),
            (true, Some(_)) => self.calls.look.plan(now + LOOK_EVERY),
            // Until a release comes there is nothing to start.
            (true, None) => (),
        }
        let about = std::mem::take(&mut self.ahead.asked);
        self.ahead.found = Some(Found { at: now, about, outlook });
        let mut told = std::mem::take(&mut self.ahead.told);
        told.retain(|release, why| self.ahead.obstacle(release) == Some(why));
        self.ahead.told = told;
    }

    /// What was found, unless a change is under way.
    pub(crate) fn outlook(&self) -> Option<&Outlook> {
        self.ahead.found.as_ref().filter(|_| self.ledger.change.is_none()).map(|found| &found.outlook)
    }

    /// What stands in the way of any start here, or of what serves here. What is wrong with another release alone is no matter of the next.
    pub(crate) fn obstacle(&self) -> Option<String> {
        let outlook = self.outlook()?;
        let serving = self.ledger.serving.as_ref();
        outlook.host.as_ref().or_else(|| outlook.releases.get(&serving?.id)).cloned()
    }

    /// All that was found, unless the fleet says it already of a release that it wants here.
    pub(crate) fn untold_obstacle(&self) -> Option<String> {
        let outlook = self.outlook()?;
        let mut wanted = self.assigned.iter().flat_map(|(_, assigned)| &assigned.stage);
        let found =
            outlook.host.as_ref().or(outlook.beside.as_ref()).or_else(|| outlook.releases.values().next());
        found.filter(|why| !wanted.any(|release| self.ahead.told.get(&release.id) == Some(why))).cloned()
    }

    /// Whether something is lost when nothing starts: the host serves, or it has yet to serve for the first time and can wait for that.
    fn has_to_lose(&self) -> bool {
        let serves = self.ledger.serving.is_none() || self.watch.mine != Some(Availability::Out);
        serves && self.ledger.change.is_none() && !self.ledger.returning
    }

    /// Whether a release that is here counts as staged for the fleet: the host could start it, or has nothing to lose.
    pub(crate) fn is_startable(&self, release: &ReleaseId) -> bool {
        !self.has_to_lose() || self.ahead.knows(release) && self.ahead.obstacle(release).is_none()
    }

    /// A release that is here, and does not count as staged, with the reason; once for each reason.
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

    /// What was found ahead of this change, just now.
    pub(crate) fn way_of(&self, grant: &ChangeGrant, now: Timestamp) -> Way {
        let Some(to) = grant.to.as_ref().filter(|_| self.is_at_stake(grant)) else { return Way::Clear };
        // What a way back leaves is not gone back to.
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

    /// Whether the host serves, and would be left with nothing if nothing started.
    fn is_at_stake(&self, grant: &ChangeGrant) -> bool {
        self.ledger.serving.is_some() && self.has_to_lose() && !grant.park
    }

    /// Whether the change leaves a release that the fleet does not want here.
    fn is_way_back(&self, grant: &ChangeGrant) -> bool {
        let wanted = |from: &Release| {
            self.assigned.as_ref().is_some_and(|(_, assigned)| assigned.stage.contains(from))
        };
        !grant.fallback || grant.rollout.is_some() && !grant.from.as_ref().is_some_and(wanted)
    }
}
