//! Saves and restores the state of deregistered targets across agent restarts.

use std::{
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use aws_sdk_elasticloadbalancingv2::types::{TargetDescription, TargetHealthDescription};
use ports::Target;
use tokio::time::timeout;

use super::{
    group_state::TargetType,
    targets::{LOOKUP_TIMEOUT, TargetGroups},
};
use crate::{Registration, SavedState};

/// When a previous agent process deregistered the targets. Cleared on registration.
#[derive(Debug, Default)]
pub(super) struct PriorDeregistration(Mutex<Option<Instant>>);

impl PriorDeregistration {
    pub(super) fn is_set(&self) -> bool {
        self.get().is_some()
    }

    /// Whether the targets were deregistered within the last `time`.
    pub(super) fn is_within(&self, time: Duration) -> bool {
        self.get().is_some_and(|deregistered_at| deregistered_at.elapsed() < time)
    }

    fn get(&self) -> Option<Instant> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set(&self, deregistered_at: Option<Instant>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = deregistered_at;
    }
}

impl TargetGroups {
    /// The registrations to persist: those with a zone, and those behind an NLB, which may need a
    /// QUIC server id and keeps sending traffic after deregistration.
    pub async fn registered(&self, target: &Target) -> Vec<Registration> {
        let mut registered = Vec::new();
        for group_state in &*self.groups {
            // Skip the group if a lookup fails. Deregistration makes the same lookups, and will
            // report the error.
            let (Ok(kind), Ok(description)) =
                (self.kind(group_state).await, self.target_description(group_state, target).await)
            else {
                continue;
            };
            if !kind.is_network && kind.target_type == TargetType::Instance {
                continue;
            }
            // Refresh, because an operator may have re-registered the target. On failure, use the
            // cached parameters.
            let _ = timeout(LOOKUP_TIMEOUT, self.health(group_state, target)).await;
            let TargetDescription { id, port, availability_zone: zone, quic_server_id, .. } =
                group_state.with_saved_parameters(description);
            if kind.is_network || zone.is_some() {
                let id = id.unwrap_or_default();
                let port = port.unwrap_or_default();
                let group = group_state.group.arn.clone();
                registered.push(Registration { group, id, port, zone, quic_server_id });
            }
        }
        registered
    }

    /// Restores the state saved by a previous agent process.
    #[must_use]
    pub fn with_saved_state(self, saved: &SavedState) -> Self {
        self.prior_deregistration
            .set(saved.deregistered_ago.and_then(|ago| Instant::now().checked_sub(ago)));
        for group_state in &*self.groups {
            for target in
                saved.targets.iter().filter(|target| target.group == group_state.group.arn)
            {
                let builder = TargetDescription::builder()
                    .id(&target.id)
                    .port(target.port)
                    .set_availability_zone(target.zone.clone())
                    .set_quic_server_id(target.quic_server_id.clone());
                group_state.save_parameters(
                    &TargetHealthDescription::builder().target(builder.build()).build(),
                );
            }
        }
        self
    }
}
