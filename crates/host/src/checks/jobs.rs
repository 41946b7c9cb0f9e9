//! Checks that a release's jobs can start, and that it takes no folder from a running job.

use std::{fs, path::Path};

use config::Settings;
use model::{Release, ReleaseId, ServiceName, planner::job_folders};

use super::{check_defined, executable::ExecContext};
use crate::{resolved::Resolver, runs, sharing::obstacles::release_using, store::HostStore};

/// A warning for each job whose program cannot start here. Empty if this host lacks the release's
/// files. The programs of an image are checked when its manifest is read.
#[must_use]
pub fn program_warnings(
    settings: &Settings,
    store: &HostStore,
    name: &ServiceName,
    release: &Release,
) -> Vec<String> {
    let resolve = || {
        let configured =
            settings.services.get(name).filter(|it| it.allows_jobs() && !release.id.is_image())?;
        let resolver = Resolver::new(settings, name, configured);
        let root = super::local_copy(store, &resolver, release);
        if root.is_dir() { resolver.resolve(release, &root).ok() } else { None }
    };
    let Some(service) = resolve() else { return Vec::new() };

    let context = ExecContext {
        directory: service.programs.working_directory.as_deref().unwrap_or(&service.staged),
        path: &service.search_path(),
    };
    let warnings = release.jobs(name).filter_map(|job| {
        let why = check_defined(&service.staged, job.command.first()?, &context).all().next()?;
        Some(format!("may be unable to start the job {}: {why}", job.name))
    });
    warnings.collect()
}

/// Names a running job of another release that uses the persistent folder. Services can share a
/// folder, so this covers all of them.
pub(crate) fn folder_obstacle(state: &Path, release: &ReleaseId, folder: &Path) -> Option<String> {
    let mut services = fs::read_dir(state.join("services")).ok()?.flatten();
    services.find_map(|entry| {
        let service: ServiceName = entry.file_name().to_str()?.parse().ok()?;
        let (_, grant) =
            runs::jobs::running(state, &service).ok()?.into_iter().find(|(_, grant)| {
                grant.release.id != *release
                    && release_using(state, &service, &grant.release, folder).is_some()
            })?;
        Some(job_folders::decline_reason(release, &grant.id()))
    })
}
