//! Finds what users' directives take from a site, in Caddy's JSON form of its files.

use serde_json::{Value, json};

use super::access_log;
use crate::{Report, record::site::Site};

/// The handlers that answer a request, instead of passing it on.
const RESPONDERS: [&str; 4] = ["static_response", "file_server", "reverse_proxy", "error"];

/// The output of `caddy adapt`. A host without directives reports none.
#[derive(Debug, Clone, Default)]
pub struct Adapted(Value);

struct AdaptedSite<'a> {
    addresses: &'a Value,
    loggers: &'a Value,
    /// The handlers that all requests pass.
    handlers: Vec<&'a Value>,
}

impl Adapted {
    pub(crate) fn parse(report: &Report) -> Self {
        Self(
            serde_json::from_str(report.get("caddy-adapted").unwrap_or_default())
                .unwrap_or_default(),
        )
    }

    /// Whether the directives close the site's block, so that its proxy belongs to another site.
    pub(crate) fn lacks_proxy(&self, site: &Site) -> bool {
        self.find(site).is_some_and(|it| !it.handlers.into_iter().any(is_our_proxy))
    }

    /// Whether the site's access log gets no entries, although it is turned on.
    pub fn lacks_log(&self, site: &Site) -> bool {
        let Some(AdaptedSite { loggers, handlers, .. }) = self.find(site) else { return false };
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
        let Some(AdaptedSite { addresses, handlers, .. }) = self.find(site) else {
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
        if !items(addresses).filter_map(Value::as_str).any(includes_loopback) {
            warnings.push(format!(
                "the site of {service} does not listen on 127.0.0.1, so its certificate cannot be checked. First restrict access with a firewall, and only then remove the directive `bind`"
            ));
        }
        warnings
    }

    /// Returns `None` for a site without directives.
    fn find(&self, site: &Site) -> Option<AdaptedSite<'_>> {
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
            Some(AdaptedSite {
                addresses: &server["listen"],
                loggers: &server["logs"]["logger_names"][&domain],
                handlers: unconditional_handlers(route),
            })
        })
    }
}

/// Whether a listen address, in the form `[NETWORK/]HOST:PORT`, includes 127.0.0.1.
fn includes_loopback(address: &str) -> bool {
    let address = address.split_once('/').map_or(address, |(_, rest)| rest);
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    ["", "0.0.0.0", "[::]", "127.0.0.1", "localhost"].contains(&host)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bind_without_loopback_is_warned_of() {
        let domains = ["shop.example.com"];
        let site =
            json!({ "service": "web", "domains": domains, "has_acme_root": false, "ports": [] });
        let mut site: Site = serde_json::from_value(site).unwrap();
        site.features.has_directives = true;
        let warns = |listen: &[&str]| {
            let server =
                json!({ "listen": listen, "routes": [{ "match": [{ "host": domains }] }] });
            let adapted = Adapted(json!({ "apps": { "http": { "servers": { "srv0": server } } } }));
            adapted.warnings(&site).iter().any(|it| it.contains("`bind`"))
        };

        assert!(warns(&["10.0.0.1:443"]));
        assert!(!warns(&["10.0.0.1:443", "127.0.0.1:443"]));
        for address in [":443", "[::]:443", "tcp4/0.0.0.0:443"] {
            assert!(!warns(&[address]), "{address}");
        }
    }
}
