//! Detects a balancer that keeps refusing the host's queries. The result is only reported: it
//! changes neither the host's availability nor a step, so it restarts and rolls back nothing.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    Timestamp,
    host::{FaultKind, ObservedFault},
};

/// A shorter refusal may be a change of permissions that is still taking effect.
const LASTING: Duration = Duration::from_secs(20);

/// A lasting, permanent error of the balancer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalancerRefusal {
    pub cause: String,
    /// The target gets no requests. After any other refusal, that is unknown.
    pub is_group_missing: bool,
}

/// The permanent errors since the balancer's last answer. A transient error in between neither
/// ends nor prolongs them.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    since: Option<Timestamp>,
    lasting: Option<BalancerRefusal>,
}

impl Refusals {
    pub(crate) fn record(&mut self, fault: &ObservedFault, now: Timestamp) {
        if fault.kind.is_permanent() && now.since(*self.since.get_or_insert(now)) >= LASTING {
            self.lasting = Some(BalancerRefusal {
                cause: fault.text.clone(),
                is_group_missing: fault.kind == FaultKind::MissingGroup,
            });
        }
    }

    pub(crate) fn lasting(&self) -> Option<&BalancerRefusal> {
        self.lasting.as_ref()
    }
}
