//! Checks that a release can start before the running one is stopped.
//!
//! Guarantees: only an obstacle that is certain to fail the start blocks a change, and it counts
//! against the host, never the release. A host that is already out of service attempts the start
//! regardless.
//!
//! Out of scope: the individual checks, which the driver performs.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::{
    Release, ReleaseId, Timestamp,
    fleet::{Availability, ChangeGrant, Order, ServiceAssignment},
    host::{Effect, HostMachine, PrestartResult, Ticket},
    planner::job_folders::is_decline_reason,
};

/// Interval between checks while there is no obstacle.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Interval while there is an obstacle. It is shorter so that a fix is noticed soon.
const BLOCKED_CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Maximum age of a result that allows a change to begin.
const MAX_RESULT_AGE: Duration = Duration::from_secs(2);

/// Maximum age of the balancer's cached health check settings while no change is pending.
const MAX_SETTINGS_AGE: Duration = Duration::from_secs(3600);

#[derive(Debug, Default)]
pub(crate) struct Prestart {
    /// The releases covered by the check in flight.
    checking: BTreeSet<ReleaseId>,
    /// `None` before the first check, and after the result was invalidated.
    last_check: Option<LastCheck>,
    /// The obstacles already reported to the fleet, by the release that each blocks.
    reported: BTreeMap<ReleaseId, String>,
}

#[derive(Debug)]
struct LastCheck {
    at: Timestamp,
    checked: BTreeSet<ReleaseId>,
    obstacles: PrestartResult,
}

impl Prestart {
    fn obstacle_in(&self, order: Order, release: &ReleaseId) -> Option<&String> {
        let LastCheck { obstacles, .. } = self.last_check.as_ref()?;
        obstacles
            .host
            .as_ref()
            .or(obstacles.beside.as_ref().filter(|_| !order.replaces()))
            .or_else(|| obstacles.releases.get(release))
    }

    /// Whether the last check covered this release.
    fn has_checked(&self, release: &ReleaseId) -> bool {
        self.last_check.as_ref().is_some_and(|check| check.checked.contains(release))
    }
}

/// Whether the prestart check allows a change to begin.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Clearance {
    Clear,
    /// There is no recent result yet.
    Unknown,
    /// The new release or the rollback target cannot be started.
    Blocked(String),
}

impl HostMachine {
    /// Starts a check when it is due, or immediately if a grant or a report needs the result. Does
    /// nothing during a change.
    pub(crate) fn run_prestart_check(&mut self, now: Timestamp) {
        if self.latest.observed.is_none()
            || self.latest.staged.is_none()
            || self.ledger.change.is_some()
        {
            return;
        }
        let blocks_grant = self
            .grant_to_confirm(now)
            .is_some_and(|grant| self.clearance(&grant, now) == Clearance::Unknown);
        let urgent = blocks_grant || self.has_unchecked_release();
        if urgent {
            self.calls.prestart.schedule_by(now);
        }
        if !self.calls.prestart.is_due(now) {
            return;
        }
        let releases = self.releases_to_check();
        self.prestart.checking = releases.iter().map(|release| release.id.clone()).collect();
        let ticket = self.ticket();
        self.calls.prestart.sent(ticket);
        let first = self.ledger.serving.is_none() && self.nothing_runs();
        let beside = self.expects_overlap().then_some(if urgent {
            Duration::ZERO
        } else {
            MAX_SETTINGS_AGE
        });
        self.emit_front(Effect::PrestartCheck { ticket, releases, first, beside });
    }

    /// Discards the last result and checks again. Needed when the order changes or the other side
    /// becomes empty.
    pub(crate) fn invalidate_prestart_check(&mut self, now: Timestamp) {
        self.prestart.last_check = None;
        self.calls.prestart.supersede(now);
        self.calls.prestart.schedule(now);
    }

    /// The staged releases that might be started: the current one, those in the grant, and those
    /// assigned for staging.
    fn releases_to_check(&self) -> Vec<Release> {
        let grant = self.grant_to_begin();
        let granted = grant.iter().flat_map(|grant| [&grant.to, &grant.from]).flatten();
        let wanted = self.assigned.iter().flat_map(|(_, assigned)| &assigned.stage);
        let mut releases: Vec<Release> = Vec::new();
        for release in self.ledger.serving.iter().chain(granted).chain(wanted) {
            if self.is_staged(&release.id) && !releases.contains(release) {
                releases.push(release.clone());
            }
        }
        releases
    }

    /// Whether a newly staged release must be checked before it is reported to the fleet.
    fn has_unchecked_release(&self) -> bool {
        let Some((_, assigned)) = &self.assigned else { return false };
        let mut assigned_ids = assigned.stage.iter().map(|release| &release.id);
        assigned_ids.any(|id| {
            !assigned.staged.contains(id) && self.is_staged(id) && !self.prestart.has_checked(id)
        })
    }

    pub(crate) fn on_prestart_checked(
        &mut self,
        ticket: Ticket,
        obstacles: PrestartResult,
        now: Timestamp,
    ) {
        if !self.calls.prestart.answered(ticket) {
            return;
        }
        // A change began during the check, and may itself have caused the obstacles.
        if self.ledger.change.is_some() {
            self.prestart.last_check = None;
            return;
        }
        match (obstacles == PrestartResult::default(), &self.ledger.serving) {
            (false, _) => self.calls.prestart.schedule(now + BLOCKED_CHECK_INTERVAL),
            (true, Some(_)) => self.calls.prestart.schedule(now + CHECK_INTERVAL),
            // There is nothing to check until a release is staged.
            (true, None) => (),
        }
        let checked = std::mem::take(&mut self.prestart.checking);
        self.prestart.last_check = Some(LastCheck { at: now, checked, obstacles });
        let mut reported = std::mem::take(&mut self.prestart.reported);
        reported.retain(|release, why| self.staging_obstacle(release) == Some(why));
        self.prestart.reported = reported;
    }

