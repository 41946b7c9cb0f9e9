//! Finds the hosts whose outdated settings may grant access, as after a restore from a snapshot.

use api::v1::{Notice, RecordedSites};
use model::HostId;

/// A host, the digest of its roles, and its copy of the record.
type Settings<'a> = (&'a HostId, &'a str, &'a RecordedSites);

pub(super) fn notice<'a>(all: impl Iterator<Item = Settings<'a>> + Clone) -> Option<Notice> {
    let (.., newest) = all.clone().max_by_key(|(.., copy)| (copy.serial, !copy.settled))?;
    let current = all.clone().filter(|(.., copy)| copy.serial == newest.serial);

    let mut hosts = Vec::new();
    for (host, roles, copy) in all.filter(|(.., copy)| copy.serial < newest.serial) {
        let has_old_roles = current.clone().all(|(_, current, _)| current != roles);
        let mut sites = copy.fronts.iter().filter(|it| it.host == host.as_str());
        if has_old_roles || sites.any(|site| !newest.fronts.contains(site)) {
            hosts.push(host.to_string());
        }
    }

    let text = format!(
        "{}, which may grant access. Update them: `deployinator setup`",
        Notice::OLD_SETTINGS
    );
    (newest.settled && !hosts.is_empty()).then_some(Notice { hosts, text })
}

#[cfg(test)]
mod tests {
    use api::v1::RecordedFront;

    use super::*;

    #[test]
    fn only_an_older_copy_with_other_rights_counts() {
        let [h1, h2] = ["h1", "h2"].map(|name| name.parse().unwrap());
        let copy = |serial, directives, settled| RecordedSites {
            serial,
            fronts: vec![RecordedFront { service: "web".into(), host: "h1".into(), directives }],
            settled,
        };
        for (roles, own, newest, is_alarming) in [
            ("ann", copy(1, 0, true), copy(2, 7, true), true),
            ("ann, eve", copy(1, 7, true), copy(2, 7, true), true),
            ("ann", copy(1, 7, true), copy(2, 7, true), false),
            ("ann", copy(1, 0, true), copy(2, 7, false), false),
            ("ann, eve", copy(2, 7, true), copy(2, 7, true), false),
        ] {
            let found = notice([(&h1, roles, &own), (&h2, "ann", &newest)].into_iter());
            assert_eq!(found.is_some_and(|it| it.is_alarming()), is_alarming, "{roles} {own:?}");
        }
    }
}
