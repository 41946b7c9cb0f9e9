//! Implements [`Balancer`] with a responder, and describes missing or misconfigured health checks.

use std::{fmt::Display, net::SocketAddr, time::Duration};

use ports::{Balancer, Fault, FaultKind, Target, TargetHealth};

use super::{
    ResponderClient,
    connections::{self, Usage},
    protocol::{Action, Coverage, Report, TargetState},
};

const SEE_SNIPPET: &str = "`deployinatord check` prints the balancer's configuration";
const USE_HTTP: &str = "set the balancer's health check to HTTP, without TLS";

#[ports::async_trait]
impl Balancer for ResponderClient {
    async fn join(&self, target: &Target) -> Result<(), Fault> {
        self.call(&describe_action("admit", target), Action::Admit(target.address.port()))
            .await
            .map(drop)
    }

    async fn leave(&self, target: &Target) -> Result<Option<Duration>, Fault> {
        self.call(&describe_action("drain", target), Action::Drain(target.address.port())).await?;
        let settings = &self.options.settings;
        Ok(Some(settings.interval * (settings.fall + 2) + self.options.drain))
    }

    async fn health(&self, target: &Target) -> Result<TargetHealth, Fault> {
        let attempted = describe_action("read the checks of", target);
        let target_port = target.address.port();
        let report = self.call(&attempted, Action::Report).await?;

        // After `port` is reconfigured, the process that is about to be stopped still listens on
        // the old port.
        let old_ports = report.targets.iter().filter(|(port, _)| {
            **port != target_port && !self.options.settings.ports.contains(port)
        });
        let mut remaining = None;
        for (port, progress) in
            report.targets.get_key_value(&target_port).into_iter().chain(old_ports)
        {
            if !self.is_drained(*port, progress, &report).await {
                remaining = Some((*port, progress));
                break;
            }
            // A drain ends the adoption period, in which a service that predates its responder
            // counts as in service without checks. That assumption holds only for the
            // process that has just been drained.
            self.end_adoption();
            self.call(&attempted, Action::Forget(*port)).await?;
        }
        let Some((port, progress)) = remaining else { return Ok(TargetHealth::Absent) };

        // Checks that name no target pass while any instance is admitted, so this drain would never
        // finish. `check` rejects that setup during staging, but a restart skips staging.
        let is_partial = report.targets.values().any(|other| *other == TargetState::InService);
        if let Some(reason) = self.unnamed_checks_error(&report)
            && *progress == TargetState::Falling
            && is_partial
        {
            return Ok(TargetHealth::Unused { reason });
        }

        Ok(match progress {
            _ if self.is_adopting(&report) && progress.awaits_checks() => TargetHealth::InService,
            TargetState::Unchecked { .. } => {
                TargetHealth::Unused { reason: self.explain_unchecked(&report, port) }
            }
            // A responder restart is unrelated to the release's health, and must not fail the soak.
            TargetState::Rising if report.is_new => {
                TargetHealth::Unused { reason: WARMING_UP.to_owned() }
            }
            TargetState::Rising => TargetHealth::Initial,
            TargetState::InService | TargetState::Falling => TargetHealth::InService,
            TargetState::Unhealthy(reason) => TargetHealth::Unhealthy { reason: reason.clone() },
            TargetState::Refused(_) => TargetHealth::Draining,
        })
    }

    async fn check(&self, target: &Target) -> Result<(), Fault> {
        let attempted = format!("count the health checks of {}", target.host);
        let report = self.call(&attempted, Action::Report).await?;
        let Coverage { ports, unnamed, .. } = &report.coverage;
        let missing =
            self.options.required.iter().find(|port| unnamed.is_empty() && !ports.contains(port));
        let problem = missing
            .map(|port| self.explain_unchecked(&report, *port))
            .or_else(|| self.unnamed_checks_error(&report));
        let Some(problem) = problem else { return Ok(()) };
        Err(Fault::new(
            if report.is_new { FaultKind::Transient } else { FaultKind::Permanent },
            attempted,
            problem,
        ))
    }

    async fn two_targets_obstacle(&self) -> Result<Option<String>, Fault> {
        let report = self.call("count the health checks", Action::Report).await?;
        if !report.coverage.unnamed.is_empty() {
            return Ok(Some(format!(
                "{}; {SEE_SNIPPET}",
                describe_unnamed_checks(&report.coverage)
            )));
        }
        let missing =
            self.options.settings.ports.iter().find(|port| !report.coverage.ports.contains(port));
        Ok(missing.map(|port| self.explain_unchecked(&report, *port)))
    }
}

