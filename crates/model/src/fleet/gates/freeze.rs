//! The freeze of the whole fleet.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    ServiceName,
    fleet::{EventKind, Fleet, Operator, Refusal, Rejection, Reply, Summary, context::EventWriter},
    policy::FREEZE,
    time::WallTime,
};

/// Holds rollouts and contracts until an operator thaws the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Freeze {
    pub by: Operator,
    /// When the fleet was frozen, for display.
    pub at: WallTime,
}

impl Freeze {
    pub(in crate::fleet) fn refusal(&self) -> Refusal {
        Rejection::Frozen { by: self.by.attribution(), reason: self.by.reason.clone() }.into()
    }
}

/// Whether the fleet is frozen.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(in crate::fleet) struct FreezeState {
    current: Option<Freeze>,
}

impl FreezeState {
    pub(in crate::fleet) fn current(&self) -> Option<&Freeze> {
        self.current.as_ref()
    }

    pub(in crate::fleet) fn checkpoint(&self, summary: &mut Summary) {
        let Self { current } = self;
        summary.safeguards.freeze.clone_from(current);
    }

    /// Follows a newer summary, unless an operator has frozen or thawed the fleet since `before`.
    pub(in crate::fleet) fn adopt(&mut self, before: Option<&Summary>, summary: &Summary) {
        let Self { current } = self;
        if current.as_ref() == before.and_then(|before| before.safeguards.freeze.as_ref()) {
            current.clone_from(&summary.safeguards.freeze);
        }
    }

    /// `is_newer` says that the hosts would have known the restored log's freeze.
    pub(in crate::fleet) fn merge(&mut self, adopted: &Self, is_newer: bool) {
        let Self { current } = self;
        if is_newer || adopted.current.is_some() {
            current.clone_from(&adopted.current);
        }
    }
}

impl Fleet {
    pub fn freeze(&self) -> Option<&Freeze> {
        self.freeze.current()
    }

    /// Freezes the fleet. If it is already frozen, replaces the reason and keeps the original start
    /// time.
    pub(in crate::fleet) fn begin_freeze(
        &mut self,
        by: &Operator,
        writer: &mut EventWriter,
    ) -> Result<Reply, Refusal> {
        self.check_not_replaced()?;
        let by = self.stored_operator(by);
        if by.reason.trim().is_empty() {
            return Err(Refusal::ReasonMissing);
        }
        if self.freeze().is_some_and(|freeze| freeze.by == by) {
            return Ok(Reply::Done);
        }
        let at = self.freeze().map_or(writer.at, |freeze| freeze.at);
        self.freeze.current = Some(Freeze { by: by.clone(), at });
        writer.emit(None, None, None, EventKind::OperatorAction { action: "freeze".into(), by });
        for name in self.services.keys().cloned().collect::<Vec<ServiceName>>() {
            let mut context = self.context(&name, writer)?;
            context.touch();
            context.revoke_held_grants();
        }
        Ok(Reply::Done)
    }

    pub(in crate::fleet) fn thaw(&mut self, by: &Operator, writer: &mut EventWriter) -> Reply {
        if self.freeze.current.take().is_some() {
            writer.emit(
                None,
                None,
                None,
                EventKind::OperatorAction { action: "thaw".into(), by: self.stored_operator(by) },
            );
            for service in self.services.values_mut() {
                service.changed = writer.revision;
                // Clear the freeze overrides, so that they do not apply to the next freeze.
                for rollout in service.rollouts.open_mut().filter(|it| it.has_opened(FREEZE)) {
                    Arc::make_mut(rollout).gating.opened.remove(FREEZE);
                }
            }
        }
        Reply::Done
    }
}
