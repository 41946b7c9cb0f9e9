//! Lets an HTTP probe arrive as a visitor does, and notices if it is turned away all the same.
//!
//! Many frameworks refuse or redirect a request without their domain or HTTPS before any of the
//! application's code runs. Such an answer says nothing about a release.

use std::sync::{MutexGuard, PoisonError};

use model::ReleaseId;
use ports::{ProbeSpec, Prober, prober::ProbeFailure};

use super::world::World;
use crate::sites;

const MAX_REDIRECTS: usize = 3;

#[derive(Debug, Default)]
pub(crate) struct Visits {
    /// The last domain that the service has accepted.
    domain: Option<String>,
    /// The probe's path, if visitors get a page there.
    working_path: Option<String>,
    /// The last new release whose lenient probe was turned away, and the warning about that.
    warning: Option<(ReleaseId, String)>,
}

impl World {
    fn visits(&self) -> MutexGuard<'_, Visits> {
        self.definitions.visits.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The domains of the service's site, starting with the last one that it has accepted.
    fn domains(&self) -> Vec<String> {
        let Some(service) = &self.definitions.service else { return Vec::new() };
        let mut domains = sites::served_domains(&self.context.directories.state, service);
        let accepted = self.visits().domain.clone();
        domains.sort_by_key(|domain| Some(domain) != accepted.as_ref());
        domains
    }

    /// The responder repeats the probe for the balancer, and needs the same domain.
    pub(super) fn pass_domain_to_responder(&self) {
        if let Some(responder) = &self.responder {
            responder.set_domain(self.domains().into_iter().next());
        }
    }

    /// Probes, and fails a new release that turns visitors away from a page that has worked.
    pub(super) async fn probe_as_visitor(
        &self,
        prober: &dyn Prober,
        spec: &ProbeSpec,
        is_new_release: bool,
    ) -> Result<(), ProbeFailure> {
        let result = self.probe_domains(prober, spec, is_new_release).await;
        // Only with `visitor` do the probes of both releases arrive in the same way.
        let ProbeSpec::Http { path, visitor: true, .. } = spec else { return result };

        let working_path = &mut self.visits().working_path;
        match &result {
            Err(ProbeFailure::TurnedAway(status, next))
                if is_dead_end(*status, next.as_ref(), path) =>
            {
                if !is_new_release {
                    *working_path = None;
                } else if working_path.as_ref() == Some(path) {
                    return Err(ProbeFailure::ServerError(regression(*status, path)));
                }
            }
            // A login may be intended, but it hides whether the page works.
            Err(ProbeFailure::TurnedAway(401, _)) => *working_path = None,
            Ok(()) | Err(ProbeFailure::TurnedAway(..)) => *working_path = Some(path.clone()),
            Err(_) => (),
        }
        result
    }

    /// Probes with a domain of the site, if the probe asks for that. The service need accept only
    /// one of them, so that a domain that it does not know yet takes no host out.
    async fn probe_domains(
        &self,
        prober: &dyn Prober,
        spec: &ProbeSpec,
        is_new_release: bool,
    ) -> Result<(), ProbeFailure> {
        let domains = if spec.is_visitor(is_new_release) { self.domains() } else { Vec::new() };
        let mut refused = None;
        let mut without_page = None;
        for domain in domains {
            let result =
                self.probe_page(prober, &spec.clone().for_domain(&domain), is_new_release).await;
            match result {
                Err(
                    refusal @ (ProbeFailure::Rejected(_)
                    | ProbeFailure::TurnedAway(400 | 403 | 421, _)),
                ) => {
                    refused.get_or_insert(refusal);
                }
                // Another domain may have the page, and so show a new release's errors.
                Err(ProbeFailure::TurnedAway(..)) if is_new_release => {
                    without_page.get_or_insert((domain, result));
                }
                Ok(()) | Err(ProbeFailure::TurnedAway(..)) => {
                    self.visits().domain = Some(domain);
                    return result;
                }
                Err(_) => return result,
            }
        }
        if let Some((domain, result)) = without_page {
            self.visits().domain = Some(domain);
            return result;
        }
        match refused {
            Some(refusal) => Err(refusal),
            None => self.probe_page(prober, spec, is_new_release).await,
        }
    }

