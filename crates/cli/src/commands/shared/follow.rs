//! Follows a rollout, for `watch` and `--wait`.

mod channel;
mod condition;
mod held;
mod probation;
mod release;
mod states;

use std::{collections::BTreeSet, time::Duration};

use api::{
    Exit, Step,
    v1::{
        Cursor, Ended, PartState, PushResponse, Rollout, RolloutWord, ServiceStatus,
        StatusResponse, watch_response::Item,
    },
};
use model::{RolloutId, ServiceName};

use self::channel::UnpushedRelease;
pub(crate) use self::{condition::IfDown, states::service_states};
use super::{reader, wait::POLL_INTERVAL, witness};
use crate::{
    args::{Until, Wait},
    commands::Context,
    failure::Failure,
};

#[derive(Clone)]
pub(crate) struct FollowOptions {
    pub(crate) service: ServiceName,
    /// `None` selects the active rollout, or else the last one.
    pub(crate) rollout: Option<RolloutId>,
    /// Selects the rollout by its release, which may not have been pushed yet.
    pub(crate) release: Option<String>,
    /// Show only events after this cursor.
    pub(crate) after: Option<Cursor>,
    pub(crate) until: Until,
    /// Whether to confirm meanwhile that the fleet's only host is still reachable (`--witness`).
    pub(crate) witness: bool,
    /// Whether to keep following if the output is closed.
    pub(crate) outlives_reader: bool,
    /// Whether the rollout is known to have ended before this command.
    pub(crate) has_ended: bool,
    pub(crate) if_down: IfDown,
}

impl FollowOptions {
    /// The command that resumes this watch.
    fn resume_command(&self) -> String {
        let release = self.release.as_ref().filter(|_| self.rollout.is_none());
        let release = release.map(|query| format!(" --release {query}")).unwrap_or_default();
        watch_command(&self.service, self.rollout)
            + &release
            + if self.until == Until::Stable { " --until stable" } else { "" }
            + if self.witness { " --witness" } else { "" }
    }
}

pub(crate) fn watch_command(service: &ServiceName, rollout: Option<RolloutId>) -> String {
    match rollout {
        Some(rollout) => format!("deployinator watch {rollout} --service {service}"),
        None => format!("deployinator watch --service {service}"),
    }
}

/// Follows a rollout until the `until` point, the timeout, Ctrl-C or the exit of the output's
/// reader. The rollout itself is not affected.
pub(crate) async fn follow(
    context: &mut Context,
    mut options: FollowOptions,
    limit: Option<Duration>,
) -> Result<u8, Failure> {
    let limit = limit.map(|limit| context.client.remaining(limit));
    let deadline = async {
        match limit {
            Some(limit) => tokio::time::sleep(limit).await,
            None => std::future::pending().await,
        }
    };
    let mut state = FollowState {
        has_timeout: limit.is_some(),
        no_agent: Some("no agent has answered".to_owned()),
        ..FollowState::default()
    };
    let witnessing = witness::serve(context.client.clone());
    let mut cause = "interrupted";
    let code = tokio::select! {
        never = witnessing, if options.witness => match never {},
        ended = follow_to_end(context, &mut options, &mut state) => {
            context.printer.end_live_view();
            return ended;
        }
        () = deadline => Exit::GaveUp,
        () = super::scratch::interrupted() => Exit::Interrupted,
        // With `--witness`, keep running even if the output is closed, or the host would roll back
        // its system.
        () = reader::closed_before_result(), if !options.witness && !options.outlives_reader => {
            cause = "the output was closed";
            Exit::Interrupted
        }
    };
    context.printer.end_live_view();
    let hint = format!("keep watching: `{}`", options.resume_command());
    let is_active =
        state.status.with_system().any(|it| it.active.is_some()) && options.release.is_none();
    let situation = match state.not_pushed.as_deref() {
        _ if state.awaits_probation => "the probation continues",
        Some(why) if !is_active => why,
        _ => "the rollout continues",
    };
    let (code, why) = match (code, state.no_quorum.or(state.no_agent)) {
        (Exit::GaveUp, Some(reason)) => {
            let why = format!("timed out, and the status is unknown: {reason}");
            (Exit::Unavailable, why)
        }
        (Exit::GaveUp, None) => (code, format!("timed out; {situation}")),
        _ => (code, format!("{cause}; {situation}")),
    };
    Err(Failure::new(code, format!("watch {}: {why}", options.service), Some(&hint)))
}