    fn staging_obstacle(&self, release: &ReleaseId) -> Option<&String> {
        let falls_back = self.assigned.as_ref().is_some_and(|(_, assigned)| assigned.falls_back);
        let order = if falls_back { Order::Replace } else { Order::Beside };
        // A running job delays only the change itself, because it may outlast the staging deadline.
        self.prestart.obstacle_in(order, release).filter(|why| !is_decline_reason(why))
    }

    /// The last result, or `None` during a change.
    pub(crate) fn prestart_result(&self) -> Option<&PrestartResult> {
        self.prestart
            .last_check
            .as_ref()
            .filter(|_| self.ledger.change.is_none())
            .map(|check| &check.obstacles)
    }

    /// An obstacle to starting any release, or the current one. Obstacles specific to other
    /// releases are ignored.
    pub(crate) fn obstacle(&self) -> Option<String> {
        let obstacles = self.prestart_result()?;
        let serving = self.ledger.serving.as_ref();
        obstacles.host.as_ref().or_else(|| obstacles.releases.get(&serving?.id)).cloned()
    }

    /// The first obstacle found, unless it was already reported for an assigned release.
    pub(crate) fn unreported_obstacle(&self) -> Option<String> {
        let obstacles = self.prestart_result()?;
        let mut wanted = self.assigned.iter().flat_map(|(_, assigned)| &assigned.stage);
        let obstacle = obstacles
            .host
            .as_ref()
            .or(obstacles.beside.as_ref())
            .or_else(|| obstacles.releases.values().find(|why| !is_decline_reason(why)));
        obstacle
            .filter(|why| {
                !wanted.any(|release| self.prestart.reported.get(&release.id) == Some(why))
            })
            .cloned()
    }

    /// Whether obstacles block this host: it is in service, or is waiting for its first release.
    fn is_blockable(&self) -> bool {
        let serves =
            self.ledger.serving.is_none() || self.watch.availability != Some(Availability::Out);
        serves && self.ledger.change.is_none() && !self.ledger.returning
    }

    /// Whether a release in the store may be reported as staged.
    pub(crate) fn is_startable(&self, release: &ReleaseId) -> bool {
        !self.is_blockable()
            || (self.prestart.has_checked(release) && self.staging_obstacle(release).is_none())
    }

    /// Returns a staged release that an obstacle blocks, with the reason. Each reason is returned
    /// once.
    pub(crate) fn next_blocked_release(&mut self) -> Option<(ReleaseId, String)> {
        let (_, assigned) = self.assigned.as_ref().filter(|_| self.is_blockable())?;
        let ServiceAssignment { stage, staged, .. } = assigned;
        let (release, why) = stage.iter().map(|release| &release.id).find_map(|id| {
            let why = self
                .staging_obstacle(id)
                .filter(|_| self.prestart.has_checked(id) && self.is_staged(id))?;
            let is_unreported = !staged.contains(id) && self.prestart.reported.get(id) != Some(why);
            is_unreported.then(|| (id.clone(), why.clone()))
        })?;
        self.prestart.reported.insert(release.clone(), why.clone());
        Some((release, why))
    }

    pub(crate) fn clearance(&self, grant: &ChangeGrant, now: Timestamp) -> Clearance {
        let Some(to) = grant.to.as_ref().filter(|_| self.risks_outage(grant)) else {
            return Clearance::Clear;
        };
        // A rollback never restarts the release that it replaces, so that release needs no check.
        let fallback = grant.from.as_ref().filter(|_| !self.is_rollback(grant));
        let fallback = fallback.filter(|from| *from != to && self.is_staged(&from.id));
        let fresh = self
            .prestart
            .last_check
            .as_ref()
            .is_some_and(|check| now.since(check.at) <= MAX_RESULT_AGE);
        if !fresh
            || !self.prestart.has_checked(&to.id)
            || fallback.is_some_and(|fallback| !self.prestart.has_checked(&fallback.id))
        {
            return Clearance::Unknown;
        }
        let order = self.order_of(grant);
        if let Some(why) = self.prestart.obstacle_in(order, &to.id) {
            return Clearance::Blocked(why.clone());
        }
        match fallback
            .and_then(|fallback| Some((fallback, self.prestart.obstacle_in(order, &fallback.id)?)))
        {
            Some((fallback, why)) => Clearance::Blocked(format!(
                "{} runs, and could not be started again: {why}",
                fallback.id
            )),
            None => Clearance::Clear,
        }
    }

    /// Whether a failed start would take a serving host out of service.
    fn risks_outage(&self, grant: &ChangeGrant) -> bool {
        self.ledger.serving.is_some() && self.is_blockable() && !grant.park
    }

    /// Whether the grant replaces a release that may not be started again, or is no longer assigned
    /// to this host.
    fn is_rollback(&self, grant: &ChangeGrant) -> bool {
        let wanted = |from: &Release| {
            self.assigned
                .as_ref()
                .is_some_and(|(_, assigned)| assigned.stage.iter().any(|it| it.has_same_code(from)))
        };
        !grant.fallback || (grant.rollout.is_some() && !grant.from.as_ref().is_some_and(wanted))
    }
}
