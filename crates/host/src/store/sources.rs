//! Restricts the sources of a service's releases. The agent reads a source with its own
//! permissions, and gives the service's user access to the result.

use std::path::{Component, Path, PathBuf};

use config::Settings;
use model::{ReleaseId, ServiceName};
use ports::{channel::is_below, store::ResolveSourceError};

/// Checks a source before it is read. If `is_limited`, the caller has no rights for other services,
/// and may not name their staged releases.
pub fn check(
    settings: &Settings,
    service: &ServiceName,
    source: &str,
    is_limited: bool,
) -> Result<(), ResolveSourceError> {
    let refused = |problem: String, next: String| {
        Err(ResolveSourceError::Invalid { source_name: source.to_owned(), problem, next })
    };
    if is_limited
        && source.starts_with('/')
        && resolve_links(source)
            .starts_with(resolve_links(settings.agent.state_dir.join("releases")))
    {
        let problem = "it is a staged release, which may belong to another service".to_owned();
        return refused(
            problem,
            "push the original, or an earlier release of this service by its id".into(),
        );
    }
    let is_within = |dir: &&str| {
        resolve_links(source).starts_with(resolve_links(settings.agent.state_dir.join(dir)))
    };
    if !service.is_system() && [super::SYSTEM_DIR, super::LOOKUPS_DIR].iter().any(is_within) {
        let problem = "it belongs to a system release, which only root may read".to_owned();
        return refused(problem, "push a release of this service".into());
    }
    let allowed = settings.release_rules(service).map_or(&[][..], |rules| rules.sources);
    match rejection_reason(allowed, service, source) {
        Some(problem) => refused(
            problem,
            format!(
                "push from there, or add the location or \"upload\" to {} on the hosts",
                key(service)
            ),
        ),
        None => Ok(()),
    }
}

/// The configuration key that lists the sources.
#[must_use]
pub fn key(service: &ServiceName) -> String {
    if service.is_system() {
        "system.sources".to_owned()
    } else {
        format!("service.{service}.sources")
    }
}

/// Why a source is not allowed, if it is not.
pub(crate) fn rejection_reason(
    allowed: &[String],
    service: &ServiceName,
    source: &str,
) -> Option<String> {
    let contains = |prefix: &String| {
        if prefix == config::UPLOAD_SOURCE {
            return ReleaseId::from_upload_source(source).is_some();
        }
        if !source.starts_with('/') {
            return is_below(source, prefix);
        }
        let path = resolve_links(source);
        path.starts_with(resolve_links(prefix))
            && !path.components().any(|part| part == Component::ParentDir)
    };
    let is_allowed = allowed.is_empty() || allowed.iter().any(contains);
    (!is_allowed).then(|| format!("it is outside {} ({})", key(service), allowed.join(", ")))
}

/// Resolves symlinks in the part of the path that exists.
fn resolve_links(path: impl AsRef<Path>) -> PathBuf {
    let path = path.as_ref();
    let resolved = |ancestor: &Path| {
        Some(ancestor.canonicalize().ok()?.join(path.strip_prefix(ancestor).ok()?))
    };
    path.ancestors()
        .filter(|_| path.is_absolute())
        .find_map(resolved)
        .unwrap_or_else(|| path.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symlinks_and_dot_dot_cannot_escape_allowed_sources() {
        let dir = tempfile::tempdir().unwrap();
        let at = |path: &str| dir.path().join(path).display().to_string();
        ["api/1", "api2", "web"]
            .into_iter()
            .for_each(|path| std::fs::create_dir_all(at(path)).unwrap());
        std::os::unix::fs::symlink(at("web"), at("api/link")).unwrap();
        let is_allowed = |source: &str| {
            rejection_reason(&[at("api"), "s3://b/api".into()], &"api".parse().unwrap(), source)
                .is_none()
        };
        assert!(
            [at("api/1"), at("api/gone"), "s3://b/api/1.tar.zst".into()]
                .iter()
                .all(|it| is_allowed(it))
        );
        for source in [
            at("api2"),
            at("api/link"),
            at("api/../web"),
            at("api/gone/../../web"),
            "s3://b/web/1".into(),
        ] {
            assert!(!is_allowed(&source), "{source}");
        }
    }
}
