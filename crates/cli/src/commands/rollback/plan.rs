//! Decides what `rollback` does, from a service's status and history.

use api::{
    Exit,
    v1::{HistoryResponse, HostStatus, Release, Rollout, RolloutKind, RolloutWord, ServiceStatus},
};
use model::{RolloutId, ServiceName};

use super::target::{Target, choose_target, is_rollback};
use crate::{commands::shared::lookup, failure::Failure, render::short};

/// The input for planning a rollback.
#[derive(Clone, Copy)]
pub(super) struct ServiceView<'a> {
    pub(super) service: &'a ServiceName,
    pub(super) now: Option<&'a ServiceStatus>,
    pub(super) history: &'a HistoryResponse,
}

#[derive(Debug, PartialEq)]
pub(super) enum Plan<'a> {
    /// Do nothing: the service no longer runs this release.
    AlreadyLeft(&'a Release),
    /// Follow this rollout, which already has the requested effect.
    Join(&'a Rollout),
    /// Abort this rollout.
    Abort(&'a Rollout),
    /// Start a new rollout.
    Start(Target),
}

impl<'a> ServiceView<'a> {
    pub(super) fn active(self) -> Option<&'a Rollout> {
        self.now?.active.as_ref()
    }

    pub(super) fn is_held_at_gate(self, rollout: &Rollout) -> bool {
        let mut holds = self.now.into_iter().flat_map(|now| &now.holds);
        holds
            .any(|hold| hold.rollout == Some(rollout.id) && hold.gate.is_some() && hold.name != "alarm_watch")
    }

    /// The active rollout, unless it is held before its first wave and a rollback would drop it.
    pub(super) fn running(self) -> Option<&'a Rollout> {
        self.active().filter(|_| self.droppable_rollout().is_none())
    }

    /// The release that a plain `rollback` replaces.
    pub(super) fn current_release(self) -> Option<&'a Release> {
        self.running().map_or(self.now?.completed.as_ref(), |active| active.target.as_ref())
    }

    pub(super) fn plan(self, to: Option<&str>, from: Option<&str>) -> Result<Plan<'a>, Failure> {
        match (from, to, self.running()) {
            (Some(from), ..) => self.plan_from(from, to),
            // A second request would abort this rollback, and restore the release that it is replacing.
            (None, None, Some(active)) if is_rollback(active) => Ok(Plan::Join(active)),
            (None, None, Some(active)) => Ok(Plan::Abort(active)),
            (None, ..) => Ok(Plan::Start(choose_target(self.service, self.now, self.history, to)?)),
        }
    }

    /// Resolves the value of `--from`.
    pub(super) fn resolve_from(self, typed: &str) -> Result<&'a Release, Failure> {
        let Self { service, now, history } = self;
        let action = format!("roll back {service}");
        let hint = format!("list past releases: `deployinator history {service}`");
        let named = lookup::known_releases(now, history, typed, &action, &hint)?;
        // If a git revision has several builds, prefer the deployed one.
        let running =
            now.into_iter().flat_map(|now| now.hosts.iter().filter_map(|host| host.current.as_ref()));
        let mut in_use = self.current_release().into_iter().chain(running);
        Ok(in_use.find(|used| named.iter().any(|release| release.id == used.id)).unwrap_or(named[0]))
    }

    fn plan_from(self, typed: &str, to: Option<&str>) -> Result<Plan<'a>, Failure> {
        let Self { service, now, history } = self;
        let action = format!("roll back {service}");
        let from = self.resolve_from(typed)?;
        let is_from = |release: Option<&Release>| release.is_some_and(|release| release.id == from.id);
        let refuse = |why: String, next: String| {
            Err(Failure::new(Exit::Rejected, format!("{action}: {why}"), Some(&next)))
        };
        if let Some(next) = now.and_then(|now| now.next.as_ref()).filter(|next| is_from(next.target.as_ref()))
        {
            let why = format!("{} has not started: it is queued as {}", short(&from.id), RolloutId(next.id));
            return refuse(why, format!("replace it: `deployinator rollback {service} --to RELEASE`"));
        }
        let runs_from = |host: &HostStatus| {
            let is_updating_to_it = host.change.as_ref().is_some_and(|change| is_from(change.to.as_ref()));
            host.parked.is_none()
                && host.excluded.is_none()
                && (is_from(host.current.as_ref()) || is_updating_to_it)
        };
        let still_runs = now.is_some_and(|now| now.hosts.iter().any(runs_from));
        let completed = now.and_then(|now| now.completed.as_ref());
        let drops_waiting = is_from(completed) && self.droppable_rollout().is_some();
        match self.active() {
            Some(active) if !is_from(active.target.as_ref()) && !drops_waiting => {
                // If the active rollout fails, the service returns to its previous release.
                let may_return = !active.is_undo() && is_from(active.before.as_ref());
                match to {
                    _ if !still_runs && !may_return => Ok(Plan::AlreadyLeft(from)),
                    Some(_) => Ok(Plan::Start(choose_target(service, now, history, to)?)),
                    None if active.paused.is_some() || active.phase_word() == RolloutWord::Halted => {
                        let why = format!(
                            "{} would replace {}, but is paused or halted",
                            RolloutId(active.id),
                            short(&from.id)
                        );
                        refuse(why, format!("see why: `deployinator status {service}`"))
                    }
                    // Do not join the active rollout: a gate can hold it for days, whereas a rollback ignores gates.
                    None if self.is_held_at_gate(active) => {
                        let why = format!(
                            "{} would replace {}, but is held at a gate",
                            RolloutId(active.id),
                            short(&from.id)
                        );
                        refuse(why, format!("add --to, or first abort it: `deployinator abort {service}`"))
                    }
                    None => Ok(Plan::Join(active)),
                }
            }
            Some(active) if is_rollback(active) && !is_from(completed) && to.is_none() => {
                let why = format!("{} is already rolling back to {}", RolloutId(active.id), short(&from.id));
                refuse(
                    why,
                    format!(
                        "wait for it to finish, or name a target: \
                         `deployinator rollback {service} --to RELEASE`"
                    ),
                )
            }
            Some(active) if !is_from(completed) && to.is_none() => Ok(Plan::Abort(active)),
            None if !is_from(completed) && !still_runs => Ok(Plan::AlreadyLeft(from)),
            // Only some hosts run the release, after `abort --leave` or a failed rollback.
            None if !is_from(completed) && to.is_none() => Ok(Plan::Start(Target {
                from: Some(from.id.clone()),
                to: completed.cloned(),
                is_default: completed.is_none(),
            })),
            _ => Ok(Plan::Start(choose_target(service, now, history, to)?)),
        }
    }

    pub(super) fn describe(self, plan: &Plan) -> Vec<String> {
        let service = self.service;
        match plan {
            Plan::AlreadyLeft(from) => {
                vec![format!(
                    "{service} has already left {} and is on {}: nothing to do",
                    short(&from.id),
                    name(self.current_release())
                )]
            }
            Plan::Join(active) => vec![self.describe_join(active)],
            Plan::Abort(active) if active.reboot.is_some() => {
                vec![format!("aborting the reboot {}; the hosts keep their system", RolloutId(active.id))]
            }
            Plan::Abort(active) if self.is_held_at_start(active) => vec![format!(
                "aborting {}, which waits at a gate: {service} stays on {}. To leave that release too, roll back again",
                RolloutId(active.id),
                name(active.before.as_ref())
            )],
            Plan::Abort(active) => {
                let to = name(active.before.as_ref());
                let of = if active.joint.is_empty() {
                    String::new()
                } else {
                    format!(" for {}", active.joint.join(", "))
                };
                vec![format!(
                    "aborting {}, which is in progress{of}: {service} rolls back to {to}",
                    RolloutId(active.id)
                )]
            }
            Plan::Start(Target { from, to, .. }) => {
                let waiting = self.droppable_rollout();
                let from =
                    waiting.map_or(from.clone(), |it| it.before.as_ref().map(|before| before.id.clone()));
                let to = to.as_ref().filter(|to| from.as_ref() != Some(&to.id));
                let from = from.as_ref().map(|from| format!(" from {from}")).unwrap_or_default();
                to.map(|to| format!("{service} rolls back{from} to {}", to.id)).into_iter().collect()
            }
        }
    }

    /// Returns a warning if the plan drops a held rollout.
    pub(super) fn drop_warning(self, plan: &Plan) -> Option<String> {
        let held =
            self.droppable_rollout().filter(|_| matches!(plan, Plan::Start(Target { to: Some(_), .. })))?;
        let (id, release) = (RolloutId(held.id), name(held.target.as_ref()));
        let services = if held.joint.is_empty() { self.service.to_string() } else { held.joint.join(", ") };
        Some(format!("dropping {id} ({release}) of {services}, which is held and has changed no host"))
    }

    fn describe_join(self, active: &Rollout) -> String {
        let (service, to) = (self.service, name(active.target.as_ref()));
        let back = if is_rollback(active) { " back" } else { "" };
        let mut text = format!("{} is already moving {service}{back} to {to}", RolloutId(active.id));
        if let Some(next) = self.now.and_then(|now| now.next.as_ref()) {
            text += &format!("; then {} moves it to {}", RolloutId(next.id), name(next.target.as_ref()));
            if active.target.is_some() {
                text += &format!("; to prevent that: `deployinator rollback {service} --to {to}`");
            }
        }
        text
    }

    /// Returns a notice if the last push was already rolled back. A plain `rollback` then goes back one release further
    /// than the caller may expect.
    pub(super) fn already_rolled_back_notice(self) -> Option<String> {
        let waiting = self.droppable_rollout().map(|it| it.id);
        let mut rollouts =
            self.history.rollouts.iter().filter(|it| !it.is_undo() && Some(it.id) != waiting);
        let last =
            rollouts.next().filter(|last| last.exit_code() == Some(1) && last.kind() == RolloutKind::Push)?;
        let (service, failed, present) =
            (self.service, name(last.target.as_ref()), name(self.current_release()));
        self.now.filter(|now| self.running().is_none() && !now.mixed && now.completed.is_some())?;
        Some(format!(
            "already rolled back: {} to {failed} did not complete, and {service} is on {present}. This \
             command goes back one more release. To avoid that in scripts, name the failed \
             release: `deployinator rollback {service} --from {failed}`",
            RolloutId(last.id)
        ))
    }
}

