//! Records accepted requests, and checks rights and manual quarantines.

use model::{
    ReleaseId, RolloutId, ServiceName,
    fleet::{Act, Ban, EventKind, Operator, Outcome, Reply, Request, Revert, Rights, RolloutKind, Service},
    policy::FREEZE,
};

use super::{Applied, Gates, Verdict, new_events, require};
use crate::gates::is_manual;

fn person(by: &Operator) -> Option<String> {
    by.caller.as_ref().map(|caller| caller.name.clone())
}

impl Gates {
    pub(super) fn check_request(&mut self, applied: &Applied<'_>) -> Verdict {
        let Applied { command, act, reply, .. } = applied;
        if matches!(reply, Reply::Refused(refusal) if refusal.is_denial()) {
            self.hit("not allowed");
        }
        if !matches!(
            act,
            Act::Freeze { .. } | Act::Thaw { .. } | Act::Ban { .. } | Act::LiftBan { .. } | Act::Ask { .. }
        ) || matches!(reply, Reply::Refused(_))
            || !self.record.requests.insert((command.proposer.clone(), command.sequence))
        {
            return Ok(());
        }
        let Act::Ask { service: name, by, request } = act else {
            self.note_fleet_act(applied);
            return Ok(());
        };
        let before = &applied.before.services[name];
        let after = &applied.after.services[name];
        if before.policy != after.policy {
            if let Some(id) = before.active {
                self.hit("gates change in a rollout");
                let kept = || after.policy.alarms.iter().filter(|alarm| before.policy.alarms.contains(alarm));
                self.record.entry(name, id).guards.retain(|guard| kept().any(|alarm| alarm.name == *guard));
            }
            require(!before.policy.is_gated() || by.rights == Rights::ALL, "P19", || {
                format!("the gates of {name} are replaced with {:?}", by.rights)
            })?;
        }
        let is_quarantined = |release: &ReleaseId| {
            require(after.quarantine.contains_key(release), "P6", || {
                format!("{request:?} leaves {release} usable")
            })
        };
        match request {
            Request::Approve { rollout, .. } => self.note_approvals(applied, name, *rollout, by),
            Request::OpenGate { rollout, gate } => {
                self.hit("overridden");
                self.record.entry(name, *rollout).overridden.insert(gate.clone());
            }
            Request::Revert(revert) => self.check_revert(applied, name, revert, by)?,
            Request::Push { .. } | Request::Follow(_) => self.note_push(applied, name, by),
            Request::Quarantine { release } => is_quarantined(release)?,
            Request::RollbackAndQuarantine if let Some(release) = pushed_release(before) => {
                is_quarantined(release)?;
            }
            Request::RollbackAndQuarantine if let Some(id) = after.active => {
                self.record.entry(name, id).quarantines = before.last_completed().map(|it| it.id.clone());
            }
            _ => (),
        }
        Ok(())
    }

    fn note_fleet_act(&mut self, applied: &Applied<'_>) {
        match applied.act {
            Act::Freeze { .. } => self.record.is_frozen = true,
            Act::Thaw { .. } => {
                self.record.is_frozen = false;
                self.record.rollouts.values_mut().for_each(|it| it.overridden.retain(|name| name != FREEZE));
            }
            Act::Ban { ban: Ban::Person(person), .. } => {
                self.record.banned.insert(person.clone());
                let gates =
                    self.record.rollouts.values_mut().flat_map(|record| record.approvers.values_mut());
                if gates.filter_map(|approvers| approvers.remove(&Some(person.clone()))).count() > 0 {
                    self.hit("approver banned");
                }
            }
            Act::LiftBan { ban: Ban::Person(person), .. } => {
                self.record.banned.retain(|other| other != person);
            }
            _ => (),
        }
    }

    /// Joining a push counts as pushing.
    fn note_push(&mut self, applied: &Applied<'_>, name: &ServiceName, by: &Operator) {
        let rollouts = &applied.after.services[name].rollouts;
        match applied.reply {
            Reply::Accepted(id) if rollouts[id].kind == RolloutKind::Rollback => {
                self.hit("rollback as a push");
            }
            Reply::Joined(id) if rollouts[id].outcome().is_none() => {
                for service in rollouts[id].joint.iter().chain([name]) {
                    let record = self.record.entry(service, *id);
                    record.pushers.extend(person(by));
                    for approvers in record.approvers.values_mut() {
                        approvers.entry(person(by)).and_modify(|is_independent| *is_independent = false);
                    }
                }
            }
            _ => (),
        }
    }

