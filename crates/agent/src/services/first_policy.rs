//! Gives a new service the policy in `service.NAME.first_policy`.
//!
//! Only voters propose it, because other hosts may not change a policy. The fleet ignores it once
//! the service has a policy or a release, so the first release must wait for it.

use std::{path::Path, sync::Arc, time::Duration};

use config::Settings;
use model::{
    Policy, ServiceName,
    fleet::{Mutation, Operator, Reply, Request, Rights, since},
};
use tokio::time::{Instant, sleep};

use crate::{
    cluster::link::{Link, LinkError},
    context::Context,
    tasks::Periodic,
};

const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a first release waits for the fleet level to rise, or for a voter to propose.
pub(crate) const WAIT_LIMIT: Duration = Duration::from_secs(10);
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The pause after a refusal. It is long, because each attempt adds a log entry, and the cause may
/// last for days.
pub(crate) const REFUSED_PAUSE: Duration = Duration::from_secs(30);
const NOT_APPLIED: &str =
    "no voter has applied it; check that the voters have this key, and see their logs";

#[derive(Debug, thiserror::Error)]
pub(crate) enum FirstPolicyError {
    /// The file is unreadable or invalid, or the fleet has refused it.
    #[error("service.{service}.first_policy: {why}")]
    Unusable { service: ServiceName, why: String },
    #[error(transparent)]
    Link(#[from] LinkError),
}

/// The task that proposes this host's first policies.
pub(crate) struct FirstPolicies {
    context: Arc<Context>,
    link: Link,
    has_failed: bool,
}

impl FirstPolicies {
    pub(crate) fn new(context: Arc<Context>, link: Link) -> Self {
        Self { context, link, has_failed: false }
    }
}

impl Periodic for FirstPolicies {
    const NAME: &'static str = "first policies";
    const INTERVAL: Duration = Duration::from_millis(500);
    const NEEDS_OPERATOR: bool = true;

    async fn run_once(&mut self) -> Result<(), String> {
        if self.has_failed {
            sleep(REFUSED_PAUSE).await;
        }
        let mut result = Ok(());
        for service in self.context.configuration.settings().services.keys() {
            result = result.and(propose(&self.context, &self.link, service).await.map(drop));
        }
        self.has_failed = result.is_err();
        result.map_err(|error| error.to_string())
    }
}

/// Succeeds once the service has its first policy, or needs none from this host.
pub(crate) async fn apply(
    context: &Context,
    link: &Link,
    service: &ServiceName,
) -> Result<(), FirstPolicyError> {
    let deadline = Instant::now() + WAIT_LIMIT;
    while propose(context, link, service).await? == Progress::Waiting {
        if Instant::now() < deadline {
            sleep(RETRY_PAUSE).await;
        } else if link.node().state().borrow().level < since::FIRST_POLICIES {
            break;
        } else {
            let why = NOT_APPLIED.into();
            return Err(FirstPolicyError::Unusable { service: service.clone(), why });
        }
    }
    Ok(())
}

#[derive(PartialEq, Eq)]
enum Progress {
    Done,
    /// The fleet level is too low, or this host is no voter. In a new cluster, the policy follows
    /// within moments.
    Waiting,
}

async fn propose(
    context: &Context,
    link: &Link,
    service: &ServiceName,
) -> Result<Progress, FirstPolicyError> {
    let settings = context.configuration.settings();
    let Some(file) = settings.services.get(service).and_then(|it| it.first_policy.as_deref())
    else {
        return Ok(Progress::Done);
    };
    let fleet = link.node().state().borrow().clone();
    let is_new =
        fleet.services.get(service).is_some_and(model::fleet::Service::accepts_first_policy);
    if !is_new {
        return Ok(Progress::Done);
    }

    let unusable = |why: String| FirstPolicyError::Unusable { service: service.clone(), why };
    let policy = read(file).map_err(unusable)?;
    if policy == Policy::default() {
        return Ok(Progress::Done);
    }
    if fleet.level < since::FIRST_POLICIES || !link.voter_hosts().contains(link.host()) {
        return Ok(Progress::Waiting);
    }

    let by =
        Operator { rights: Rights::ALL, ..Operator::new(link.host().as_str(), "first_policy") };
    let mutation = Mutation::Request {
        service: service.clone(),
        by,
        request: Request::SetFirstPolicy { policy },
    };
    match link.propose(mutation, PROPOSAL_TIMEOUT).await? {
        (_, Reply::Refused(refusal)) => Err(unusable(refusal.to_string())),
        _ => Ok(Progress::Done),
    }
}

/// Why a new service would lack this host's first policy. `None` if there is none to apply.
pub(crate) fn absence_cause(settings: &Settings, service: &ServiceName) -> Option<String> {
    match read(settings.services.get(service)?.first_policy.as_deref()?) {
        Ok(policy) => (policy != Policy::default()).then(|| NOT_APPLIED.to_owned()),
        Err(why) => Some(why),
    }
}

/// The problems with the policy files, for `deployinatord check` and the startup log.
pub(crate) fn warnings(settings: &Settings) -> impl Iterator<Item = String> {
    settings.services.iter().filter_map(|(name, service)| {
        Some(format!(
            "service.{name}.first_policy: {}",
            read(service.first_policy.as_deref()?).err()?
        ))
    })
}

fn read(file: &Path) -> Result<Policy, String> {
    let name = file.display().to_string();
    let text = ports::text::read_file(file, ports::text::LIMIT_BYTES)
        .map_err(|error| format!("read {name}: {error}"))?;
    config::policy(&text, &name)
        .map_err(|problems| problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))
}
