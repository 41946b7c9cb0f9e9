//! Chooses the services of a push: the named ones, those that the release defines, or the fleet's
//! only one.

use std::path::Path;

use api::v1::{PushRequest, StatusResponse};
use model::{ServiceName, fleet::since};

use super::{Local, Origin, upload::image, wait_for_fetch};
use crate::{
    args::Push,
    commands::{
        Context,
        shared::{
            application, fleet_level, lookup,
            source::{Source, SourceKind},
        },
    },
    failure::Failure,
};

/// Returns the services to push to. The list is never empty.
pub(super) async fn choose(
    context: &Context,
    args: &Push,
    origin: &mut Origin,
) -> Result<Vec<ServiceName>, Failure> {
    let named = args.services.names();
    let mut defined = match origin {
        _ if named.iter().any(ServiceName::is_system) => Vec::new(),
        Origin::Fleet(promotion) => application::defined_by(&promotion.release),
        Origin::Argument { source, .. } => match source.kind {
            SourceKind::Directory | SourceKind::StorePath => in_directory(&source.name)?,
            SourceKind::File | SourceKind::Image(_) | SourceKind::Url => Vec::new(),
        },
    };
    if !named.is_empty() && defined.is_empty() {
        return lookup::distinct(named);
    }
    let status = context.client.status(None).await?;
    if defined.is_empty() && status.services.len() > 1 {
        defined = match origin {
            Origin::Fleet(promotion) => {
                return application::with_hosts(&promotion.services, &status);
            }
            Origin::Argument { source, opened } => {
                in_archive_or_cache(context, args, &status, source, opened).await?
            }
        };
    }
    if defined.is_empty() {
        let services = application::default_services(&status)?;
        if services.len() > 1 {
            let text = format!(
                "a service is required, because the release has no {} that names any",
                manifest::FILE
            );
            return Err(Failure::usage(
                text,
                "add the project's file to the release, or pass --service",
            ));
        }
        return Ok(services);
    }
    fleet_level::check_at_least(
        since::DEFINITIONS,
        &status,
        "a release that defines its services",
    )?;
    if named.is_empty() {
        application::with_hosts(&defined, &status)
    } else {
        lookup::distinct(named)
    }
}

/// The services that the release at `path` defines. Reports an invalid definition before anything
/// is uploaded.
fn in_directory(path: &str) -> Result<Vec<ServiceName>, Failure> {
    let root = Path::new(path);
    let is_readable = root.join(manifest::FILE).metadata().is_ok() && root.read_dir().is_ok();
    match application::defined_in(root) {
        Err(error) if is_readable => {
            let text = format!("push {path}: {}: {}", manifest::FILE, error.problem);
            Err(Failure::rejected(text, error.hint))
        }
        defined => Ok(defined.unwrap_or_default()),
    }
}

async fn in_archive_or_cache(
    context: &Context,
    args: &Push,
    status: &StatusResponse,
    source: &Source,
    opened: &mut Option<Local>,
) -> Result<Vec<ServiceName>, Failure> {
    if matches!(source.kind, SourceKind::File | SourceKind::Image(_)) {
        let local = opened.insert(image::open(&context.client, source, args).await?);
        return local
            .unpacked()
            .map_or(Ok(Vec::new()), |root| in_directory(&root.to_string_lossy()));
    }
    if source.path().exists() || status.fleet_level < since::DEFINITIONS {
        return Ok(Vec::new());
    }
    // Only an agent can read the release, so ask for a push preview. A preview needs a service: try
    // each, until one accepts this caller and source.
    let mut refusal = None;
    for service in status.services.iter().filter_map(|it| it.service.parse::<ServiceName>().ok()) {
        let preview = async {
            if source.kind == SourceKind::Url {
                wait_for_fetch(context, &service, &source.name).await?;
            }
            let push = PushRequest {
                service: service.to_string(),
                source: source.name.clone(),
                rename_from: args.rename_from.as_ref().map(ToString::to_string),
                ..Default::default()
            };
            Ok::<_, Failure>(context.client.preview_push(push).await?)
        };
        match preview.await {
            Ok(preview) => {
                return Ok(preview
                    .release
                    .as_ref()
                    .map(application::defined_by)
                    .unwrap_or_default());
            }
            Err(failure) => refusal = refusal.or(Some(failure)),
        }
    }
    refusal.map_or(Ok(Vec::new()), Err)
}