const WARMING_UP: &str =
    "the check responder has just started, and waits for the balancer's checks";

impl ResponderClient {
    async fn is_drained(&self, port: u16, progress: &TargetState, report: &Report) -> bool {
        let address = SocketAddr::new(self.options.settings.service_ip, port);
        let gets_no_requests = match progress {
            TargetState::Refused(time) if self.options.drain <= *time => return true,
            TargetState::Refused(_) => true,
            // An unchecked target may still get requests, unless its port is obsolete and the
            // balancer checks other ports.
            TargetState::Unchecked { admitted: false } if !report.is_new => {
                !self.options.settings.ports.contains(&port) && !report.coverage.ports.is_empty()
            }
            _ => return false,
        };
        match tokio::task::spawn_blocking(move || connections::usage(address)).await {
            Ok(Usage::Idle) => gets_no_requests,
            Ok(Usage::Unknown) => self.refuses_connections(address).await,
            Ok(Usage::Busy) | Err(_) => false,
        }
    }

    /// Returns an error message if instances must drain separately, but a balancer's checks do not
    /// name their target.
    fn unnamed_checks_error(&self, report: &Report) -> Option<String> {
        if !self.options.needs_names || report.coverage.unnamed.is_empty() {
            return None;
        }
        Some(format!(
            "{}, which instances_at_once needs; {SEE_SNIPPET}",
            describe_unnamed_checks(&report.coverage)
        ))
    }

    /// Whether the target refuses connections.
    async fn refuses_connections(&self, address: SocketAddr) -> bool {
        let connected = tokio::time::timeout(
            self.options.settings.interval,
            tokio::net::TcpStream::connect(address),
        );
        matches!(connected.await, Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused)
    }

    /// Explains why no balancer checks the target at `port`, and suggests a fix.
    fn explain_unchecked(&self, report: &Report, port: u16) -> String {
        let Coverage { ports, unlisted, .. } = &report.coverage;
        let listen = report.listen;
        let interval = self.options.settings.interval;
        if report.is_new {
            WARMING_UP.to_owned()
        } else if !ports.is_empty() && !ports.contains(&port) {
            format!(
                "the balancer checks port {}, but not port {port}: add it to the balancer; {SEE_SNIPPET}",
                list(ports)
            )
        } else if let Some(senders) = rejected_senders(report, true) {
            format!(
                "no balancer checks {listen} with plain HTTP/1: {senders}; {USE_HTTP}; {SEE_SNIPPET}"
            )
        } else if unlisted.is_empty() && self.options.is_site {
            let fronts = list(self.options.settings.from.iter().map(|(ip, _)| ip));
            format!(
                "no balancer checks {listen}: Caddy at {fronts} is down, or cannot reach that port"
            )
        } else if unlisted.is_empty() {
            // HAProxy resets a TCP check before the handshake completes, so the responder never
            // sees it.
            format!(
                "no balancer checks {listen} every {interval:?}: point its HTTP health check there (a TCP check does \
                 not count); {SEE_SNIPPET}"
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
        let listen = report.listen;
        let interval = self.options.settings.interval;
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
        let adopting = self.is_adopting(report).then(|| {
            format!(
                "is not checked by a balancer at {listen} yet, so rollouts will wait: point the balancer's health check \
                 there; {SEE_SNIPPET}"
            )
        });

        let advice = [
            (true, USE_HTTP),
            (
                false,
                "if that is a balancer, use an HTTP check and add it to balancer.from, or else block it in the firewall",
            ),
        ];
        let rejected = advice.into_iter().filter_map(|(listed, advice)| {
            let senders = rejected_senders(report, listed)?;
            Some(format!(
                "recently could not understand a connection to {listen}: {senders}; {advice}"
            ))
        });
        slow.chain(unlisted).chain(rejected).chain(adopting).collect()
    }
}

fn describe_action(verb: &str, target: &Target) -> String {
    format!("{verb} {} at port {}", target.host, target.address.port())
}

/// Describes the rejected connections from inside or outside the `from` networks, if there are any.
fn rejected_senders(report: &Report, listed: bool) -> Option<String> {
    let rejections = report.rejections.iter().filter(|it| it.listed == listed);
    let senders: Vec<_> = rejections.map(|it| format!("{} {}", it.source, it.cause)).collect();
    if senders.is_empty() { None } else { Some(senders.join("; ")) }
}

fn describe_unnamed_checks(coverage: &Coverage) -> String {
    format!("the health checks from {} do not name their target's port", list(&coverage.unnamed))
}

fn list<T: Display>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}
