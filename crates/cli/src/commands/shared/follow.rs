//! Follows a rollout, for `watch` and `--wait`.

mod held;

use std::time::Duration;

use api::{
    Exit, Step, Watch as WatchStream,
    v1::{
        Cursor, PartState, PushResponse, Rollout, RolloutWord, ServiceStatus, StatusResponse,
        watch_response::Item,
    },
};
use model::{RolloutId, ServiceName};

use super::witness;
use crate::{
    args::{Until, Wait},
    commands::Context,
    failure::Failure,
};

pub(crate) struct FollowOptions {
    pub(crate) service: ServiceName,
    /// `None` selects the active rollout, or else the last one.
    pub(crate) rollout: Option<RolloutId>,
    /// Show only events after this cursor.
    pub(crate) after: Option<Cursor>,
    pub(crate) until: Until,
    /// Whether to act as the host's witness meanwhile.
    pub(crate) witness: bool,
}

impl FollowOptions {
    /// The command that resumes this watch.
    fn resume_command(&self) -> String {
        watch_command(&self.service, self.rollout) + if self.witness { " --witness" } else { "" }
    }
}

pub(crate) fn watch_command(service: &ServiceName, rollout: Option<RolloutId>) -> String {
    match rollout {
        Some(rollout) => format!("deployinator watch {rollout} --service {service}"),
        None => format!("deployinator watch --service {service}"),
    }
}

/// Follows a rollout until the `until` point, the timeout or Ctrl-C. The rollout itself is not affected.
pub(crate) async fn follow(
    context: &mut Context,
    options: &FollowOptions,
    limit: Option<Duration>,
) -> Result<u8, Failure> {
    let deadline = async {
        match limit {
            Some(limit) => tokio::time::sleep(limit).await,
            None => std::future::pending().await,
        }
    };
    let mut watch = context.client.watch(&options.service, options.rollout, options.after);
    if limit.is_some() {
        // An explicit timeout also replaces the default limit on waiting for a quorum.
        watch = watch.without_timeout();
    }
    let mut missing = Outage { agent: Some("no agent has answered".to_owned()), quorum: None };
    let witnessing = witness::serve(context.client.clone());
    let code = tokio::select! {
        never = witnessing, if options.witness => match never {},
        ended = stream_until_done(context, options, &mut watch, &mut missing) => return ended,
        () = deadline => Exit::GaveUp,
        _ = tokio::signal::ctrl_c() => Exit::Interrupted,
    };
    context.printer.end_live_view();
    let hint = format!("keep watching: `{}`", options.resume_command());
    let (code, why) = match (code, missing.quorum.or(missing.agent)) {
        (Exit::GaveUp, Some(missing)) => {
            let why = format!("timed out, and the status is unknown: {missing}");
            (Exit::Unavailable, why)
        }
        (Exit::GaveUp, None) => (code, "timed out; the rollout continues".to_owned()),
        _ => (code, "interrupted; the rollout continues".to_owned()),
    };
    Err(Failure::new(code, format!("watch {}: {why}", options.service), Some(&hint)))
}

/// The reasons why the rollout's status is currently unknown.
struct Outage {
    /// Set while no agent is connected.
    agent: Option<String>,
    /// Set while the connected agent has no quorum.
    quorum: Option<String>,
}

async fn stream_until_done(
    context: &mut Context,
    options: &FollowOptions,
    watch: &mut WatchStream,
    missing: &mut Outage,
) -> Result<u8, Failure> {
    let service = &options.service;
    let mut rollout = options.rollout;
    let mut held_snapshots = 0;
    while let Some(step) = watch.next().await? {
        let mut soaked = false;
        if let Step::Item(_) = step {
            missing.agent = None;
        }
        match step {
            Step::Item(Item::Event(event)) => context.printer.event(&event),
            Step::Item(Item::Gap(gap)) => context.printer.gap(&gap),
            Step::Item(Item::Picture(mut snapshot)) => {
                context.printer.live_status(&snapshot);
                rollout = rollout.or_else(|| active_rollout(&snapshot, service));
                if !snapshot.stale {
                    missing.quorum = None;
                    soaked = is_past_canary(&snapshot, rollout);
                    if options.until == Until::Held {
                        held::add_blockers(&context.client, &mut snapshot, rollout).await;
                    }
                    let holds = held::holds_of(&snapshot, rollout);
                    held_snapshots = if held::needs_person(&holds) { held_snapshots + 1 } else { 0 };
                    // Wait for a second snapshot: the first may still have holds from before an approval or a thaw.
                    if let Some(id) = rollout.filter(|_| options.until == Until::Held && 1 < held_snapshots) {
                        context.printer.held(service, id, &holds, &watch_command(service, rollout));
                        return Ok(Exit::Halted.code());
                    }
                    if options.until != Until::Held || held_snapshots == 0 {
                        context.printer.gate_holds(&holds);
                    }
                }
            }
            Step::Item(Item::Ended(ended)) => {
                context.printer.ended(service, &ended);
                return Ok(ended.exit());
            }
            Step::Lost(attempt) => {
                context.printer.connection_lost(&attempt);
                missing.agent = Some(format!("{}: {}", attempt.address, attempt.reason));
            }
            Step::Waiting(waits) => {
                context.printer.status_unavailable(&waits);
                missing.quorum = Some(waits.reason);
            }
        }
        if soaked && options.until == Until::Canary {
            context.printer.canary(service, rollout, &watch_command(service, rollout));
            return Ok(Exit::Done.code());
        }
    }
    let next = format!("check its state: `deployinator status --service {service}`");
    Err(Failure::new(
        Exit::Unavailable,
        format!("watch {service}: the stream ended before the rollout did"),
        Some(&next),
    ))
}

