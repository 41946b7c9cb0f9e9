//! The leader's task that writes targets and messages to the outbox.

use std::time::{Duration, SystemTime};

use config::{Notify, NotifyEvent};
use host::clock;
use model::fleet::{Fleet, OutboxChange, Subscription};
use tokio::time::sleep;

use super::{commit, expiry, jobs, messages, probation, problems::Tracker, restores};
use crate::{
    cluster::link::Link,
    context::Context,
    status::{certificates, fleet_status, silent_balancers},
    tasks::Task,
};

const INTERVAL: Duration = Duration::from_secs(1);
const MAX_STATUS_INTERVAL: Duration = Duration::from_secs(10);

pub(super) async fn run(task: Task, context: &Context, link: &Link) {
    let mut reloads = context.configuration.reloads();
    let mut tracker = Tracker::new(context.settings.timers.silent_after);
    let mut status_due = clock::now();
    let fleet = || link.node().state().borrow().clone();
    loop {
        let mut changes = target_changes(context, &fleet());
        changes.extend(messages::endings(&fleet()));
        let interval = status_interval(&fleet());
        if let Some(interval) = interval.filter(|_| status_due <= clock::now()) {
            match fleet_status(context, link).await {
                Some(status) => {
                    let profiles = context.leadership.profiles(&fleet());
                    let hosts: Vec<_> =
                        profiles.0.iter().map(|(host, it)| (host.clone(), it.expiries)).collect();
                    let now = SystemTime::now();
                    let mut warnings = expiry::warnings(&hosts, now);
                    warnings.extend(expiry::site_warnings(&certificates::overdue(&profiles, now)));
                    warnings.extend(jobs::warnings(&status, &fleet().outbox));
                    warnings.extend(probation::warnings(&fleet(), &status));
                    warnings.extend(restores::messages(&fleet(), clock::wall()));
                    if let Some(view) = context.leadership.view() {
                        let outages = silent_balancers::outages(&fleet(), &view);
                        warnings.extend(outages.iter().map(messages::silent_balancer));
                    }
                    changes.extend(tracker.observe(
                        &status,
                        &warnings,
                        &fleet().outbox,
                        clock::now(),
                    ));
                }
                None => tracker.interrupt(),
            }
            status_due = clock::now() + interval;
        } else if interval.is_none() {
            tracker = Tracker::new(context.settings.timers.silent_after);
        }
        let is_unused = changes.is_empty() && fleet().outbox.targets.is_empty();
        task.record(commit_all(link, changes).await.err());
        tokio::select! {
            _ = reloads.changed() => (),
            () = sleep(INTERVAL), if !is_unused => (),
        }
    }
}

/// Commits the changes in order, and stops at the first error. The next round recomputes the
/// remaining ones.
async fn commit_all(link: &Link, changes: Vec<OutboxChange>) -> Result<(), String> {
    for change in changes {
        commit(link, change).await?;
    }
    Ok(())
}

/// How often to build the fleet's status, which is expensive in a large fleet. The interval follows
/// the shortest `notify.NAME.after` delay. `None` if no target subscribes to problems.
fn status_interval(fleet: &Fleet) -> Option<Duration> {
    let subscriptions = fleet.outbox.targets.values().map(|target| target.subscription);
    let after_ms =
        subscriptions.filter(|it| it.needs_person || it.down).map(|it| it.after_ms).min()?;
    Some(Duration::from_millis(after_ms / 10).min(MAX_STATUS_INTERVAL))
}

/// Adds and updates targets from the leader's configuration. A target is removed only when no host
/// configures it any more.
fn target_changes(context: &Context, fleet: &Fleet) -> Vec<OutboxChange> {
    let settings = context.configuration.settings();
    let known = &fleet.outbox.targets;
    let changed = settings.notify.iter().filter_map(|(name, target)| {
        let wanted = subscription(target);
        let is_current = known.get(name).is_some_and(|it| it.subscription == wanted);
        (!is_current).then(|| OutboxChange::Subscribe(name.clone(), wanted))
    });
    let is_removed = |name: &&String| {
        !settings.notify.contains_key(*name)
            && context.leadership.profiles(fleet).all_lack_target(fleet, name)
    };
    changed.chain(known.keys().filter(is_removed).cloned().map(OutboxChange::Unsubscribe)).collect()
}

fn subscription(target: &Notify) -> Subscription {
    Subscription {
        needs_person: target.events.contains(&NotifyEvent::NeedsPerson),
        ended: target.events.contains(&NotifyEvent::Ended),
        down: target.events.contains(&NotifyEvent::ServiceDown),
        after_ms: api::millis(target.after),
    }
}
