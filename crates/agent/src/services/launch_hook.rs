//! Completes the Auto Scaling launch hook once this host serves, so that the group removes no older
//! host before that.
//!
//! It sends no heartbeats: the group abandons an instance that does not serve within the hook's
//! timeout.

use std::{
    sync::{Arc, Once},
    time::Duration,
};

use model::{
    Backoff, ServiceName,
    fleet::{Assignment, Availability, ServiceAssignment},
};
use ports::{Fault, Lifecycle, fault::Chain};
use tokio::{sync::watch, time::sleep};
use tracing::{info, warn};

use crate::{
    context::Context,
    distribution::{Distribution, LEADER_TIMEOUT},
};

const BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), max: Duration::from_secs(60) };
/// Gives up after about ten minutes, so that an agent without Auto Scaling permissions does not
/// retry forever.
const MAX_FAILURES: u32 = 15;
/// The attempts to complete a hook that is not active, which take about half a minute. The group
/// may not have activated the hook yet. If only the agent has restarted, it never will.
const MAX_EARLY_ATTEMPTS: u32 = 5;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn run(
    context: Arc<Context>,
    distribution: Arc<Distribution>,
    assignments: watch::Receiver<Arc<Assignment>>,
) {
    let Some(cloud) = context.adapters.lifecycle(&context.settings) else { return };
    let host = Host { context, distribution, assignments, rename_warning: Once::new() };
    for failures in 0..MAX_FAILURES {
        let Err(fault) = host.complete_when_ready(&*cloud).await else { return };
        if failures == 0 {
            warn!(error = %Chain(&fault), "if the Auto Scaling group has a launch hook, it may abandon this host");
        }
        sleep(BACKOFF.pause(failures)).await;
    }
}

struct Host {
    context: Arc<Context>,
    distribution: Arc<Distribution>,
    assignments: watch::Receiver<Arc<Assignment>>,
    rename_warning: Once,
}

impl Host {
    async fn complete_when_ready(&self, cloud: &dyn Lifecycle) -> Result<(), Fault> {
        let Some(hook) = cloud.launch_hook().await? else { return Ok(()) };
        for attempt in 0..MAX_EARLY_ATTEMPTS {
            while !self.is_ready().await {
                sleep(POLL_INTERVAL).await;
            }
            if hook.complete().await? {
                info!(
                    hook = hook.name(),
                    "this host is ready: its Auto Scaling group now counts it"
                );
                break;
            }
            sleep(BACKOFF.pause(attempt)).await;
        }
        Ok(())
    }

    async fn is_ready(&self) -> bool {
        let assignment = self.assignments.borrow().clone();
        for service in self.context.configuration.settings().services.keys() {
            let Some(service_assignment) = assignment.services.get(service) else { return false };
            if !is_settled(service_assignment) && !self.is_unused(service).await {
                return false;
            }
        }
        assignment.enrolled
    }

    /// Whether the service has no release, and its target group serves no visitors either.
    async fn is_unused(&self, service: &ServiceName) -> bool {
        let Ok(info) = self.distribution.describe(service, LEADER_TIMEOUT).await else {
            return false;
        };
        if info.last_completed.is_some() {
            return false;
        }
        let Some(predecessor) = info.predecessor else { return true };
        self.rename_warning.call_once(|| {
            warn!(
                "the launch hook waits, because {service} has no release, and {predecessor} serves its target group \
                 on other hosts: set the secrets of {service} and push to it, or give it the name {predecessor} again"
            );
        });
        false
    }
}

/// Whether the service serves here, or an operator has stopped it or drained the host.
fn is_settled(service_assignment: &ServiceAssignment) -> bool {
    service_assignment.parked
        || (service_assignment.availability == Availability::In
            && service_assignment.current.is_some())
}
