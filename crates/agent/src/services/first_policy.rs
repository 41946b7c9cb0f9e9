//! Gives a new service the policy in `service.NAME.first_policy`.
//!
//! Only voters propose it, because other hosts may not change a policy. The fleet ignores it once
//! the service has a policy or a release.

use std::{path::Path, sync::Arc, time::Duration};

use config::Settings;
use model::{
    Policy, ServiceName,
    fleet::{Mutation, Operator, Reply, Request, Rights, since},
};
use ports::fault::Chain;
use tokio::time::sleep;

use crate::{cluster::link::Link, context::Context, tasks::Periodic};

const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The pause after a refusal. It is long, because each attempt adds a log entry, and the cause may
/// last for days.
const REFUSED_PAUSE: Duration = Duration::from_secs(30);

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
        result
    }
}

/// Retries until the first policy is applied, or this host has none to propose. The caller must set
/// a timeout.
pub(crate) async fn ensure_applied(context: &Context, link: &Link, service: &ServiceName) {
    while propose(context, link, service).await != Ok(Progress::Done) {
        sleep(RETRY_PAUSE).await;
    }
}

/// Why a service that still takes a first policy cannot get it from this host.
pub(crate) fn file_error(context: &Context, link: &Link, service: &ServiceName) -> Option<String> {
    let settings = context.configuration.settings();
    let file = settings.services.get(service)?.first_policy.as_deref()?;
    if !link.node().state().borrow().services.get(service)?.accepts_first_policy() {
        return None;
    }
    Some(format!("service.{service}.first_policy: {}", read(file).err()?))
}

#[derive(PartialEq, Eq)]
enum Progress {
    Done,
    /// The fleet level is too low. In a new cluster, it rises within moments.
    Waiting,
}

async fn propose(
    context: &Context,
    link: &Link,
    service: &ServiceName,
) -> Result<Progress, String> {
    let settings = context.configuration.settings();
    let Some(file) = settings.services.get(service).and_then(|it| it.first_policy.as_deref())
    else {
        return Ok(Progress::Done);
    };
    let fleet = link.node().state().borrow().clone();
    let is_new =
        fleet.services.get(service).is_some_and(model::fleet::Service::accepts_first_policy);
    if !is_new || !link.voter_hosts().contains(link.host()) {
        return Ok(Progress::Done);
    }
    if fleet.level < since::FIRST_POLICIES {
        return Ok(Progress::Waiting);
    }
    let failed = |why: String| format!("service.{service}.first_policy: {why}");
    let policy = read(file).map_err(failed)?;
    if policy == Policy::default() {
        return Ok(Progress::Done);
    }
    let by =
        Operator { rights: Rights::ALL, ..Operator::new(link.host().as_str(), "first_policy") };
    let mutation = Mutation::Request {
        service: service.clone(),
        by,
        request: Request::SetFirstPolicy { policy },
    };
    match link.propose(mutation, PROPOSAL_TIMEOUT).await {
        Ok((_, Reply::Refused(refusal))) => Err(failed(refusal.to_string())),
        Ok(_) => Ok(Progress::Done),
        Err(error) => Err(failed(Chain(&error).to_string())),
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
