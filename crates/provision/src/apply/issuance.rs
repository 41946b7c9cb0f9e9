//! Waits for a site's certificates, without using up the CA's rate limits.
//!
//! Let's Encrypt allows five failed validations an hour for a name. Each reload of Caddy starts an
//! attempt to get the certificate, and a failed attempt can use up two validations, one for each
//! type of challenge. Caddy's automatic retries do not count towards the limit, because they go to
//! the staging CA first.

use std::{net::SocketAddr, time::Duration};

use api::{Exit, Failure};
use serde_json::Value;

use super::reload;
use crate::{
    Report, Request, Session,
    inspect::{facts::Host, network::accepts},
    join,
    options::Domain,
    plan::https::{CADDY_PORTS, FrontSite, HTTP_PORT},
    resolve,
};

const FAILED_ATTEMPTS_PER_HOUR: u32 = 2;

/// The certificates of one front host.
pub(crate) struct Issuance<'a> {
    pub(crate) session: &'a Session,
    pub(crate) front: &'a Host,
    /// This run has reloaded Caddy, which then asks for all missing certificates.
    pub(crate) is_reloaded: bool,
}

impl Issuance<'_> {
    /// Returns the summary's line about the certificate.
    pub(crate) async fn wait(
        &mut self,
        site: &FrontSite,
        domain: &Domain,
    ) -> Result<String, Failure> {
        let name = self.front.name();
        self.session.progress(&format!("{name}: checking the certificate of {domain}"));
        let timeout = if self.is_reloaded { self.session.timeout } else { Duration::ZERO };
        let mut report = self.run(&[Request::AwaitCertificate {
            since: self.front.facts.time,
            timeout,
            domain,
        }])?;
        if report.get("issuer").is_none() {
            report = self.retry(site, domain, report).await?;
        }
        if let Some(issuer) = report.get("issuer") {
            let expiry = report.get("expiry").unwrap_or_default();
            return Ok(format!("{domain} has a certificate from {issuer}, until {expiry}"));
        }
        let mut next = self.advice(site, domain, &report);
        let error = logged_error(&report, "log");
        // Caddy renews no certificate from a file, and this run may only have reloaded it.
        if error.is_none() && report.get("expired").is_some() {
            next = format!(
                "if the certificate is your own, replace its files on {name}. Otherwise make Caddy try at once, \
                 with `systemctl restart caddy` there. Then run the same command again"
            );
        }
        Err(match error {
            Some(error) => self.failure(Exit::Failed, domain, &report, &error, &next),
            None => {
                let cause = format!(
                    "Caddy has logged no error within {}",
                    humantime::format_duration(self.session.timeout)
                );
                self.failure(Exit::GaveUp, domain, &report, &cause, &next)
            }
        })
    }

    /// Waits for another attempt, if that can succeed.
    async fn retry(
        &mut self,
        site: &FrontSite,
        domain: &Domain,
        report: Report,
    ) -> Result<Report, Failure> {
        let name = self.front.name();
        let since =
            report.get("time").and_then(|time| time.parse().ok()).unwrap_or(self.front.facts.time);
        let wait =
            |since| Request::AwaitCertificate { since, timeout: self.session.timeout, domain };
        if self.is_reloaded {
            // The CA's challenge may have reached another front host before the site was configured
            // there.
            let may_be_early = !site.peers.is_empty() && logged_error(&report, "log").is_some();
            if !may_be_early
                || is_rate_limited(&report)
                || closed_ports(site, domain).await.is_some()
            {
                return Ok(report);
            }
            self.session.progress(&format!(
                "{name}: the first attempt has failed; Caddy tries again in a minute"
            ));
            let second = self.run(&[wait(since + 1)])?;
            let has_result =
                second.get("issuer").is_some() || logged_error(&second, "log").is_some();
            return Ok(if has_result { second } else { report });
        }
        if let Some(obstacle) =
            closed_ports(site, domain).await.or_else(|| attempts_exhausted(&report))
        {
            let error = logged_error(&report, "last-failure")
                .unwrap_or_else(|| "the CA has issued none".to_owned());
            let cause = format!(
                "{error}\n  no new attempt was made, because {obstacle}. Let's Encrypt allows only five failed validations an hour"
            );
            let verb = if report.get("expired").is_some() { "restart" } else { "reload" };
            let next = format!(
                "{}. Caddy also retries by itself; once the cause is fixed, `systemctl {verb} caddy` on {name} tries at once",
                self.advice(site, domain, &report)
            );
            reload::warn(self.session, self.front);
            return Err(self.failure(Exit::Failed, domain, &report, &cause, &next));
        }
        // After a failure, Caddy waits up to hours before its next attempt. A reload makes it try
        // now.
        reload::confirm(self.session, [self.front], true).map_err(|_| {
            self.failure(
                Exit::Failed,
                domain,
                &report,
                "Caddy was not reloaded",
                "wait for its next attempt",
            )
        })?;
        let mut trigger = Request::ReloadCaddy { starts: false };
        // A reload does not reliably begin a renewal that has already failed.
        if report.get("expired").is_some() {
            self.session.warn(&format!(
                "{name}: restarting Caddy to renew the certificate of {domain}, which closes its sites for up to 5 s"
            ));
            trigger = Request::RestartCaddy;
        }
        let requests = [Request::CheckCaddy, trigger, wait(since)];
        self.is_reloaded = true;
        self.run(&requests)
    }

    fn run(&self, requests: &[Request<'_>]) -> Result<Report, Failure> {
        Ok(self.session.run(&self.front.ssh, "wait for the certificate", requests)?)
    }

    fn advice(&self, site: &FrontSite, domain: &Domain, report: &Report) -> String {
        if is_rate_limited(report) {
            return "wait until the CA's rate limit has passed; then run the same command again"
                .to_owned();
        }
        if is_account_damaged(report) {
            return format!(
                "Caddy cannot use its account with this CA. To get a new one for all sites of {} that use the CA, rename \
                 the CA's folder there, usually in /var/lib/caddy/.local/share/caddy/acme, and run `systemctl reload \
                 caddy`; then run the same command again",
                self.front.name()
            );
        }

        let target = match site.peers.is_empty() {
            true => self.front.name().to_string(),
            false => "the front hosts or their balancer".to_owned(),
        };
        format!(
            "make sure that {domain} points to {target} with all of its A and AAAA records, that the CA reaches ports 80 and \
             443 there, and that the host reaches the CA; then run the same command again"
        )
    }

    fn failure(
        &self,
        exit: Exit,
        domain: &Domain,
        report: &Report,
        cause: &str,
        next: &str,
    ) -> Failure {
        let name = self.front.name();
        let problem = match report.get("expired") {
            Some(date) => format!("the certificate for {domain} on {name} expired on {date}"),
            None => format!("{domain} has no certificate on {name}"),
        };
        let text = format!("the hosts are set up, but {problem}: {cause}");
        Failure::new(exit, text, Some(next))
    }
}