fn active_rollout(status: &StatusResponse, service: &ServiceName) -> Option<RolloutId> {
    status.service(service.as_str())?.active.as_ref().map(Rollout::followed)
}

/// Whether the first wave has soaked and the rollout is continuing. The soak event is not enough: a rollout that has
/// since ended, halted or rolled back has that event too, and must return its own exit code.
///
/// For a joint push, the status contains all its services, and each must have passed.
fn is_past_canary(status: &StatusResponse, rollout: Option<RolloutId>) -> bool {
    let has_passed = |service: &ServiceStatus| {
        let Some(active) = service.active.as_ref().filter(|it| Some(RolloutId(it.id)) == rollout) else {
            return false;
        };
        // Treat an unknown phase from a newer agent as still in progress.
        let is_rolling = matches!(active.phase_word(), RolloutWord::Rolling | RolloutWord::Unspecified);
        // A service with a single wave has no wave soak, and waits for the later services.
        let has_updated_all = active.joint.last().is_some_and(|last| *last != service.service)
            && active
                .parts
                .iter()
                .all(|part| matches!(part.state(), PartState::Changed | PartState::Dropped));
        let has_hold = |prefix| {
            service.holds.iter().any(|it| it.rollout == Some(active.id) && it.name.starts_with(prefix))
        };
        // Alarms are evaluated after a wave's soak, together with the next wave's gates.
        let alarms_passed = service.effective_policy().alarms.is_empty() || has_hold("gate_");
        let has_soaked = 1 < active.waves || (active.waves == 1 && active.wave_soaked && alarms_passed);
        is_rolling && !may_skip_first_wave(active) && !has_hold("alarm_") && (has_soaked || has_updated_all)
    };
    status.with_system().next().is_some() && status.with_system().all(has_passed)
}

/// Whether the first wave can pass without changing any host, and so proves nothing.
fn may_skip_first_wave(rollout: &Rollout) -> bool {
    let target = rollout.target.as_ref().and_then(|target| target.id.parse().ok());
    rollout.reboot.is_some_and(|it| it.if_needed) || target.is_some_and(|id| nixstore::Index::is_named(&id))
}

/// Prints the accepted rollout, and follows it as far as `wait` specifies.
pub(crate) async fn report_and_follow(
    context: &mut Context,
    services: &[ServiceName],
    pushed: PushResponse,
    wait: &Wait,
) -> Result<u8, Failure> {
    let (service, until) = (services[0].clone(), wait.until());
    // JSON output treats a joined rollout like any other, and includes all its events.
    let end_cursor =
        if pushed.joined && !context.json { cursor_if_ended(context, &service, &pushed).await } else { None };
    match end_cursor {
        Some(_) => services.iter().for_each(|service| context.printer.already_deployed(service, &pushed)),
        None => context.printer.rollout_started(services, &pushed, until.is_some()),
    }
    let Some(until) = until else { return Ok(0) };
    // For a joined rollout, show all retained events, or only the outcome if it has already ended.
    let options = FollowOptions {
        service,
        rollout: Some(RolloutId(pushed.rollout)),
        after: end_cursor.or(pushed.after),
        until,
        witness: wait.witness,
    };
    follow(context, &options, wait.timeout).await
}

/// Returns the current event cursor if the joined rollout has ended, which means that all hosts run the release.
async fn cursor_if_ended(context: &Context, service: &ServiceName, pushed: &PushResponse) -> Option<Cursor> {
    let status = context.client.status(Some(service)).await.ok().filter(|status| !status.stale)?;
    let now = status.service(service.as_str())?;
    let mut in_progress = now.active.iter().chain(&now.next);
    in_progress.all(|rollout| rollout.id != pushed.rollout).then_some(status.cursor?)
}

#[cfg(test)]
mod tests {
    use api::v1::{Reboot, Release};

    use super::*;

    #[test]
    fn a_first_wave_that_may_have_changed_nothing_is_no_canary() {
        let has_passed = |name: Option<&str>, reboot| {
            let id = name.map(|name| format!("mxgjd2a4zyan9szh09sv6kyxp21zyv6h-{name}"));
            let target = id.map(|id| Release { id, ..Default::default() });
            let active = Some(Rollout { id: 1, waves: 2, target, reboot, ..Default::default() });
            let system = Some(ServiceStatus { active, ..Default::default() });
            is_past_canary(&StatusResponse { system, ..Default::default() }, Some(RolloutId(1)))
        };
        assert!(has_passed(Some("nixos-system-web"), None));
        assert!(has_passed(None, Some(Reboot { if_needed: false })));
        assert!(!has_passed(Some("deployinator-index.json"), None));
        assert!(!has_passed(None, Some(Reboot { if_needed: true })));
    }
}
