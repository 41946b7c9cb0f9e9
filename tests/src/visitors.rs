//! Compares what visitors get with what the CLI says, for cluster tests and the lab.
//!
//! Nothing may pass while visitors are refused, and nothing may say `DOWN` while they are served.
//! A status lags behind the site, so only a contradiction that lasts fails a test.

use std::{
    fmt,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use demo::{failure::missed_deadline, fleet::SERVICE};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::{TestFleet, http, run_cli};

const STATUS_CHECK: &str = "status --check --output json";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// An outage is watched for this long, because a check that fails only briefly is no alarm.
const OUTAGE_WATCH: Duration = Duration::from_secs(3);
/// A problem fails the test once it has lasted this long. Agents need up to about 40 s to report a
/// deleted target group. A crash loop is remembered for a minute, and must not show as `DOWN`.
const LASTING: Duration = Duration::from_secs(55);
/// The limit for a fleet that keeps changing between different problems.
const TOTAL_TIMEOUT: Duration = LASTING.saturating_mul(3);

/// The expected result of a visit once the fleet has settled. The test states it, so that it does
/// not depend on the status under test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Visitors {
    /// Every request succeeds.
    Served,
    /// Every request fails, because of an incident.
    Refused,
    /// Every request fails, because the service was stopped, drained or never pushed. Commands may
    /// pass.
    RefusedOnPurpose,
}

/// The last `setup`, `recover`, `start --wait` or `restart --wait`, and its exit code. Only the
/// next check judges it, because a later incident does not make it wrong.
#[derive(Debug, Clone, Default)]
pub struct LastCommand(Arc<Mutex<Option<(String, i32)>>>);

impl LastCommand {
    /// Remembers a command of the CLI, if its success promises a site that serves.
    pub fn record(&self, arguments: &str, code: i32) {
        let has = |option| arguments.split(' ').any(|word| word == option);
        let is_promise = match arguments.split(' ').next() {
            Some("setup" | "recover") => !has("--dry-run") && !has("--export"),
            Some("start" | "restart") => has("--wait"),
            _ => false,
        };
        if is_promise {
            *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((arguments.into(), code));
        }
    }

    fn take_if_passed(&self) -> Option<String> {
        let (command, code) = self.0.lock().unwrap_or_else(PoisonError::into_inner).take()?;
        (code == 0).then_some(command)
    }
}

/// Waits until the visitors of `web` get what is `expected`, and the CLI agrees with them.
///
/// `visit` sends one request through the balancer. `cli` returns a command's exit code, and its
/// stdout followed by its stderr.
pub async fn judge_as_visitor(
    expected: Visitors,
    last_command: &LastCommand,
    visit: impl AsyncFn() -> Result<()>,
    cli: impl AsyncFn(&str) -> Result<(i32, String)>,
) -> Result<()> {
    let passed_command = last_command.take_if_passed();
    let started = Instant::now();
    let mut since = started;
    let mut previous = None;
    loop {
        let seen = Observation::make(&visit, &cli).await?;
        let problem = seen.problem(expected, passed_command.as_deref());
        if problem != previous {
            since = Instant::now();
        }

        match &problem {
            None if expected != Visitors::Refused || since.elapsed() >= OUTAGE_WATCH => {
                return Ok(());
            }
            Some(Problem::Contradiction(text)) if since.elapsed() >= LASTING => {
                bail!("for {LASTING:?}, {text}: {seen}")
            }
            Some(_) if since.elapsed() >= LASTING || started.elapsed() >= TOTAL_TIMEOUT => {
                bail!(missed_deadline(format!("waited until visitors are {expected:?}: {seen}")))
            }
            _ => previous = problem,
        }
        sleep(POLL_INTERVAL).await;
    }
}

