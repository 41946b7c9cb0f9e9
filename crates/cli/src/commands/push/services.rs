//! Chooses the services of a push: the named ones, those that the release defines, or the fleet's only one.

use std::path::Path;

use api::{
    Exit,
    v1::{PushRequest, StatusResponse},
};
use dirstore::Archive;
use model::{ServiceName, fleet::LEVEL_4};

use super::{Local, Source, upload::image, wait_for_fetch};
use crate::{
    args::Push,
    commands::{
        Context,
        shared::{application, fleet_level, image_source::ImageSource, lookup, source::is_store_path},
    },
    failure::Failure,
};

/// Returns at least one.
pub(super) async fn choose(
    context: &Context,
    args: &Push,
    source: &mut Source,
) -> Result<Vec<ServiceName>, Failure> {
    let named = args.services.names();
    let mut defined = match source {
        _ if named.iter().any(ServiceName::is_system) => Vec::new(),
        Source::Fleet(promotion) => application::defined_by(&promotion.release),
        Source::Typed { path, .. } if ImageSource::parse(path).is_some() => Vec::new(),
        Source::Typed { path, .. } => in_directory(path)?,
    };
    if !named.is_empty() && defined.is_empty() {
        return context.services(named).await;
    }
    let status = context.client.status(None).await?;
    if defined.is_empty() && 1 < status.services.len() {
        defined = match source {
            Source::Fleet(promotion) => return application::with_hosts(&promotion.services, &status),
            Source::Typed { path, opened } => {
                in_archive_or_cache(context, args, &status, path, opened).await?
            }
        };
    }
    if defined.is_empty() {
        return Ok(vec![lookup::only_service(&status)?]);
    }
    fleet_level::check_at_least(LEVEL_4, &status, "a release that defines its services")?;
    if named.is_empty() { application::with_hosts(&defined, &status) } else { context.services(named).await }
}

/// Reports an invalid definition before anything is uploaded.
fn in_directory(path: &str) -> Result<Vec<ServiceName>, Failure> {
    let root = Path::new(path);
    let is_readable = root.join(manifest::FILE).metadata().is_ok() && root.read_dir().is_ok();
    match application::defined_in(root) {
        Err(error) if is_readable => {
            let text = format!("push {path}: {}: {}", manifest::FILE, error.problem);
            Err(Failure::new(Exit::Rejected, text, Some(error.next)))
        }
        defined => Ok(defined.unwrap_or_default()),
    }
}

async fn in_archive_or_cache(
    context: &Context,
    args: &Push,
    status: &StatusResponse,
    path: &str,
    opened: &mut Option<Local>,
) -> Result<Vec<ServiceName>, Failure> {
    let root = Path::new(path);
    if (root.is_file() && !is_store_path(root)) || ImageSource::parse(path).is_some() {
        let local = opened.insert(image::open(&context.client, path, args).await?);
        return local.unpacked().map_or(Ok(Vec::new()), |root| in_directory(&root.to_string_lossy()));
    }
    if root.exists() || status.fleet_level < LEVEL_4 {
        return Ok(Vec::new());
    }
    // Only an agent can read the release. A preview does so for any service that accepts this caller and source.
    let mut refusal = None;
    for service in status.services.iter().filter_map(|it| it.service.parse::<ServiceName>().ok()) {
        let preview = async {
            if Archive::is_named(path) {
                wait_for_fetch(context, &service, path).await?;
            }
            let push =
                PushRequest { service: service.to_string(), source: path.into(), ..Default::default() };
            Ok::<_, Failure>(context.client.preview_push(push).await?)
        };
        match preview.await {
            Ok(preview) => {
                return Ok(preview.release.as_ref().map(application::defined_by).unwrap_or_default());
            }
            Err(failure) => refusal = refusal.or(Some(failure)),
        }
    }
    refusal.map_or(Ok(Vec::new()), Err)
}