/// Returns a message if this machine can connect to none of the ports that ACME challenges use.
async fn closed_ports(site: &FrontSite, domain: &Domain) -> Option<String> {
    let ports: &[u16] = if site.peers.is_empty() { &CADDY_PORTS } else { &[HTTP_PORT] };
    let addresses = resolve(&domain.to_string()).await;
    for ip in &addresses {
        for port in ports {
            if accepts(SocketAddr::new(*ip, *port)).await {
                return None;
            }
        }
    }
    // A domain that does not resolve here is no obstacle: a private CA may see DNS records that
    // this machine does not.
    (!addresses.is_empty())
        .then(|| format!("this machine cannot connect to port {} of {domain}", join(ports)))
}

fn attempts_exhausted(report: &Report) -> Option<String> {
    let failed: u32 = report.get("failed-attempts")?.parse().ok()?;
    (failed >= FAILED_ATTEMPTS_PER_HOUR).then(|| format!("{failed} have failed in the last hour"))
}

fn is_rate_limited(report: &Report) -> bool {
    report.all("last-failure").any(|line| line.contains("acme:error:rateLimited"))
}

/// Caddy 2.6 registers an account for each of its first domains at once, and writes them all to the
/// same two files. That can leave invalid JSON, or the key of another account.
fn is_account_damaged(report: &Report) -> bool {
    report.all("last-failure").any(|line| {
        line.contains("getting ACME account") || line.contains("JWS verification error")
    })
}

/// The first error in the lines of Caddy's log that the report has under `key`.
fn logged_error(report: &Report, key: &str) -> Option<String> {
    report.all(key).find_map(|line| {
        let entry: Value = serde_json::from_str(line).ok()?;
        entry["problem"]["detail"].as_str().or(entry["error"].as_str()).map(str::to_owned)
    })
}
