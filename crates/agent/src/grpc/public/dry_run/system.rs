//! Checks a NixOS system on the host that answers a dry run, without fetching or running it.

use std::path::Path;

use api::v1;
use model::{HostId, ReleaseId, ServiceName, fleet::Halt, planner::preview::End, system::Kind};

use crate::context::Context;

pub(super) enum Finding {
    Refused(String),
    NotChecked(&'static str),
}

/// Returns `None` if the system's files suit this host, and for a script release, which has no such
/// check.
pub(super) async fn check(context: &Context, release: &ReleaseId) -> Option<Finding> {
    let settings = context.settings.clone();
    let Some(system) = &settings.system else {
        return Some(Finding::NotChecked("this host has no [system]"));
    };
    if system.kind != Kind::Nixos {
        return None;
    }
    let member = context.store.of(&ServiceName::system()).ok()?.member(release, &system.name);
    let id = member.map_or_else(|| release.clone(), |member| member.id);
    let check = move || {
        if !Path::new(nixstore::DEFAULT_STORE_DIR).join(id.as_str()).exists() {
            Some(Finding::NotChecked("it is not in this host's Nix store yet"))
        } else if nixstore::Index::is_index(&id) {
            Some(Finding::NotChecked("the index has no entry for this host"))
        } else {
            host::system::precheck(&settings, &id).map(Finding::Refused)
        }
    };
    tokio::task::spawn_blocking(check)
        .await
        .unwrap_or(Some(Finding::NotChecked("the check was interrupted")))
}

impl Finding {
    pub(super) fn add_to(self, preview: &mut v1::PreviewPushResponse, host: &HostId) {
        if preview.waves.is_empty() && preview.end() == v1::PreviewEnd::Over {
            return;
        }
        match self {
            Self::Refused(reason) => {
                let hold = v1::Hold {
                    name: "halted".into(),
                    host: Some(host.to_string()),
                    text: Halt::WrongSystem { host: host.clone(), reason }.to_string(),
                    ends_when: "you push a correct system".into(),
                    needs_person: Some(true),
                    ..Default::default()
                };
                preview.holds.insert(0, hold);
                preview.fill_outcome(&End::Held);
            }
            Self::NotChecked(why) => preview.troubles.push(v1::HostReason {
                host: host.to_string(),
                reason: format!(
                    "the system was not checked, because {why}; hosts may still refuse it"
                ),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_blocks_the_push_and_a_missing_check_is_reported() {
        let mut preview = v1::PreviewPushResponse::default();
        let host = "h1".parse().unwrap();
        Finding::NotChecked("WHY").add_to(&mut preview, &host);
        assert!(
            preview.exit_code == 0
                && preview.troubles[0].reason.contains("not checked, because WHY")
        );
        Finding::Refused("WHY".into()).add_to(&mut preview, &host);
        assert_eq!(
            (preview.exit_code, &*preview.holds[0].text),
            (3, "h1 refuses this system: WHY")
        );
    }
}
