//! Converts a service's health report.

use model::host::{Health, Instance, Probe};

use super::millis;
use crate::v1;

impl From<Health> for v1::Health {
    fn from(health: Health) -> Self {
        Self {
            instances: health.instances.into_iter().map(Into::into).collect(),
            instances_wanted: health.instances_wanted,
            ready: health.ready,
            status: health.status,
            probe: health.probe.map(Into::into),
            // The target's health, as the load balancer reports it.
            standing: health.target_health,
            crash_loop: health.crash_loop,
            serving: health.serving,
            memory_bytes: health.memory_bytes,
            probe_warning: health.probe_warning,
            beside: health.beside.map(Into::into),
            other: health.other.map(|other| v1::OtherSide {
                release: other.release.into(),
                step: other.step.label().into(),
            }),
        }
    }
}

impl From<Instance> for v1::Instance {
    fn from(instance: Instance) -> Self {
        Self { pid: instance.pid, restarts: instance.restarts, ended: instance.ended }
    }
}

impl From<Probe> for v1::Probe {
    fn from(probe: Probe) -> Self {
        Self { passed: probe.passed, ago_ms: millis(probe.ago), reason: probe.reason }
    }
}
