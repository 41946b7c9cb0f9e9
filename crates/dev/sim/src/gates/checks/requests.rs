//! Records accepted requests, and checks rights and manual quarantines.

use model::{
    ReleaseId, RolloutId, ServiceName,
    fleet::{
        Ban, EventKind, Mutation, Operator, Outcome, Reply, Request, Revert, Rights, RolloutKind,
        Service,
    },
    policy::FREEZE,
};

use super::{AppliedEntry, Gates, Verdict, new_events, require};
use crate::gates::is_manual;

fn caller_name(by: &Operator) -> Option<String> {
    by.caller.as_ref().map(|caller| caller.name.clone())
}

impl Gates {
    pub(super) fn check_request(&mut self, applied: &AppliedEntry<'_>) -> Verdict {
        let AppliedEntry { command, mutation, reply, .. } = applied;
        if matches!(reply, Reply::Refused(refusal) if refusal.is_denial()) {
            self.hit("not allowed");
        }
        if !matches!(
            mutation,
            Mutation::Freeze { .. }
                | Mutation::Thaw { .. }
                | Mutation::Ban { .. }
                | Mutation::LiftBan { .. }
                | Mutation::Request { .. }
        ) || matches!(reply, Reply::Refused(_))
            || !self.record.requests.insert((command.proposer.clone(), command.sequence))
        {
            return Ok(());
        }
        let Mutation::Request { service: name, by, request } = mutation else {
            self.record_fleet_mutation(applied);
            return Ok(());
        };
        let Some(before) = applied.before.services.get(name) else { return Ok(()) };
        let after = &applied.after.services[name];
        if before.policy != after.policy {
            if let Some(id) = before.active_id() {
                self.hit("gates change in a rollout");
                let unchanged_alarms = || {
                    after.policy.alarms.iter().filter(|alarm| before.policy.alarms.contains(alarm))
                };
                self.record
                    .entry(name, id)
                    .armed_alarms
                    .retain(|armed| unchanged_alarms().any(|alarm| alarm.name == *armed));
            }
            require(!before.policy.is_gated() || by.rights == Rights::ALL, "P19", || {
                format!("the gates of {name} are replaced with {:?}", by.rights)
            })?;
        }
        let require_quarantined = |release: &ReleaseId| {
            require(after.quarantine().contains_key(release), "P6", || {
                format!("{request:?} leaves {release} usable")
            })
        };
        match request {
            Request::Approve { rollout, .. } => self.record_approvals(applied, name, *rollout, by),
            Request::OpenGate { rollout, gate } => {
                self.hit("overridden");
                self.record.entry(name, *rollout).overridden.insert(gate.clone());
            }
            Request::Revert(revert) => self.check_revert(applied, name, revert, by)?,
            Request::Push { .. } | Request::Follow(_) => self.record_push(applied, name, by),
            Request::Quarantine { release } => require_quarantined(release)?,
            Request::RollbackAndQuarantine if let Some(release) = pushed_release(before) => {
                require_quarantined(release)?;
            }
            Request::RollbackAndQuarantine if let Some(id) = after.active_id() => {
                self.record.entry(name, id).pending_quarantine =
                    before.last_completed().map(|it| it.id.clone());
            }
            _ => (),
        }
        Ok(())
    }

    fn record_fleet_mutation(&mut self, applied: &AppliedEntry<'_>) {
        match applied.mutation {
            Mutation::Freeze { .. } => self.record.is_frozen = true,
            Mutation::Thaw { .. } => {
                self.record.is_frozen = false;
                self.record
                    .rollouts
                    .values_mut()
                    .for_each(|it| it.overridden.retain(|name| name != FREEZE));
            }
            Mutation::Ban { ban: Ban::Person(person), .. } => {
                self.record.banned.insert(person.clone());
                let gates = self
                    .record
                    .rollouts
                    .values_mut()
                    .flat_map(|record| record.approvers.values_mut());
                if gates.filter_map(|approvers| approvers.remove(&Some(person.clone()))).count() > 0
                {
                    self.hit("approver banned");
                }
            }
            Mutation::LiftBan { ban: Ban::Person(person), .. } => {
                self.record.banned.retain(|other| other != person);
            }
            _ => (),
        }
    }

    /// Records a push. A caller whose push joins an existing rollout counts as one of its pushers,
    /// and so is no longer an independent approver.
    fn record_push(&mut self, applied: &AppliedEntry<'_>, name: &ServiceName, by: &Operator) {
        let rollouts = applied.after.services[name].rollouts();
        match applied.reply {
            Reply::Accepted(id) if rollouts[id].kind == RolloutKind::Rollback => {
                self.hit("rollback as a push");
            }
            Reply::Joined(id) if rollouts[id].outcome().is_none() => {
                for service in rollouts[id].joint.iter().chain([name]) {
                    let record = self.record.entry(service, *id);
                    record.pushers.extend(caller_name(by));
                    for approvers in record.approvers.values_mut() {
                        approvers
                            .entry(caller_name(by))
                            .and_modify(|is_independent| *is_independent = false);
                    }
                }
            }
            _ => (),
        }
    }

