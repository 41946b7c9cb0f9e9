//! The optional features of a site, and how the options of `setup` change them.

use api::Failure;
use serde::{Deserialize, Serialize};

use super::{Hold, Site};
use crate::{
    join,
    options::{Domain, Feature, FeatureArgs, TrustedProxy},
};

/// The optional features of a site. All are off by default, which matches a site that Deployinator
/// 0.4 created.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Features {
    /// Those of the site's domains that only redirect.
    pub redirects: Vec<Domain>,
    pub compresses: bool,
    pub has_access_log: bool,
    pub trusted_proxies: Vec<TrustedProxy>,
    pub has_directives: bool,
    /// Omitted if unset, because a changed site file would reload Caddy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hold: Option<Hold>,
}

impl Features {
    pub(crate) fn for_new_site() -> Self {
        Self {
            compresses: true,
            has_access_log: true,
            hold: Some(Hold::DEFAULT),
            ..Self::default()
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Site {
    pub(crate) fn change_features(&mut self, args: &FeatureArgs) -> Result<(), Failure> {
        let usage = |text: &str, next: &str| Err(Failure::usage(text, next));
        if args.disable.iter().any(|feature| args.enables(*feature)) {
            return usage(
                "--disable names an option that this command also sets",
                "omit one of the two",
            );
        }
        let unknown: Vec<_> =
            args.redirects.iter().filter(|it| !self.domains.contains(it)).collect();
        if !unknown.is_empty() {
            let text = format!(
                "{} does not serve {}, so it cannot redirect it",
                self.service,
                join(&unknown)
            );
            let all = join(self.domains.iter().chain(unknown)).replace(' ', "");
            return usage(
                &text,
                &format!("list all domains in the same command: `--domain {all}`"),
            );
        }
        let changes = |feature| args.enables(feature) || args.disable.contains(&feature);
        let features = &mut self.features;
        if changes(Feature::Redirect) {
            features.redirects.clone_from(&args.redirects);
        }
        if changes(Feature::Compress) {
            features.compresses = args.compress;
        }
        if changes(Feature::AccessLog) {
            features.has_access_log = args.access_log;
        }
        if changes(Feature::TrustedProxy) {
            features.trusted_proxies.clone_from(&args.trusted_proxies);
        }
        if changes(Feature::Directives) {
            features.has_directives = args.directives.is_some();
        }
        if changes(Feature::Hold) {
            features.hold = args.hold;
        }
        features.redirects.retain(|domain| self.domains.contains(domain));
        if self.served_domains().next().is_none() {
            let text = format!("every domain of {} would redirect", self.service);
            return usage(&text, "add the target to --domain, or use `--disable redirect`");
        }
        Ok(())
    }

    /// The domains whose requests reach the service.
    pub(crate) fn served_domains(&self) -> impl Iterator<Item = &Domain> {
        self.domains.iter().filter(|domain| !self.features.redirects.contains(domain))
    }

    /// Each domain that redirects, with its target.
    pub(crate) fn redirects(&self) -> impl Iterator<Item = (&Domain, &Domain)> {
        let bare = |domain: &Domain| domain.to_string().trim_start_matches("www.").to_owned();
        self.features.redirects.iter().filter_map(move |from| {
            let target = self.served_domains().min_by_key(|to| bare(to) != bare(from))?;
            Some((from, target))
        })
    }

    pub(crate) fn retry_advice(&self) -> Option<String> {
        let service = &self.service;
        self.features.hold.is_none().then(|| format!(
            "Caddy repeats a GET that has crashed {service}, on every host. To prevent that: `deployinator setup --service {service} --hold 3s`"
        ))
    }

    /// A line for the summary of `setup`, unless the site has no feature.
    pub(crate) fn describe_features(&self) -> Option<String> {
        let features = &self.features;
        let mut parts: Vec<_> =
            self.redirects().map(|(from, to)| format!("a redirect from {from} to {to}")).collect();
        parts.extend(features.compresses.then(|| "compression".to_owned()));
        parts.extend(features.has_access_log.then(|| "an access log".to_owned()));
        let proxies = features.trusted_proxies.iter();
        parts.extend(proxies.map(|proxy| format!("the trusted proxy {proxy}")));
        parts.extend(features.has_directives.then(|| "your directives".to_owned()));
        parts.extend(features.hold.map(|hold| format!("a hold of {hold}")));
        (!parts.is_empty()).then(|| format!("the site of {} has {}", self.service, join(parts)))
    }
}
