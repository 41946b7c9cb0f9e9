//! Resolves omitted service names and abbreviated release ids.

use std::collections::BTreeMap;

use api::v1::{HistoryResponse, Release, Rollout, ServiceStatus, StatusResponse};
use model::{RolloutId, ServiceName, ids::InvalidId};

use crate::{
    commands::{Context, unless_refused},
    failure::Failure,
    render::short,
};

/// Shortest abbreviation of a git revision, as in git.
const GIT_ABBREVIATION: usize = 4;

/// Fails if a service is named twice.
pub(crate) fn distinct(named: Vec<ServiceName>) -> Result<Vec<ServiceName>, Failure> {
    match named.iter().enumerate().find(|(at, name)| named[..*at].contains(name)) {
        Some((_, twice)) => {
            Err(Failure::usage(format!("{twice} is named twice"), "name each service once"))
        }
        None => Ok(named),
    }
}

pub(crate) fn only_service(status: &StatusResponse) -> Result<ServiceName, Failure> {
    let names: Vec<&str> = status.services.iter().map(|service| &*service.service).collect();
    let next = match names[..] {
        [only] => return only.parse().map_err(|error| invalid_id(&error)),
        [] if status.system.is_some() => "for the hosts' system, see `deployinator system --help`",
        [] => "declare a service in the configuration of the hosts",
        _ => "name one with --service, or run this in the folder with its deployinator.toml",
    };
    let text = match names.is_empty() {
        true => "the fleet has no services yet".to_owned(),
        false => format!(
            "a service is required; the fleet has {}{}",
            names.join(", "),
            applications_suffix(status)
        ),
    };
    Err(Failure::usage(text, next))
}

/// The named applications, to follow a list of services.
pub(super) fn applications_suffix(status: &StatusResponse) -> String {
    let names: Vec<_> = status.applications().iter().filter_map(|it| it.name).collect();
    if names.is_empty() { String::new() } else { format!("; applications: {}", names.join(", ")) }
}

/// The error for an id from an agent that this version cannot parse.
pub(crate) fn invalid_id(error: &InvalidId) -> Failure {
    Failure::unavailable(error.to_string(), "upgrade the command line to the agents' version")
}

/// Whether the user's input is a prefix of the release's id, or of the short form that `status`
/// prints.
pub(crate) fn matches_prefix(release: &str, query: &str) -> bool {
    release.starts_with(query) || short(release).starts_with(query)
}

/// Resolves the user's input to exactly one of the `known` release ids.
pub(crate) fn release<'a>(
    known: impl Iterator<Item = &'a String>,
    query: &str,
    action: &str,
    hint: &str,
) -> Result<String, Failure> {
    // The id of a store path is its last component.
    let query = query.rsplit('/').find(|part| !part.is_empty()).unwrap_or(query);
    let mut found: Vec<&String> = Vec::new();
    for release in known {
        if release == query {
            return Ok(release.clone());
        }
        if matches_prefix(release, query) && !found.contains(&release) {
            found.push(release);
        }
    }
    let refused = |text: String, next: &str| Err(Failure::rejected(text, next));
    match &found[..] {
        [one] => Ok((*one).clone()),
        [] => refused(format!("{action}: no release matches {query:?}"), hint),
        several => {
            let names =
                several.iter().map(|release| release.as_str()).collect::<Vec<_>>().join(", ");
            let text = format!(
                "{action}: {query:?} is ambiguous; it matches {} releases: {names}",
                several.len()
            );
            refused(text, "type more characters of the id")
        }
    }
}

/// Finds a service's releases by id, rollout, git revision or source. Returns at least one, and several if a
/// revision was built more than once.
pub(crate) fn known_releases<'a>(
    status: Option<&'a ServiceStatus>,
    history: &'a HistoryResponse,
    query: &str,
    action: &str,
    hint: &str,
) -> Result<Vec<&'a Release>, Failure> {
    let known = || releases(status, history);
    let is_labelled = |rollout: &&Rollout| {
        rollout
            .provenance
            .as_ref()
            .is_some_and(|provenance| is_same_revision(&provenance.git_rev, query))
            || rollout.target.as_ref().is_some_and(|target| is_source(target, query))
    };
    let mut found: Vec<&Release> = history
        .rollouts
        .iter()
        .filter(is_labelled)
        .filter_map(|rollout| rollout.target.as_ref())
        .collect();
    // Pushing the already deployed release updates the service's commit, but adds no rollout to the
    // history.
    found.extend(
        status
            .filter(|status| is_same_revision(status.git_rev(), query))
            .and_then(|status| status.completed.as_ref()),
    );
    if found.is_empty() && !known().any(|it| matches_prefix(&it.id, query)) {
        found.extend(
            history.rollouts.iter().filter(|it| is_rollout(it, query)).flat_map(|it| &it.target),
        );
    }
    if found.is_empty() || known().any(|release| release.id == query) {
        let id = release(known().map(|release| &release.id), query, action, hint)?;
        found = known().filter(|release| release.id == id).collect();
    }
    found.sort_by_key(|release| &release.id);
    found.dedup_by_key(|release| &release.id);
    Ok(found)
}

pub(super) fn is_rollout(rollout: &Rollout, query: &str) -> bool {
    RolloutId(rollout.id).to_string() == query
}

