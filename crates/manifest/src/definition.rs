//! Checks the services that a manifest defines against the release's files.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path, sync::Arc};

use config::Definition;
use model::definition::{self as record, ServiceDefinition};

use crate::{Error, image, read, tables::DEFAULT_HINT};

/// Reads [`model::Release::definition`] from the release in `root`.
///
/// # Errors
/// The manifest is unusable, or names a program or folder that the release cannot have.
pub fn definition_of(
    root: &Path,
    nix_store: Option<&Path>,
) -> Result<Option<Arc<record::Definition>>, Error> {
    let manifest = read(root, nix_store)?;
    if nix_store.is_none() && ociimage::is_release(root) {
        return image::definition(root, &manifest).map(|definition| Some(Arc::new(definition)));
    }
    let Some(application) = manifest.application()? else { return Ok(None) };
    let tasks =
        [("migrate", &application.tasks.migrate), ("contract", &application.tasks.contract)];
    let tasks = tasks.into_iter().filter_map(|(key, argv)| {
        Some(format!("{key}: {}", program_problem(root, argv.as_ref()?)?))
    });
    let check_service =
        |(ServiceDefinition { name, line, .. }, definition): (&ServiceDefinition, &Definition)| {
            Some(format!("line {line}: service.{name}: {}", service_problem(root, definition)?))
        };
    let services =
        application.record.services.iter().zip(&application.services).filter_map(check_service);
    let jobs = application.record.jobs.iter().filter_map(|job| {
        Some(format!(
            "line {}: job.{}: {}",
            job.line,
            job.name,
            program_problem(root, &job.command)?
        ))
    });
    match tasks.chain(services).chain(jobs).next() {
        Some(problem) => Err(Error::new(problem, DEFAULT_HINT)),
        None => Ok(Some(Arc::new(application.record.clone()))),
    }
}

/// Whether the path is, or links to, an executable file.
#[must_use]
pub fn is_executable(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| metadata.is_file() && metadata.mode() & 0o111 != 0)
}

fn service_problem(root: &Path, definition: &Definition) -> Option<String> {
    if let Some(problem) = definition.needs_image() {
        return Some(problem);
    }
    let program = match &definition.command {
        Some(argv) => program_problem(root, argv),
        None if is_executable(&root.join("bin/serve")) => None,
        None => Some(
            "it has no command, and the release has no bin/serve; add command = [\"PROGRAM\", \"ARGUMENT\"]"
                .into(),
        ),
    };
    let folders = definition.writable.iter().chain(&definition.persistent);
    let mut parts =
        folders.flat_map(|folder| folder.ancestors()).filter(|part| !part.as_os_str().is_empty());
    let file = parts
        .find(|part| root.join(part).symlink_metadata().is_ok_and(|metadata| !metadata.is_dir()));
    let assets = definition.assets.as_ref().and_then(|folder| assets_problem(root, folder));
    program.or(assets).or(file.map(|path| {
        format!(
            "{} is a file or a link in the release, so it cannot be made a writable folder",
            path.display()
        )
    }))
}

fn assets_problem(root: &Path, folder: &Path) -> Option<String> {
    let mut parts = folder.ancestors().filter(|part| !part.as_os_str().is_empty());
    if let Some(link) = parts.find(|part| root.join(part).is_symlink()) {
        return Some(format!(
            "assets: {} is a link; name the folder that it leads to, or copy the files into the release",
            link.display()
        ));
    }
    (!root.join(folder).is_dir()).then(|| missing_assets(folder))
}

pub(crate) fn missing_assets(folder: &Path) -> String {
    format!(
        "assets: the release has no folder {}; build the assets into it, or remove the key",
        folder.display()
    )
}

/// Checks a program that is given by a relative path in the release. A program in `PATH`, an
/// absolute path and the target of a link are skipped, because only hosts can check them.
fn program_problem(root: &Path, argv: &[String]) -> Option<String> {
    let program =
        argv.first().filter(|program| program.contains('/') && !program.starts_with('/'))?;
    let path = root.join(program);
    if is_executable(&path)
        || Path::new(program)
            .ancestors()
            .any(|part| !part.as_os_str().is_empty() && root.join(part).is_symlink())
    {
        return None;
    }
    Some(match path.exists() {
        true => format!("{program} is not executable; chmod +x it"),
        false if program.contains(' ') => {
            format!("the release has no {program:?}; make each word an item of the list")
        }
        false => format!("the release has no {program}"),
    })
}