    fn check_revert(
        &mut self,
        applied: &Applied<'_>,
        first: &ServiceName,
        revert: &Revert,
        by: &Operator,
    ) -> Verdict {
        self.hit(match revert {
            Revert { quarantine: true, .. } => "rollback with quarantine",
            Revert { from: Some(_), .. } => "rollback from",
            Revert { to: Some(_), .. } => "rollback to",
            _ => "plain rollback",
        });
        require(!revert.quarantine || by.rights.is_operator, "P6", || {
            "a deployer quarantines a release".into()
        })?;
        for name in revert.also.iter().chain([first]) {
            let before = &applied.before.services[name];
            let after = &applied.after.services[name];
            if before.rollouts.values().next_back().is_some_and(|last| !last.has_canary()) {
                self.hit("repeated rollback");
            }
            let rollout = match applied.reply {
                Reply::Accepted(id) | Reply::Joined(id) => after.rollouts.get(id),
                _ => None,
            };
            if revert.to.is_some() && rollout.is_some_and(|rollout| rollout.has_canary()) {
                self.note_push(applied, name, by);
            }
            let current = before.last_completed().map(|release| &release.id);
            let started = before.active().filter(|active| !active.has_changed_no_host());
            let deployed = started.and_then(|active| active.target.as_ref());
            let bad = revert.from.as_ref().or(deployed.map(|release| &release.id)).or(current);
            match (bad.filter(|_| revert.quarantine), rollout) {
                (Some(bad), Some(rollout)) if Some(bad) == current => {
                    self.record.entry(name, rollout.id).quarantines = Some(bad.clone());
                }
                (Some(bad), _) => require(after.quarantine.contains_key(bad), "P6", || {
                    format!("{revert:?} leaves {bad} usable")
                })?,
                (None, _) => (),
            }
        }
        Ok(())
    }

    /// An approval counts for the gates that the history shows to its approver.
    fn note_approvals(&mut self, applied: &Applied<'_>, name: &ServiceName, id: RolloutId, by: &Operator) {
        let rollouts = &applied.after.services[name].rollouts;
        let own = &rollouts[&id];
        let mut pushes = rollouts.values().filter(|it| {
            it.id == id || [it.kind, own.kind] == [RolloutKind::Push; 2] && it.target == own.target
        });
        if person(by).is_some_and(|person| self.record.banned.contains(&person)) {
            return;
        }
        let is_independent = person(by).is_some_and(|approver| {
            pushes.all(|push| {
                person(&push.by) != person(by) && !self.record.of(push).pushers.contains(&approver)
            })
        });
        for event in new_events(applied.after) {
            if let EventKind::Asked { what, .. } = &event.kind
                && let Some(gate) = what.strip_prefix("approve gate ")
            {
                self.hit("approved");
                let approvers = self.record.entry(name, id).approvers.entry(gate.into()).or_default();
                approvers.insert(person(by), is_independent);
            }
        }
    }

    /// A completed rollout quarantines a release if a person has asked for that, and only then.
    pub(super) fn check_quarantines(&mut self, applied: &Applied<'_>) -> Verdict {
        for event in new_events(applied.after) {
            if matches!(&event.kind, EventKind::Quarantined { reason, .. } if is_manual(reason)) {
                self.hit("quarantined by a person");
            }
            if let (EventKind::RolloutEnded { outcome: Outcome::Superseded { by } }, Some(name), Some(id)) =
                (&event.kind, &event.service, event.rollout)
                && let Some(bad) = self.record.entry(name, id).quarantines.take()
                && applied.after.services[name].rollouts[by]
                    .target
                    .as_ref()
                    .is_some_and(|target| target.id != bad)
            {
                self.record.entry(name, *by).quarantines = Some(bad);
            }
            let (EventKind::RolloutEnded { outcome: Outcome::Completed }, Some(name), Some(id)) =
                (&event.kind, &event.service, event.rollout)
            else {
                continue;
            };
            let before = &applied.before.services[name].quarantine;
            let added = applied.after.services[name].quarantine.keys().find(|it| !before.contains_key(*it));
            let current = applied.after.services[name].last_completed().map(|release| &release.id);
            let queued = applied.before.services[name].next.and_then(|next| {
                self.record.entry(name, next).quarantines.take_if(|bad| Some(&*bad) != current)
            });
            let wanted = self.record.entry(name, id).quarantines.as_ref().or(queued.as_ref());
            require(added == wanted, "P6", || format!("{id} quarantines {added:?} instead of {wanted:?}"))?;
        }
        Ok(())
    }
}

/// The release that is being rolled out, or whose rollout is being undone.
fn pushed_release(service: &Service) -> Option<&ReleaseId> {
    let active = service.active()?;
    let target = match active.kind {
        RolloutKind::Rollback => return None,
        RolloutKind::RollbackOf { rollout, .. } => &service.rollouts[&rollout].target,
        RolloutKind::Push | RolloutKind::Restart => &active.target,
    };
    target.as_ref().map(|target| &target.id)
}
