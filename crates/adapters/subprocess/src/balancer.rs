//! A balancer that a user's program controls.
//!
//! Guarantees: the calls of one service run one at a time and in order, so a late `leave` cannot
//! overtake a `join`.

use std::{collections::BTreeMap, net::SocketAddr, process::Command, sync::Arc, time::Duration};

use model::ServiceName;
use ports::{Balancer, Fault, Target, TargetHealth};
use tokio::{sync::Mutex, time::Instant};

use crate::{
    call::{Failure, Program},
    process::printable,
};

/// How long an idle host caches an `in-service` result, because each call may count against an API
/// rate limit.
const HEALTH_CACHE_TTL: Duration = Duration::from_secs(29);
/// The maximum age of a cached result that a host accepts during a change.
const MAX_AGE_DURING_CHANGE: Duration = Duration::from_secs(1);

/// Serializes the balancer calls of one service. Each of the service's balancers holds a clone.
#[derive(Debug, Clone, Default)]
pub struct CallQueue(Arc<Mutex<RecentResults>>);

/// The results of earlier calls.
#[derive(Debug, Default)]
struct RecentResults {
    /// When each target was last reported in service. Any later call for a target removes its
    /// entry.
    in_service: BTreeMap<SocketAddr, Instant>,
    /// The last call that timed out, and when.
    timeout: Option<(Action, Instant, Failure)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Join,
    Leave,
    Health,
    Check,
}

impl Action {
    fn argument(self) -> &'static str {
        match self {
            Self::Join => "join",
            Self::Leave => "leave",
            Self::Health => "health",
            Self::Check => "check",
        }
    }

    fn fault(self, target: &Target, failure: Failure) -> Fault {
        let attempted = format!("`{}` for {} at {}", self.argument(), target.host, target.address);
        Fault::new(failure.kind, attempted, failure.text)
    }
}

/// Implements `balancer.kind = "program"`.
#[derive(Debug)]
pub struct ProgramBalancer {
    program: Program,
    service: ServiceName,
    queue: CallQueue,
}

impl ProgramBalancer {
    /// Creates a balancer for `service`, whose calls wait in `queue`.
    #[must_use]
    pub fn new(program: Program, service: ServiceName, queue: CallQueue) -> Self {
        Self { program, service, queue }
    }

    /// Waits for earlier calls, runs the program, and passes its output to `read` before the next
    /// call starts.
    async fn call<T>(
        &self,
        action: Action,
        target: &Target,
        read: impl FnOnce(&str, &mut RecentResults) -> Result<T, Failure>,
    ) -> Result<T, Fault> {
        let queued = Instant::now();
        let mut recent = self.queue.0.lock().await;
        recent.in_service.remove(&target.address);
        // Fail fast after a timeout. Otherwise a hung program would time out once per instance
        // before the error is reported.
        if let Some((hung, at, failure)) = &recent.timeout
            && *hung == action
            && queued < *at
        {
            return Err(action.fault(target, failure.clone()));
        }
        let output = self.program.call(|command| self.prepare(command, action, target)).await;
        output.and_then(|output| read(&output, &mut recent)).map_err(|failure| {
            if failure.timed_out {
                recent.timeout = Some((action, Instant::now(), failure.clone()));
            }
            action.fault(target, failure)
        })
    }

    fn prepare(&self, command: &mut Command, action: Action, target: &Target) {
        command
            .arg(action.argument())
            .env("DEPLOYINATOR_SERVICE", self.service.as_str())
            .env("DEPLOYINATOR_HOST", target.host.as_str())
            .env("DEPLOYINATOR_TARGET", target.address.to_string())
            .env("DEPLOYINATOR_TARGET_IP", target.address.ip().to_string())
            .env("DEPLOYINATOR_TARGET_PORT", target.address.port().to_string());
    }
}

#[ports::async_trait]
impl Balancer for ProgramBalancer {
    async fn join(&self, target: &Target) -> Result<(), Fault> {
        self.call(Action::Join, target, |_, _| Ok(())).await
    }

    async fn leave(&self, target: &Target) -> Result<Option<Duration>, Fault> {
        self.call(Action::Leave, target, |_, _| Ok(None)).await
    }

    async fn health(&self, target: &Target) -> Result<TargetHealth, Fault> {
        self.call(Action::Health, target, |output, recent| {
            let health = parse_health(output).map_err(|problem| self.program.invalid(&problem))?;
            if health == TargetHealth::InService {
                recent.in_service.insert(target.address, Instant::now());
            }
            Ok(health)
        })
        .await
    }

    /// Uses the cache only if `age` exceeds `MAX_AGE_DURING_CHANGE`, which means that the host is
    /// idle. A cached result is reported with an age of zero, because the host would otherwise
    /// poll again immediately.
    async fn health_within(
        &self,
        target: &Target,
        age: Duration,
    ) -> Result<(TargetHealth, Duration), Fault> {
        let is_recent = |at: &Instant| at.elapsed() < HEALTH_CACHE_TTL;
        if age > MAX_AGE_DURING_CHANGE
            && self.queue.0.lock().await.in_service.get(&target.address).is_some_and(is_recent)
        {
            return Ok((TargetHealth::InService, Duration::ZERO));
        }
        Ok((self.health(target).await?, Duration::ZERO))
    }

    /// Also tests the `health` action, which is needed to detect that a deregistered target has
    /// drained.
    async fn check(&self, target: &Target) -> Result<(), Fault> {
        self.call(Action::Check, target, |_, _| Ok(())).await?;
        self.health(target).await.map(drop)
    }

    fn has_own_timeout(&self) -> bool {
        true
    }
}

/// Parses the program's output: one line with a state and an optional reason.
fn parse_health(output: &str) -> Result<TargetHealth, String> {
    let line = output.trim();
    let (state, reason) = line.split_once([' ', '\t']).unwrap_or((line, "no reason given"));
    let reason = model::output::redact(&printable(reason.trim())).into_owned();
    let health = match state {
        _ if line.contains('\n') => None,
        "absent" => Some(TargetHealth::Absent),
        "initial" => Some(TargetHealth::Initial),
        "in-service" => Some(TargetHealth::InService),
        "unhealthy" => Some(TargetHealth::Unhealthy { reason }),
        "unused" => Some(TargetHealth::Unused { reason }),
        "draining" => Some(TargetHealth::Draining),
        _ => None,
    };
    health.ok_or_else(|| {
        format!(
            "printed {:?}, but must print one line that begins with absent, initial, in-service, unhealthy, unused or draining",
            line.chars().take(80).collect::<String>()
        )
    })
}

#[cfg(test)]
mod tests;