impl Plan<'_> {
    /// The release that the service runs afterwards.
    pub(super) fn target(&self) -> Option<&Release> {
        match self {
            Plan::AlreadyLeft(_) => None,
            Plan::Join(active) => active.target.as_ref(),
            Plan::Abort(active) => active.before.as_ref(),
            Plan::Start(chosen) => chosen.to.as_ref(),
        }
    }

    /// The value of `action` in JSON output.
    pub(super) fn word(&self) -> &'static str {
        match self {
            Plan::AlreadyLeft(_) => "nothing",
            Plan::Join(_) => "join",
            Plan::Abort(_) => "abort",
            Plan::Start(_) => "roll_back",
        }
    }
}

fn name(release: Option<&Release>) -> String {
    release.map_or_else(|| "no release".to_owned(), |release| short(&release.id))
}

#[cfg(test)]
mod tests {
    use super::{super::target::tests::history, *};

    fn release(id: &str) -> Option<Release> {
        Some(Release { id: id.into(), ..Release::default() })
    }

    /// Plans `--from` after r1 and r2 have completed, given each host's release and the active rollout.
    fn plan_from(from: &str, hosts: &str, active: Option<(RolloutKind, &str)>) -> String {
        let mut history = history("r1 r2");
        let active = active.map(|(kind, to)| Rollout {
            id: 9,
            kind: kind.into(),
            target: release(to),
            before: release("r2"),
            ..Rollout::default()
        });
        history.rollouts.splice(..0, active.clone());
        let hosts =
            hosts.split(' ').map(|id| HostStatus { current: release(id), ..HostStatus::default() }).collect();
        let now = ServiceStatus { completed: release("r2"), active, hosts, ..ServiceStatus::default() };
        let view = ServiceView { service: &"web".parse().unwrap(), now: Some(&now), history: &history };
        match view.plan(None, Some(from)) {
            Ok(plan) => format!("{} {}", plan.word(), name(plan.target())),
            Err(failure) => failure.text,
        }
    }

