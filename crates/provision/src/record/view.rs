//! Compares records key by key, to show a difference and to detect a stale file.

use std::collections::{BTreeMap, BTreeSet};

use model::HostId;
use sha2::{Digest as _, Sha256};
use toml::{Table, Value};

use super::{
    FleetRecord, Origin, SiteRecord,
    files::{self, ConfigFiles},
};
use crate::{edit::fleet_file::policy, join};

/// Parts of the keys that grant rights or run programs. A difference lists them first.
const SENSITIVE: [&str; 10] = [
    "people",
    "access",
    "oidc",
    "user",
    "group",
    "signatures",
    "sources",
    "command",
    "before_migrate",
    "programs",
];
/// These follow from a site's hosts.
const DERIVED: [&str; 2] = [".balancer.from", ".balancer.interval"];

/// A key, and its host unless it belongs to the fleet.
type Place = (String, Option<HostId>);

pub(crate) struct Difference {
    place: Place,
    old: Option<String>,
    new: Option<String>,
    /// For a replaced attachment, the digests of its old and new content.
    versions: Option<[String; 2]>,
}

impl Difference {
    pub(crate) fn grants_access(&self) -> bool {
        let key = &self.place.0;
        key.starts_with("people.") || key.starts_with("access.") || key.ends_with(".directives")
    }

    pub(crate) fn is_address(&self) -> bool {
        ["agent.listen", "agent.advertise"].contains(&self.place.0.as_str())
    }

    fn id(&self) -> String {
        format!("{}@{}", self.place.0, join(&self.place.1))
    }
}

pub(crate) fn digest(content: &(impl AsRef<[u8]> + ?Sized)) -> String {
    ports::format::hex(&Sha256::digest(content))
}

impl FleetRecord {
    /// Gives the record the next serial if it differs from its predecessor.
    pub(crate) fn stamp(&mut self, previous: &Self) {
        if self != previous {
            self.serial = previous.serial.saturating_add(1);
            for difference in differences(previous, self) {
                self.changed_at.insert(difference.id(), self.serial);
                // Git may ignore an attachment, so it can be stale at any serial.
                self.changed_at.extend(difference.versions.map(|[old, _]| (old, u64::MAX)));
            }
        }
    }

    /// CI applies each commit from a new checkout, so its file never gets the next serial.
    pub(crate) fn was_changed_by(&self, origin: &Origin, difference: &Difference) -> bool {
        self.changed_at.get(&difference.id()).and_then(|it| self.origins.get(it)) == Some(origin)
    }

    pub(crate) fn has_changed_since(&self, serial: u64, difference: &Difference) -> bool {
        let is_later =
            |id: &String| self.changed_at.get(id).is_some_and(|changed| *changed > serial);
        is_later(&difference.id()) || difference.versions.iter().any(|[_, new]| is_later(new))
    }

    /// Each value, and whether it may be shown.
    fn values(&self, shows_attachments: bool) -> BTreeMap<Place, (String, bool)> {
        let mut values = BTreeMap::new();
        let mut add = |key: String, host: Option<&HostId>, value: String, is_public: bool| {
            let is_shown = is_public && !files::is_secret(&key, &value);
            values.insert((key, host.cloned()), (value, is_shown));
        };
        add("jobs".into(), None, (!self.disables_jobs).to_string(), true);

        for host in self.hosts.iter().map(|host| &host.name) {
            for name in self.services_of(host) {
                add(format!("service.{name}.hosts"), Some(host), format!("\"{host}\""), true);
            }
            let all = self.derive(host);
            for (name, text) in &all.0 {
                let is_attachment = files::is_attachment(name) && !shows_attachments;
                for (key, value) in all.only(name).keys() {
                    let is_public =
                        !is_attachment || key.starts_with("people.") || key.ends_with(".user");
                    if !(files::is_derived(name) && DERIVED.iter().any(|end| key.ends_with(end))) {
                        add(key, Some(host), value, is_public);
                    }
                }
                if is_attachment {
                    add(format!("file {name}"), Some(host), text.clone(), false);
                }
            }
        }

        for (name, service) in &self.services {
            for (key, value) in service.policy.iter().flat_map(|text| policy::keys(text)) {
                add(format!("service.{name}.policy.{key}"), None, value, true);
            }
            let Some(site) = service.active_site() else { continue };
            for (key, value) in ConfigFiles::from_table(&site.to_table()).keys() {
                add(format!("service.{name}.site.{key}"), None, value, true);
            }
            for (key, _, text) in site.attachments() {
                add(format!("service.{name}.site.{key}"), None, text.clone(), false);
            }
        }
        values
    }
}

