//! [`Balancer`] on top of a responder, and the messages for checks that are missing or misconfigured.

use std::{fmt::Display, time::Duration};

use ports::{Balancer, Fault, FaultKind, Target, TargetHealth};

use super::{
    ResponderClient,
    connections::{self, Usage},
    protocol::{Action, Coverage, Progress, Report},
};

const SEE_SNIPPET: &str = "`deployinatord check` prints the balancer's configuration";

#[ports::async_trait]
impl Balancer for ResponderClient {
    async fn join(&self, target: &Target) -> Result<(), Fault> {
        self.call(&attempt("admit", target), Action::Admit(target.address.port())).await.map(drop)
    }

    async fn leave(&self, target: &Target) -> Result<Option<Duration>, Fault> {
        self.call(&attempt("drain", target), Action::Drain(target.address.port())).await?;
        let settings = &self.options.settings;
        Ok(Some(settings.interval * (settings.fall + 2) + self.options.drain))
    }

    async fn health(&self, target: &Target) -> Result<TargetHealth, Fault> {
        let (attempted, address) = (attempt("read the checks of", target), target.address);
        let report = self.call(&attempted, Action::Report).await?;
        let Some(progress) = report.targets.get(&address.port()) else { return Ok(TargetHealth::Absent) };
        let usage = async || {
            tokio::task::spawn_blocking(move || connections::usage(address)).await.unwrap_or(Usage::Busy)
        };
        let is_drained = match progress {
            Progress::Refused(time) => self.options.drain <= *time || usage().await == Usage::Idle,
            // Without checks, nothing shows that requests have stopped, unless the process is gone.
            Progress::Unchecked { admitted: false } => !report.is_new && self.is_gone(address).await,
            _ => false,
        };
        if is_drained {
            self.call(&attempted, Action::Forget(address.port())).await?;
            return Ok(TargetHealth::Absent);
        }
        Ok(match progress {
            Progress::Unchecked { .. } => {
                TargetHealth::Unused { reason: self.unchecked(&report, address.port()) }
            }
            // A responder's restart says nothing about the release, and must not fail its soak.
            Progress::Rising if report.is_new => TargetHealth::Unused { reason: WARMING_UP.to_owned() },
            Progress::Rising => TargetHealth::Initial,
            Progress::InService | Progress::Falling => TargetHealth::InService,
            Progress::Unhealthy(reason) => TargetHealth::Unhealthy { reason: reason.clone() },
            Progress::Refused(_) => TargetHealth::Draining,
        })
    }

    async fn check(&self, target: &Target) -> Result<(), Fault> {
        let attempted = format!("count the health checks of {}", target.host);
        let report = self.call(&attempted, Action::Report).await?;
        let Coverage { ports, unnamed, .. } = &report.coverage;
        let missing = self.options.required.iter().find(|port| unnamed.is_empty() && !ports.contains(port));
        let problem = match missing {
            Some(port) => self.unchecked(&report, *port),
            None if self.options.needs_names && !unnamed.is_empty() => {
                format!("{}, which instances_at_once needs; {SEE_SNIPPET}", name_no_target(&report.coverage))
            }
            None => return Ok(()),
        };
        Err(Fault::new(
            if report.is_new { FaultKind::Transient } else { FaultKind::Permanent },
            attempted,
            problem,
        ))
    }

    async fn two_targets_obstacle(&self) -> Result<Option<String>, Fault> {
        let report = self.call("count the health checks", Action::Report).await?;
        if !report.coverage.unnamed.is_empty() {
            return Ok(Some(format!("{}; {SEE_SNIPPET}", name_no_target(&report.coverage))));
        }
        let missing = self.options.settings.ports.iter().find(|port| !report.coverage.ports.contains(port));
        Ok(missing.map(|port| self.unchecked(&report, *port)))
    }
}

const WARMING_UP: &str = "the check responder has just started, and waits for the balancer's checks";

impl ResponderClient {
    /// Whether the target refuses connections.
    async fn is_gone(&self, address: std::net::SocketAddr) -> bool {
        let connected =
            tokio::time::timeout(self.options.settings.interval, tokio::net::TcpStream::connect(address));
        matches!(connected.await, Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused)
    }

    /// Why no balancer checks the target at `port`, with the fix.
    fn unchecked(&self, report: &Report, port: u16) -> String {
        let Coverage { ports, unlisted, .. } = &report.coverage;
        let (listen, interval) = (report.listen, self.options.settings.interval);
        if report.is_new {
            WARMING_UP.to_owned()
        } else if !ports.is_empty() && !ports.contains(&port) {
            format!(
                "the balancer checks port {}, but not port {port}: add it to the balancer; {SEE_SNIPPET}",
                list(ports)
            )
        } else if unlisted.is_empty() {
            format!(
                "no balancer checks {listen} every {interval:?}: point its HTTP health check there; {SEE_SNIPPET}"
            )
        } else {
            format!(
                "only {} checks {listen}, and is not in balancer.from: add it if it is your balancer, or else point the \
                 balancer's health check there",
                list(unlisted)
            )
        }
    }

    pub(super) fn notices_of(&self, report: &Report) -> Vec<String> {
        let (listen, interval) = (report.listen, self.options.settings.interval);
        let Coverage { slow, unlisted, .. } = &report.coverage;
        let slow = slow.iter().map(|(source, observed)| {
            let observed = observed.as_secs_f64();
            format!(
                "is checked at {listen} every {observed:.1}s by {source}, but balancer.interval is {interval:?}: set it to \
                 the balancer's interval"
            )
        });
        let unlisted = (!unlisted.is_empty()).then(|| {
            format!(
                "does not wait for {}, which checks {listen} but is not in balancer.from: add it if it is a balancer, or \
                 else block it in the firewall",
                list(unlisted)
            )
        });
        slow.chain(unlisted).collect()
    }
}

fn attempt(verb: &str, target: &Target) -> String {
    format!("{verb} {} at port {}", target.host, target.address.port())
}

fn name_no_target(coverage: &Coverage) -> String {
    format!("the health checks from {} do not name their target's port", list(&coverage.unnamed))
}

fn list<T: Display>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}
