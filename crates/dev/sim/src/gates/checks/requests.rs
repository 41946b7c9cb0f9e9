//! Records what people were granted, and checks rights and manual quarantines.

use model::{
    ReleaseId, RolloutId, ServiceName,
    fleet::{Act, EventKind, Operator, Outcome, Refusal, Reply, Request, Rights, RolloutKind, Service},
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
        if matches!(reply, Reply::Refused(Refusal::NotAllowed(_))) {
            self.met("not allowed");
        }
        if !matches!(act, Act::Freeze { .. } | Act::Thaw { .. } | Act::Ask { .. })
            || matches!(reply, Reply::Refused(_))
            || !self.record.requests.insert((command.proposer.clone(), command.sequence))
        {
            return Ok(());
        }
        let Act::Ask { service: name, by, request } = act else {
            self.record.is_frozen = matches!(act, Act::Freeze { .. });
            if !self.record.is_frozen {
                self.record.rollouts.values_mut().for_each(|it| it.overridden.retain(|name| name != FREEZE));
            }
            return Ok(());
        };
        let (before, after) = (&applied.before.services[name], &applied.after.services[name]);
        if before.policy != after.policy {
            after.active.into_iter().for_each(|id| self.record.entry(name, id).is_watched = false);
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
                self.met("overridden");
                self.record.entry(name, *rollout).overridden.insert(gate.clone());
            }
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

    /// An approval counts for the gates that the history shows to its approver.
    fn note_approvals(&mut self, applied: &Applied<'_>, name: &ServiceName, id: RolloutId, by: &Operator) {
        let rollouts = &applied.after.services[name].rollouts;
        let own = &rollouts[&id];
        let mut pushes = rollouts.values().filter(|it| {
            it.id == id || [it.kind, own.kind] == [RolloutKind::Push; 2] && it.target == own.target
        });
        let is_independent = by.caller.is_some() && pushes.all(|it| person(&it.by) != person(by));
        for event in new_events(applied.after) {
            if let EventKind::Asked { what, .. } = &event.kind
                && let Some(gate) = what.strip_prefix("approve gate ")
            {
                self.met("approved");
                self.record
                    .entry(name, id)
                    .approvers
                    .entry(gate.into())
                    .or_default()
                    .insert(person(by), is_independent);
            }
        }
    }

    /// A completed rollout quarantines a release if a person has asked for that, and only then.
    pub(super) fn check_quarantines(&mut self, applied: &Applied<'_>) -> Verdict {
        for event in new_events(applied.after) {
            if matches!(&event.kind, EventKind::Quarantined { reason, .. } if is_manual(reason)) {
                self.met("quarantined by a person");
            }
            let (EventKind::RolloutEnded { outcome: Outcome::Completed }, Some(name), Some(id)) =
                (&event.kind, &event.service, event.rollout)
            else {
                continue;
            };
            let before = &applied.before.services[name].quarantine;
            let added = applied.after.services[name].quarantine.keys().find(|it| !before.contains_key(*it));
            let wanted = self.record.entry(name, id).quarantines.as_ref();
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