    fn check_revert(
        &mut self,
        applied: &AppliedEntry<'_>,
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
            if before.rollouts().values().next_back().is_some_and(|last| !last.has_canary()) {
                self.hit("repeated rollback");
            }
            let rollout = match applied.reply {
                Reply::Accepted(id) | Reply::Joined(id) => after.rollouts().get(id),
                _ => None,
            };
            if revert.to.is_some() && rollout.is_some_and(|rollout| rollout.has_canary()) {
                self.record_push(applied, name, by);
            }
            let current = before.last_completed().map(|release| &release.id);
            let started = before.active().filter(|active| !active.has_changed_no_host());
            let deployed = started.and_then(|active| active.target.as_ref());
            let bad = revert.from.as_ref().or(deployed.map(|release| &release.id)).or(current);
            match (bad.filter(|_| revert.quarantine), rollout) {
                (Some(bad), Some(rollout)) if Some(bad) == current => {
                    self.record.entry(name, rollout.id).pending_quarantine = Some(bad.clone());
                }
                (Some(bad), _) => require(after.quarantine().contains_key(bad), "P6", || {
                    format!("{revert:?} leaves {bad} usable")
                })?,
                (None, _) => (),
            }
        }
        Ok(())
    }

    /// Records an approval for each gate that the entry's "approve gate" events name.
    fn record_approvals(
        &mut self,
        applied: &AppliedEntry<'_>,
        name: &ServiceName,
        id: RolloutId,
        by: &Operator,
    ) {
        let rollouts = applied.after.services[name].rollouts();
        let rollout = &rollouts[&id];
        let mut pushes = rollouts.values().filter(|it| {
            it.id == id
                || [it.kind, rollout.kind] == [RolloutKind::Push; 2] && it.target == rollout.target
        });
        if caller_name(by).is_some_and(|person| self.record.banned.contains(&person)) {
            return;
        }
        let is_independent = caller_name(by).is_some_and(|approver| {
            pushes.all(|push| {
                caller_name(&push.by) != caller_name(by)
                    && !self.record.rollout(push).pushers.contains(&approver)
            })
        });
        for event in new_events(applied.after) {
            if let EventKind::OperatorAction { action, .. } = &event.kind
                && let Some(gate) = action.strip_prefix("approve gate ")
            {
                self.hit("approved");
                let approvers =
                    self.record.entry(name, id).approvers.entry(gate.into()).or_default();
                approvers.insert(caller_name(by), is_independent);
            }
        }
    }

    /// A completed rollout quarantines a release if a person has asked for that, and only then.
    pub(super) fn check_quarantines(&mut self, applied: &AppliedEntry<'_>) -> Verdict {
        for event in new_events(applied.after) {
            if matches!(&event.kind, EventKind::Quarantined { reason, .. } if is_manual(reason)) {
                self.hit("quarantined by a person");
            }
            if let (
                EventKind::RolloutEnded { outcome: Outcome::Superseded { by } },
                Some(name),
                Some(id),
            ) = (&event.kind, &event.service, event.rollout)
                && let Some(bad) = self.record.entry(name, id).pending_quarantine.take()
                && applied.after.services[name]
                    .rollouts()
                    .get(by)
                    .and_then(|it| it.target.as_ref())
                    .is_some_and(|target| target.id != bad)
            {
                self.record.entry(name, *by).pending_quarantine = Some(bad);
            }
            let (EventKind::RolloutEnded { outcome: Outcome::Completed }, Some(name), Some(id)) =
                (&event.kind, &event.service, event.rollout)
            else {
                continue;
            };
            let before = applied.before.services[name].quarantine();
            let added = applied.after.services[name]
                .quarantine()
                .keys()
                .find(|it| !before.contains_key(*it));
            let current = applied.after.services[name].last_completed().map(|release| &release.id);
            let queued = applied.before.services[name].next_id().and_then(|next| {
                self.record
                    .entry(name, next)
                    .pending_quarantine
                    .take_if(|bad| Some(&*bad) != current)
            });
            let expected =
                self.record.entry(name, id).pending_quarantine.as_ref().or(queued.as_ref());
            require(added == expected, "P6", || {
                format!("{id} quarantines {added:?} instead of {expected:?}")
            })?;
        }
        Ok(())
    }
}

/// The release that is being rolled out, or whose rollout is being undone.
fn pushed_release(service: &Service) -> Option<&ReleaseId> {
    let active = service.active()?;
    let target = match active.kind {
        RolloutKind::Rollback => return None,
        RolloutKind::RollbackOf { rollout, .. } => &service.rollouts()[&rollout].target,
        RolloutKind::Push | RolloutKind::Restart => &active.target,
    };
    target.as_ref().map(|target| &target.id)
}