impl Context {
    /// Turns a commit or a rollout into the id of its release. Returns any other input as it is.
    pub(crate) async fn release_id(
        &self,
        service: Option<&ServiceName>,
        query: &str,
    ) -> Result<String, Failure> {
        let mut status = unless_refused(self.client.status(service).await)?;
        let recorded = status.with_system().flat_map(|it| {
            it.migrations
                .iter()
                .map(|it| &it.release)
                .chain(it.quarantine.iter().map(|it| &it.release))
        });
        if query.starts_with(model::ReleaseId::DIRECTORY_PREFIX)
            || recorded.into_iter().any(|id| matches_prefix(id, query))
        {
            return Ok(query.to_owned());
        }
        if service.is_none() {
            super::application::keep_project(&mut status);
        }

        let mut found = BTreeMap::new();
        for service in status.with_system() {
            let name = service.service.parse().map_err(|error| invalid_id(&error))?;
            let history = unless_refused(self.client.history(&name, 0).await)?;
            let releases =
                known_releases(Some(service), &history, query, "", "").unwrap_or_default();
            found.extend(releases.into_iter().map(|it| (it.id.clone(), it.clone())));
            // A quarantine outlasts the history.
            for entry in
                service.quarantine.iter().filter(|it| is_same_revision(it.git_rev(), query))
            {
                let id = entry.release.clone();
                found.insert(id.clone(), Release { id, ..Release::default() });
            }
        }
        // So does the record of a migration.
        if found.is_empty() {
            let migrations = status.with_system().flat_map(|service| &service.migrations);
            for migration in migrations.filter(|it| is_same_revision(it.git_rev(), query)) {
                let id = migration.release.clone();
                found.insert(id.clone(), Release { id, ..Release::default() });
            }
        }
        if found.keys().all(|id| matches_prefix(id, query)) {
            return Ok(query.to_owned());
        }
        Ok(only(&Vec::from_iter(found.values()), query, "find the release")?.id.clone())
    }
}

/// Whether `query` is the source that the release was pushed from. An uploaded store path is
/// recorded by its id, which is the last part of the path.
pub(super) fn is_source(release: &Release, query: &str) -> bool {
    release.source == model::output::redact(query)
        || query.rsplit_once('/').is_some_and(|(_, name)| name == release.id)
}

/// Fails unless `found` has exactly one release.
pub(crate) fn only<'a>(
    found: &[&'a Release],
    query: &str,
    action: &str,
) -> Result<&'a Release, Failure> {
    if let [only] = found {
        return Ok(only);
    }
    let names: Vec<String> = found.iter().map(|release| short(&release.id)).collect();
    let text =
        format!("{action}: {} releases came from {query:?}: {}", names.len(), names.join(", "));
    Err(Failure::rejected(text, "name its rollout instead: `deployinator history` lists them"))
}

pub(crate) fn is_hash(text: &str) -> bool {
    text.len() >= GIT_ABBREVIATION && text.bytes().all(|it| it.is_ascii_hexdigit())
}

/// Only hashes can be abbreviated: the tag `v1.2.1` is not `v1.2.10`.
pub(crate) fn is_same_revision(recorded: &str, query: &str) -> bool {
    let share_prefix =
        || recorded.bytes().zip(query.bytes()).all(|(one, other)| one.eq_ignore_ascii_case(&other));
    (!query.is_empty() && recorded == query)
        || (is_hash(recorded) && is_hash(query) && share_prefix())
}

/// All releases in a service's history, newest first, followed by the deployed ones. May contain
/// duplicates.
pub(crate) fn releases<'a>(
    status: Option<&'a ServiceStatus>,
    history: &'a HistoryResponse,
) -> impl Iterator<Item = &'a Release> {
    let in_history = history
        .rollouts
        .iter()
        .flat_map(|rollout| [rollout.target.as_ref(), rollout.before.as_ref()]);
    let running =
        status.into_iter().flat_map(|status| status.hosts.iter().map(|host| host.current.as_ref()));
    let completed = status.and_then(|status| status.completed.as_ref());
    in_history.chain(running).flatten().chain(completed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(input: &str) -> Result<String, String> {
        let known = [
            "dir-0123456789abcdef",
            "dir-0199999999999999",
            "dir-01",
            "mxgjd2a4zyan9szh09sv6kyxp21zyv6h-web-1.2",
            "dir-0123456789abcdef",
        ];
        let known = known.map(str::to_owned);
        release(known.iter(), input, "look", "`deployinator status`")
            .map_err(|failure| failure.text)
    }

    #[test]
    fn a_hash_may_be_abbreviated_and_a_tag_may_not() {
        assert!(
            is_same_revision("1a2b3c4d", "1A2B3")
                && is_same_revision("1a2b3c4", "1a2b3c4d")
                && is_same_revision("v1", "v1")
        );
        assert!(
            !is_same_revision("v1.2.1", "v1.2.10")
                && !is_same_revision("1a2b3c4d", "1a")
                && !is_same_revision("", "")
        );
    }

    #[test]
    fn unique_prefix_selects_release() {
        for input in ["dir-012", "dir-0123456789", "dir-0123456789abcdef"] {
            assert_eq!(resolve(input).as_deref(), Ok("dir-0123456789abcdef"), "{input}");
        }
        assert_eq!(resolve("dir-01").as_deref(), Ok("dir-01"), "an exact match wins over a prefix");
        let web = "mxgjd2a4zyan9szh09sv6kyxp21zyv6h-web-1.2";
        for input in [
            "mxg",
            "mxgjd2-web-1.2",
            web,
            &format!("/nix/store/{web}"),
            &format!("/nix/store/{web}/"),
        ] {
            assert_eq!(resolve(input).as_deref(), Ok(web), "{input}");
        }
    }

    #[test]
    fn unknown_or_ambiguous_prefix_is_rejected() {
        let several = resolve("dir-").unwrap_err();
        assert!(
            several.contains("3 releases") && several.contains("dir-0199999999999999"),
            "{several}"
        );
        assert!(resolve("dir-02").unwrap_err().contains("no release matches"));
    }
}