impl SiteRecord {
    /// The site's keys in a fleet file, without its attachments.
    pub(crate) fn to_table(&self) -> Table {
        fn list<T: ToString>(items: impl IntoIterator<Item = T>) -> Option<Value> {
            let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
            (!items.is_empty()).then(|| items.into())
        }
        let features = &self.options.features;
        let entries = [
            ("domains", list(&self.options.domains)),
            ("fronts", list(&self.fronts)),
            ("redirect", list(&features.redirects)),
            ("trusted_proxy", list(&features.trusted_proxies)),
            ("compress", Some(features.compresses.into())),
            ("access_log", Some(features.has_access_log.into())),
            ("hold", features.hold.map(|hold| hold.to_string().into())),
            ("acme_directory", self.options.acme_directory.clone().map(Value::from)),
        ];
        entries.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect()
    }

    /// The key, the name on a front host, and the content of each file.
    pub(crate) fn attachments(&self) -> impl Iterator<Item = (&'static str, String, &String)> {
        let all = [
            ("directives", self.options.directives_file(), self.active_directives()),
            ("maintenance_page", self.options.page_file(), self.page.as_ref()),
            ("acme_root", self.options.root_file(), self.acme_root.as_ref()),
        ];
        all.into_iter().filter_map(|(key, name, text)| Some((key, name, text?)))
    }
}

pub(crate) fn differences(before: &FleetRecord, after: &FleetRecord) -> Vec<Difference> {
    compare(before, after, false)
}

/// With `shows_attachments`, only values that look like passwords are hidden.
pub(crate) fn compare(
    before: &FleetRecord,
    after: &FleetRecord,
    shows_attachments: bool,
) -> Vec<Difference> {
    let before = before.values(shows_attachments);
    let after = after.values(shows_attachments);
    let show = |(value, is_shown): &(String, bool)| {
        if *is_shown { value.clone() } else { "(hidden)".to_owned() }
    };

    let mut differences = Vec::new();
    for place in before.keys().chain(after.keys()).collect::<BTreeSet<_>>() {
        let old = before.get(place);
        let new = after.get(place);
        if old.map(|(value, _)| value) != new.map(|(value, _)| value) {
            let is_attachment = place.0.starts_with("file ") || place.0.ends_with(".directives");
            let version = |(text, _): &(String, bool)| {
                digest(&format!("{}@{} {text}", place.0, join(&place.1)))
            };
            differences.push(Difference {
                versions: old
                    .zip(new)
                    .filter(|_| is_attachment)
                    .map(|(old, new)| [old, new].map(version)),
                place: place.clone(),
                old: old.map(show),
                new: new.map(show),
            });
        }
    }
    differences
}

/// One line for each change, with the hosts that share it.
pub(crate) fn describe<'a>(differences: impl IntoIterator<Item = &'a Difference>) -> Vec<String> {
    let mut groups: BTreeMap<_, Vec<&HostId>> = BTreeMap::new();
    for Difference { place: (key, host), old, new, .. } in differences {
        let line = match (old, new) {
            (Some(old), Some(new)) if old == new => format!("~ {key} changes"),
            (Some(old), Some(new)) => format!("~ {key} = {old} → {new}"),
            (None, Some(new)) => format!("+ {key} = {new}"),
            (_, None) => format!("- {key}"),
        };
        let is_ordinary = !key.split('.').any(|part| SENSITIVE.contains(&part));
        groups.entry((is_ordinary, key, line)).or_default().extend(host);
    }
    let lines = groups.into_iter().map(|((.., line), hosts)| match hosts.is_empty() {
        true => line,
        false => format!("{line}  ({})", join(hosts)),
    });
    lines.map(|line| model::output::sanitize(&line).into_owned()).collect()
}
