//! Finds what users' directives take from a site, in Caddy's JSON form of its files.

use serde_json::{Value, json};

use super::{Site, access_log};
use crate::Report;

/// The handlers that answer a request, instead of passing it on.
const RESPONDERS: [&str; 4] = ["static_response", "file_server", "reverse_proxy", "error"];

/// The output of `caddy adapt`. A host without directives reports none.
#[derive(Debug, Clone, Default)]
pub struct Adapted(Value);

impl Adapted {
    pub(super) fn parse(report: &Report) -> Self {
        Self(
            serde_json::from_str(report.get("caddy-adapted").unwrap_or_default())
                .unwrap_or_default(),
        )
    }

    /// Whether the directives close the site's block, so that its proxy belongs to another site.
    pub(super) fn lacks_proxy(&self, site: &Site) -> bool {
        self.find(site).is_some_and(|(_, handlers)| !handlers.into_iter().any(is_our_proxy))
    }

    /// Whether the site's access log gets no entries, although it is turned on.
    pub fn lacks_log(&self, site: &Site) -> bool {
        let Some((loggers, handlers)) = self.find(site) else { return false };
        let path = access_log::path(&site.service);
        // Caddy 2.6 has one logger for a domain, and later versions a list.
        let mut names = items(loggers).chain([loggers]).filter_map(Value::as_str);
        let is_logged =
            names.any(|name| self.0["logging"]["logs"][name]["writer"]["filename"] == path);
        let is_skipped = handlers.iter().any(|it| it["skip_log"] == true || it["log_skip"] == true);
        site.features.has_access_log && (!is_logged || is_skipped)
    }

    pub(crate) fn warnings(&self, site: &Site) -> Vec<String> {
        let service = &site.service;
        let Some((_, handlers)) = self.find(site) else {
            let is_unchecked = site.features.has_directives;
            return Vec::from_iter(is_unchecked.then(|| format!("the directives of {service} were not checked, because `caddy adapt` does not show its site")));
        };

        let mut warnings = Vec::new();
        let responder = handlers.into_iter().find(|it| {
            RESPONDERS.iter().any(|name| it["handler"] == *name)
                && it["pass_thru"] != true
                && it["handle_response"].is_null()
        });
        if !responder.is_some_and(is_our_proxy) {
            warnings.push(format!(
                "the directives of {service} answer all requests, so none reaches the site's proxy. Unless you intend that, limit them to a path"
            ));
        }
        if self.lacks_log(site) {
            warnings.push(format!(
                "the directives of {service} replace or skip its access log, so `deployinator hosts requests` misses its requests. Remove that directive to get the log back"
            ));
        }
        warnings
    }

    /// The loggers of a site with directives, and the handlers that all its requests pass.
    fn find(&self, site: &Site) -> Option<(&Value, Vec<&Value>)> {
        let domain =
            site.served_domains().next().filter(|_| site.features.has_directives)?.to_string();
        let servers = self.0["apps"]["http"]["servers"].as_object()?.values();
        let is_plain = |address: &Value| address.as_str().is_some_and(|it| it.ends_with(":80"));
        let is_site = |route: &&Value| {
            items(&route["match"])
                .any(|it| it["path"].is_null() && items(&it["host"]).any(|host| *host == domain))
        };
        servers.filter(|server| !items(&server["listen"]).all(is_plain)).find_map(|server| {
            let route = items(&server["routes"]).find(is_site)?;
            Some((&server["logs"]["logger_names"][&domain], unconditional_handlers(route)))
        })
    }
}

fn unconditional_handlers(route: &Value) -> Vec<&Value> {
    let mut handlers = Vec::new();
    for handler in items(&route["handle"]) {
        handlers.push(handler);
        // Only the first matching route of a group runs, as with `handle`.
        let mut groups = Vec::new();
        for inner in items(&handler["routes"]) {
            let matches_all =
                inner["match"].is_null() || inner["match"] == json!([{ "path": ["/*"] }]);
            if matches_all && !groups.contains(&inner["group"].as_str()) {
                handlers.extend(unconditional_handlers(inner));
            }
            groups.extend(inner["group"].as_str().map(Some));
        }
    }
    handlers
}

/// A site without hosts has an error in place of the proxy.
fn is_our_proxy(handler: &Value) -> bool {
    handler["health_checks"]["active"]["port"].is_number()
        || (handler["handler"] == "error" && handler["status_code"] == 503)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