    /// Follows the redirects that a new release's lenient probe gets. Many front pages only lead to
    /// a language or a login, and the errors are behind them.
    async fn probe_page(
        &self,
        prober: &dyn Prober,
        spec: &ProbeSpec,
        is_new_release: bool,
    ) -> Result<(), ProbeFailure> {
        let first = prober.probe(spec, self.address).await;
        if !is_new_release {
            return first;
        }

        let mut spec = spec.clone();
        let mut last = first.clone();
        for _ in 0..MAX_REDIRECTS {
            let (Err(ProbeFailure::TurnedAway(_, Some(next))), ProbeSpec::Http { path, .. }) =
                (&last, &mut spec)
            else {
                break;
            };
            if next == path {
                break;
            }
            path.clone_from(next);
            last = prober.probe(&spec, self.address).await;
        }
        // Any other result, such as a slow page, says nothing against the release.
        if matches!(last, Ok(()) | Err(ProbeFailure::ServerError(_))) { last } else { first }
    }

    /// Records whether the probe of a new release was turned away.
    pub(super) fn record_probe_warning(
        &self,
        release: &ReleaseId,
        spec: &ProbeSpec,
        result: &Result<(), ProbeFailure>,
    ) {
        let warning = match result {
            Ok(()) => None,
            Err(ProbeFailure::TurnedAway(status, _)) => {
                let has_domain = spec.is_visitor(true) && !self.domains().is_empty();
                let place =
                    if self.prober.is_some() { "the hosts' settings" } else { manifest::FILE };
                warning(spec, *status, has_domain, place)
            }
            Err(_) => return,
        };
        let masked = warning.map(|text| (release.clone(), self.mask().excerpt(&text)));
        self.visits().warning = masked;
    }

    /// The warning about the probe of the release that serves.
    pub(super) fn probe_warning(&self) -> Option<String> {
        let (release, text) = self.visits().warning.clone()?;
        (self.definitions.front()?.0.id == release).then_some(text)
    }
}

/// Whether the answer refuses the domain, lacks the page, or redirects to the same page.
fn is_dead_end(status: u16, next: Option<&String>, path: &str) -> bool {
    matches!(status, 400 | 403 | 404 | 421) || next.is_some_and(|next| next == path)
}

fn regression(status: u16, path: &str) -> String {
    let advice = match status {
        404 => "if the page is gone, probe another path",
        400.. => "check the application's allowed hosts",
        _ => "it redirects to itself, so let the application trust X-Forwarded-Proto",
    };
    format!("GET {path} answered {status}, but worked before; {advice}")
}

/// Says that a lenient probe misses errors, and gives its line with the page to replace. The
/// values of the probe's own headers may be secret, so a probe with headers gets no whole line.
fn warning(spec: &ProbeSpec, status: u16, has_domain: bool, place: &str) -> Option<String> {
    let ProbeSpec::Http { path, visitor, headers, timeout, .. } = spec else { return None };
    let line = if headers.is_empty() {
        format!(
            r#"probe = {{ kind = "http", path = "/PAGE", lenient = true{}, timeout = "{}" }}"#,
            if *visitor { ", visitor = true" } else { "" },
            humantime::format_duration(*timeout)
        )
    } else {
        r#"path = "/PAGE""#.to_owned()
    };
    let advice = match status {
        400 | 403 | 421 if has_domain => {
            "; if every page answers so, add the site's domain to the application's allowed hosts"
                .to_owned()
        }
        _ if has_domain => String::new(),
        _ => probe::header_advice(status, headers).unwrap_or_default(),
    };
    Some(format!(
        "GET {path} answers {status}, so a release with errors would go unnoticed. In {place}, \
         give the probe a page that answers 200: `{line}`{advice}"
    ))
}