impl TestFleet {
    /// Runs [`judge_as_visitor`] with this fleet's balancer.
    pub async fn judge(&self, expected: Visitors) -> Result<()> {
        let balancer = self.balancer.as_ref().context("missing balancer")?.data_address();
        let visit = async || {
            let (status, body) = http(balancer, "GET /").await?;
            ensure!(status == 200, "{status} {}", body.trim());
            Ok(())
        };
        let mut agents = Vec::from_iter(0..self.fleet.agents.len());
        agents.sort_by_key(|number| !self.fleet.agents[*number].is_running());
        let cli = async |arguments: &str| run_cli(self, &agents, arguments).await;
        judge_as_visitor(expected, &self.last_command, visit, cli).await
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Problem {
    /// The CLI disagrees with the visitors.
    Contradiction(String),
    /// The CLI is right, but visitors do not get what the test expects.
    Unexpected,
}

/// One run of `status --check`, and the requests before and after it.
struct Observation {
    served: usize,
    refusals: Vec<String>,
    code: i32,
    is_down: bool,
    output: String,
}

impl Observation {
    async fn make(
        visit: &impl AsyncFn() -> Result<()>,
        cli: &impl AsyncFn(&str) -> Result<(i32, String)>,
    ) -> Result<Self> {
        // Four requests reach each host of a small fleet.
        let (first, second) = tokio::join!(visit(), visit());
        let (code, output) = cli(STATUS_CHECK).await?;
        let (third, fourth) = tokio::join!(visit(), visit());
        let visits = [first, second, third, fourth];

        let condition = condition_in(&output);
        let is_unavailable = code == i32::from(api::Exit::Unavailable.code());
        ensure!(
            condition.is_some() || is_unavailable,
            "`{STATUS_CHECK}` exited with {code}, and does not show {SERVICE}: {output}"
        );
        Ok(Self {
            served: visits.iter().flatten().count(),
            refusals: visits
                .iter()
                .filter_map(|visit| visit.as_ref().err())
                .map(|error| format!("{error:#}"))
                .collect(),
            code,
            is_down: condition.as_deref() == Some("down"),
            output,
        })
    }

    fn problem(&self, expected: Visitors, passed_command: Option<&str>) -> Option<Problem> {
        let contradiction = |text: &str| Some(Problem::Contradiction(text.to_owned()));
        let is_on_purpose = expected == Visitors::RefusedOnPurpose;
        let is_outage = !self.refusals.is_empty() && !is_on_purpose;
        if self.is_down && self.served > 0 {
            return contradiction("`status` says DOWN, but visitors are served");
        }
        if self.is_down && is_on_purpose {
            return contradiction("`status` says DOWN, but the service is off on purpose");
        }
        if is_outage && self.code == 0 {
            return contradiction("`status --check` passes, but visitors are refused");
        }
        if is_outage && let Some(command) = passed_command {
            return contradiction(&format!("visitors are refused, but `{command}` has passed"));
        }

        let is_expected = match expected {
            Visitors::Served => self.refusals.is_empty(),
            Visitors::Refused | Visitors::RefusedOnPurpose => self.served == 0,
        };
        (!is_expected).then_some(Problem::Unexpected)
    }
}

impl fmt::Display for Observation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { served, refusals, code, output, .. } = self;
        writeln!(f, "{served} requests were served, and these were refused: {refusals:?}")?;
        write!(f, "`{STATUS_CHECK}` exited with {code}: {output}")
    }
}

/// The condition of `web`. Warnings may follow the JSON.
fn condition_in(output: &str) -> Option<String> {
    let status: Value = serde_json::Deserializer::from_str(output).into_iter().next()?.ok()?;
    let web =
        status["services"].as_array()?.iter().find(|service| service["service"] == SERVICE)?;
    web["condition"].as_str().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::{Visitors::*, *};

    #[test]
    fn cli_must_agree_with_the_visitors() {
        for (expected, served, code, is_down, passed_command, verdict) in [
            (Served, 4, 0, false, Some("setup"), "agrees"),
            (Served, 4, 1, false, None, "agrees"),
            (Served, 4, 1, true, None, "contradicts"),
            (Served, 3, 0, false, None, "contradicts"),
            (Served, 3, 1, false, None, "unexpected"),
            (Served, 0, 1, true, None, "unexpected"),
            (Refused, 0, 1, true, None, "agrees"),
            (Refused, 0, 69, false, None, "agrees"),
            (Refused, 0, 0, false, None, "contradicts"),
            (Refused, 0, 1, true, Some("recover"), "contradicts"),
            (Refused, 4, 0, false, None, "unexpected"),
            (RefusedOnPurpose, 0, 0, false, Some("setup"), "agrees"),
            (RefusedOnPurpose, 0, 1, true, None, "contradicts"),
            (RefusedOnPurpose, 1, 0, false, None, "unexpected"),
        ] {
            let refusals = vec!["503".to_owned(); 4 - served];
            let seen = Observation { served, refusals, code, is_down, output: String::new() };
            let actual = match seen.problem(expected, passed_command) {
                None => "agrees",
                Some(Problem::Contradiction(_)) => "contradicts",
                Some(Problem::Unexpected) => "unexpected",
            };
            assert_eq!(actual, verdict, "{expected:?}, after {passed_command:?}: {seen}");
        }
    }

    #[test]
    fn only_the_last_promise_is_judged_once() {
        let last = LastCommand::default();
        last.record("recover --yes", 0);
        for other in ["setup h1 --dry-run", "restart web", "status"] {
            last.record(other, 0);
        }
        assert_eq!(last.take_if_passed().as_deref(), Some("recover --yes"));
        assert_eq!(last.take_if_passed(), None);

        last.record("setup h1", 0);
        last.record("start web --wait", 1);
        assert_eq!(last.take_if_passed(), None);
    }
}