/// The observations so far. They are used to explain a timeout, and to check that a reported
/// success still holds.
#[derive(Default)]
struct FollowState {
    /// An explicit timeout replaces the default limit on waiting for a quorum.
    has_timeout: bool,
    /// Set while no agent is connected.
    no_agent: Option<String>,
    /// Set while the connected agent has no quorum.
    no_quorum: Option<String>,
    /// The last reason why the awaited rollout did not exist.
    not_pushed: Option<String>,
    /// The last status. An agent sends one just before the outcome.
    status: StatusResponse,
    /// The rollout was seen in progress, so the last status shows its result.
    was_active: bool,
    /// The services in which a wave has started.
    changed: BTreeSet<String>,
    /// The rollout that was named, or seen in progress. Its result is reported even if the
    /// service's release channel has since named another release.
    followed: Option<RolloutId>,
    awaits_probation: bool,
    /// The pushes whose probation was running in any status so far.
    seen_on_probation: BTreeSet<u64>,
}

impl FollowState {
    /// Prints why there is no rollout yet, if that has changed, and pauses.
    async fn wait_for_push(&mut self, context: &mut Context, service: &ServiceName, why: String) {
        if self.not_pushed.as_ref() != Some(&why) {
            context.printer.pending("", service.as_str(), &why);
            self.not_pushed = Some(why);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

enum StreamEnd {
    Outcome(Box<Ended>),
    /// The `until` point came first.
    Reached(Exit),
}

async fn follow_to_end(
    context: &mut Context,
    options: &mut FollowOptions,
    state: &mut FollowState,
) -> Result<u8, Failure> {
    let service = options.service.clone();
    if let Some(query) = &options.release {
        let Some(rollout) = release::wait_for_rollout(context, &service, query, state).await?
        else {
            options.if_down.check(state.status.with_system())?;
            context.printer.reached(None, &[service], "deployed");
            return Ok(Exit::Done.code());
        };
        (options.rollout, options.has_ended) =
            (Some(RolloutId(rollout.id)), rollout.ended_ms.is_some());
    }
    loop {
        let ended = match stream_until_done(context, options, state).await? {
            StreamEnd::Outcome(ended) => ended,
            StreamEnd::Reached(exit) => return Ok(exit.code()),
        };
        if ended.exit() == Exit::Done.code() {
            let service_status =
                state.status.service(service.as_str()).filter(|_| options.rollout.is_none());
            match service_status
                .and_then(|service_status| UnpushedRelease::after(service_status, ended.rollout))
            {
                Some(unpushed) if state.followed == Some(RolloutId(ended.rollout)) => {
                    context.printer.end_live_view();
                    unpushed.warn();
                }
                Some(unpushed) => {
                    let delay = unpushed.check_not_blocked()?;
                    options.after = state.status.cursor;
                    state.wait_for_push(context, &service, delay).await;
                    continue;
                }
                None => (),
            }
            // The awaited push may have arrived after the agent chose the rollout to report, but
            // before it sent the status. In that case watch again, to follow the newer
            // rollout.
            let has_newer = |service_status: &ServiceStatus| {
                ended.rollout
                    < service_status
                        .active
                        .as_ref()
                        .map_or(service_status.last_good_push, |it| it.id)
            };
            if state.not_pushed.take().is_some()
                && state.status.service(service.as_str()).is_some_and(has_newer)
            {
                continue;
            }
            // Check only the services that this rollout has not just changed. The hosts of the
            // others have passed their soak, and their status reports may lag behind.
            let is_unchanged =
                |it: &&ServiceStatus| options.has_ended || !state.changed.contains(&it.service);
            context.printer.erase_live_view();
            context.printer.end_live_view();
            options.if_down.check(state.status.with_system().filter(is_unchanged))?;
            if state.was_active || options.outlives_reader {
                let changed = state.status.services.iter().filter(|it| !is_unchanged(it));
                let changed: Vec<_> = changed.collect();
                context.printer.completed(&changed);
                changed.into_iter().for_each(warn_of_probe);
                for service in &state.status.services {
                    context.printer.warn_of_excluded_hosts(service);
                }
            } else {
                context.printer.completed_earlier(&state.status.services);
            }
            if options.release.is_some() && options.has_ended {
                state
                    .status
                    .service(service.as_str())
                    .map_or(Ok(()), release::check_no_failed_release)?;
            }
        }
        return probation::follow(context, options, state, &ended).await;
    }
}

/// All hosts run the same release, so one host's warning stands for all.
fn warn_of_probe(service: &ServiceStatus) {
    let mut hosts = service.hosts.iter().filter(|host| host.is_included());
    if let Some(warning) = hosts.find_map(|host| host.health.as_ref()?.probe_warning.as_ref()) {
        crate::render::warn(&format!("the probe of {}: {warning}", service.service));
    }
}

async fn stream_until_done(
    context: &mut Context,
    options: &FollowOptions,
    state: &mut FollowState,
) -> Result<StreamEnd, Failure> {
    let watch = context.client.watch(&options.service, options.rollout, options.after);
    let mut watch = if state.has_timeout { watch.without_timeout() } else { watch };
    let service = &options.service;
    let mut rollout = options.rollout;
    let mut held_snapshots = 0;
    let mut is_replay = rollout.is_some() && !options.outlives_reader;
    while let Some(step) = watch.next().await? {
        let mut soaked = false;
        if let Step::Item(_) = step {
            state.no_agent = None;
        }
        match step {
            Step::Item(Item::Event(event)) => {
                context.printer.rollout_event(&event, rollout);
                state.changed.extend(event.service.filter(|_| event.kind == "wave_started"));
            }
            Step::Item(Item::Gap(gap)) => context.printer.gap(&gap),
            Step::Item(Item::Picture(mut snapshot)) => {
                is_replay &= !snapshot.stale && !is_open(&snapshot, rollout);
                context.printer.live_status(&snapshot, is_replay);
                state.status = snapshot.clone();
                state.seen_on_probation.extend(probation::running_in(&snapshot));
                rollout = rollout.or_else(|| active_rollout(&snapshot, service));
                state.was_active |=
                    rollout.is_some() && rollout == active_rollout(&snapshot, service);
                if !snapshot.stale {
                    state.no_quorum = None;
                    soaked = is_past_canary(&snapshot, rollout);
                    if options.until == Until::Held {
                        held::add_blockers(&context.client, &mut snapshot, rollout).await;
                    }
                    let holds = held::holds_of(&snapshot, rollout);
                    held_snapshots =
                        if held::needs_person(&holds) { held_snapshots + 1 } else { 0 };
                    // Wait for a second snapshot: the first may still have holds from before an
                    // approval or a thaw.
                    if let Some(id) =
                        rollout.filter(|_| options.until == Until::Held && held_snapshots > 1)
                    {
                        context.printer.held(service, id, &holds, &watch_command(service, rollout));
                        return Ok(StreamEnd::Reached(Exit::Halted));
                    }
                    if !is_replay && (options.until != Until::Held || held_snapshots == 0) {
                        context.printer.gate_holds(&holds);
                        context.printer.blockers(&holds);
                    }
                    context.printer.rollout_status(&snapshot, rollout);
                }
            }
            Step::Item(Item::Ended(ended)) => {
                if rollout.is_none() {
                    // The rollout was never seen active, so its events are old.
                    state.changed.clear();
                }
                state.followed = rollout;
                return Ok(StreamEnd::Outcome(ended.into()));
            }
            Step::Lost(attempt) => {
                context.printer.connection_lost(&attempt);
                state.no_agent = Some(format!("{}: {}", attempt.address, attempt.reason));
            }
            Step::Waiting(notice) => {
                context.printer.status_unavailable(&notice);
                state.no_quorum = Some(notice.reason);
            }
        }
        if soaked && options.until == Until::Canary {
            context.printer.canary(service, rollout, &watch_command(service, rollout));
            return Ok(StreamEnd::Reached(Exit::Done));
        }
    }
    let next = format!("check its state: `deployinator status --service {service}`");
    Err(Failure::unavailable(
        format!("watch {service}: the stream ended before the rollout did"),
        &next,
    ))
}

fn is_open(status: &StatusResponse, rollout: Option<RolloutId>) -> bool {
    let mut open = status.with_system().flat_map(|it| it.active.iter().chain(&it.next));
    open.any(|it| rollout == Some(RolloutId(it.id)) || rollout == Some(it.watched_id()))
}

fn active_rollout(status: &StatusResponse, service: &ServiceName) -> Option<RolloutId> {
    status.service(service.as_str())?.active.as_ref().map(Rollout::watched_id)
}

/// Whether the first wave has soaked and the rollout is continuing. The soak event is not enough: a
/// rollout that has since ended, halted or rolled back has that event too, and must return its own
/// exit code.
///
/// For a joint push, the status contains all its services, and each must have passed.
fn is_past_canary(status: &StatusResponse, rollout: Option<RolloutId>) -> bool {
    let has_passed = |service: &ServiceStatus| {
        let Some(active) = service.active.as_ref().filter(|it| Some(RolloutId(it.id)) == rollout)
        else {
            return false;
        };
        // Treat an unknown phase from a newer agent as still in progress.
        let is_rolling =
            matches!(active.phase_kind(), RolloutWord::Rolling | RolloutWord::Unspecified);
        // A service with a single wave has no wave soak, and waits for the later services.
        let has_updated_all = active.joint.last().is_some_and(|last| *last != service.service)
            && active
                .parts
                .iter()
                .all(|part| matches!(part.state(), PartState::Changed | PartState::Dropped));
        let has_hold = |prefix| {
            service
                .holds
                .iter()
                .any(|it| it.rollout == Some(active.id) && it.name.starts_with(prefix))
        };
        // Alarms are evaluated after a wave's soak, together with the next wave's gates. So a gate
        // hold shows that the alarms have been evaluated.
        let alarms_passed = service.effective_policy().alarms.is_empty() || has_hold("gate_");
        let has_soaked =
            active.waves > 1 || (active.waves == 1 && active.wave_soaked && alarms_passed);
        is_rolling
            && !may_skip_first_wave(active)
            && !has_hold("alarm_")
            && (has_soaked || has_updated_all)
    };
    status.with_system().next().is_some() && status.with_system().all(has_passed)
}

/// Whether the first wave can pass without changing any host, and so proves nothing.
fn may_skip_first_wave(rollout: &Rollout) -> bool {
    let target = rollout.target.as_ref().and_then(|target| target.id.parse().ok());
    rollout.reboot.is_some_and(|it| it.if_needed)
        || target.is_some_and(|id| nixstore::Index::is_index(&id))
}

/// Prints the accepted rollout, and follows it as far as `wait` specifies.
pub(crate) async fn report_and_follow(
    context: &mut Context,
    services: &[ServiceName],
    pushed: PushResponse,
    wait: &Wait,
    if_down: IfDown,
) -> Result<u8, Failure> {
    let service = services[0].clone();
    let until = wait.until();
    let ended =
        if pushed.joined { status_if_ended(context, services, &pushed).await } else { None };
    // A push joins the existing rollout of the same release. JSON output treats such a rollout like
    // any other, and includes all its events.
    let end_cursor = ended.as_ref().filter(|_| !context.json).and_then(|status| status.cursor);
    match end_cursor {
        Some(_) => {
            services.iter().for_each(|service| context.printer.already_deployed(service, &pushed));
        }
        None => context.printer.rollout_started(services, &pushed, until.is_some()),
    }
    for service in services.iter().filter(|_| ended.is_some()) {
        let names = super::secrets::staged(&context.client, service).await.join(", ");
        if !names.is_empty() {
            crate::render::warn(&format!(
                "{names} stays staged for a new release. To restart with it now: `deployinator secrets apply --service {service}`"
            ));
        }
    }
    let Some(until) = until else {
        return IfDown::Warn
            .check(services.iter().filter_map(|it| ended.as_ref()?.service(it.as_str())))
            .map(|()| 0);
    };
    // For a joined rollout, show all retained events, or only the outcome if it has already ended.
    let options = FollowOptions {
        service,
        rollout: Some(RolloutId(pushed.rollout)),
        after: end_cursor.or(pushed.after),
        until,
        witness: wait.witness,
        // Scripts rely on a deployment having ended when its command does, whatever they do with
        // the output.
        outlives_reader: true,
        release: None,
        has_ended: ended.is_some(),
        if_down,
    };
    follow(context, options, wait.timeout).await
}

/// Returns the status if the joined rollout has ended, which means that all hosts have the release.
async fn status_if_ended(
    context: &Context,
    services: &[ServiceName],
    pushed: &PushResponse,
) -> Option<StatusResponse> {
    let only = services.first().filter(|_| services.len() == 1);
    let status = context.client.status(only).await.ok().filter(|status| !status.stale)?;
    let service_status = status.service(services[0].as_str())?;
    let mut in_progress = service_status.active.iter().chain(&service_status.next);
    in_progress.all(|rollout| rollout.id != pushed.rollout).then_some(status)
}

#[cfg(test)]
mod tests {
    use api::v1::{Reboot, Release};

    use super::*;

    #[test]
    fn possibly_no_op_wave_does_not_count_as_canary() {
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