    #[test]
    fn a_plain_rollback_passes_only_a_held_push_that_has_changed_nothing() {
        let is_default = |gate: Option<&str>, waves, running| {
            let active =
                Rollout { id: 9, target: release("r4"), before: release("r2"), waves, ..Rollout::default() };
            let now = ServiceStatus {
                completed: release("r2"),
                active: Some(active),
                hosts: vec![HostStatus { current: release(running), ..HostStatus::default() }],
                holds: vec![api::v1::Hold {
                    rollout: Some(9),
                    name: gate.unwrap_or_default().into(),
                    gate: gate.map(Into::into),
                    ..Default::default()
                }],
                ..ServiceStatus::default()
            };
            let view =
                ServiceView { service: &"web".parse().unwrap(), now: Some(&now), history: &history("r1 r2") };
            let plan = view.plan(None, None).unwrap();
            format!("{} {}", plan.word(), name(plan.target()))
        };
        assert_eq!(is_default(Some("night"), 0, "r2"), "roll_back r1");
        assert_eq!(is_default(Some("alarm_watch"), 0, "r2"), "abort r2");
        assert_eq!(is_default(None, 0, "r2"), "abort r2");
        assert_eq!(is_default(Some("night"), 1, "r2"), "abort r2");
        assert_eq!(is_default(Some("night"), 0, "r3"), "abort r2", "an earlier canary is left");
    }

    #[test]
    fn from_leaves_only_the_release_that_it_names() {
        use RolloutKind::{Push, Restart, Rollback};
        assert_eq!(plan_from("r2", "r2 r2", None), "roll_back r1");
        assert_eq!(plan_from("r1", "r2 r2", None), "nothing no release");
        assert_eq!(plan_from("r3", "r3 r2", None), "roll_back r2", "a mixed fleet has not left it");
        assert_eq!(plan_from("r3", "r3 r2", Some((Push, "r3"))), "abort r2");
        assert_eq!(plan_from("r2", "r3 r3", Some((Push, "r3"))), "join r3");
        assert_eq!(plan_from("r1", "r3 r2", Some((Push, "r3"))), "nothing no release");
        assert_eq!(plan_from("r2", "r1 r2", Some((Rollback, "r1"))), "join r1");
        assert_eq!(plan_from("r2", "r2 r2", Some((Restart, "r2"))), "roll_back r1");
        assert!(
            plan_from("r1", "r1 r2", Some((Rollback, "r1"))).contains("r9 is already rolling back to r1")
        );
        assert!(plan_from("x", "r2 r2", None).contains("no release matches"));
    }
}
