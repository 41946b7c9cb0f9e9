//! Opens a local source that is, or may be, a container image.

use std::{fs, path::Path};

use api::{Client, Exit};
use dirstore::ImageOptions;
use model::{ServiceName, fleet::since};
use ociimage::{Config, Platform, Selection};

use super::local::{Local, scratch_failure};
use crate::{
    args::Push,
    commands::shared::{
        application, fleet_level,
        image_source::ImageSource,
        scratch::Scratch,
        source::{Source, SourceKind},
    },
    commands::unless_refused,
    failure::Failure,
    render,
};

/// Opens an image, or a service's archive or executable.
pub(in crate::commands::push) async fn open(
    client: &Client,
    source: &Source,
    args: &Push,
) -> Result<Local, Failure> {
    // Only an image needs the status, so defer any error until the source is known to be an image.
    let status = client.status(None).await;
    let agent_platform = || status.as_ref().ok()?.platform.parse().ok();
    let platform = args.platform.clone().or_else(agent_platform).unwrap_or_else(Platform::native);
    let tag = if let SourceKind::Image(ImageSource::Path(_, tag)) = &source.kind {
        tag.clone()
    } else {
        None
    };

    let manifest = args.manifest.as_deref().map(read_manifest).transpose()?;
    let scratch = Scratch::new().map_err(scratch_failure)?;
    let path = match &source.kind {
        SourceKind::Image(image) => image.save(&platform, scratch.path()).await?,
        _ => source.path().to_owned(),
    };
    if !path.exists() {
        return Err(Failure::new(
            Exit::Rejected,
            format!("push {source}: no such file or directory"),
            None,
        ));
    }

    let options =
        ImageOptions { selection: Selection { tag, platform: platform.clone() }, manifest };
    let local =
        Local::unpack(&source.name, path, ports::store::Target::Service, options, scratch).await?;
    let image_root = if local.id.is_image() { local.unpacked() } else { None };
    let Some(root) = image_root else {
        return refuse_image_flags(source, args).map(|()| local);
    };

    let status = status?;
    fleet_level::check_at_least(since::DEFINITIONS, &status, "a container image")?;
    let built_for = Config::read(&root).unwrap_or_default().architecture;
    if !platform.can_run(&built_for) {
        let built_for = format!("linux/{}", built_for.escape_debug());
        let text = match args.platform {
            Some(_) => format!("push {source}: the image is for {built_for}, not for {platform}"),
            None => format!(
                "push {source}: the image is for {built_for}, but {} is {platform}",
                status.answered_by
            ),
        };
        let next = format!(
            "build it with `docker build --platform {platform}`. If the service's hosts are {built_for}, push with --platform {built_for}"
        );
        return Err(Failure::rejected(text, &next));
    }

    if args.manifest.is_none()
        && Path::new(manifest::FILE).exists()
        && !root.join(manifest::FILE).exists()
    {
        render::warn(&format!(
            "the image has no {0} in its WORKDIR, so the one in this folder does not apply; COPY it there, or pass --manifest {0}",
            manifest::FILE
        ));
    }
    Ok(local)
}

/// Warns if an image that defines no services replaces a release that did, as after a forgotten
/// `--manifest`.
pub(super) async fn warn_of_lost_manifest(
    client: &Client,
    services: &[ServiceName],
    local: &Local,
) -> Result<(), Failure> {
    if !local
        .unpacked()
        .is_some_and(|root| application::defined_in(&root).is_ok_and(|it| it.is_empty()))
    {
        return Ok(());
    }
    let status = unless_refused(client.status(None).await)?;
    let was_defined = |name: &&ServiceName| {
        let completed =
            status.service(name.as_str()).and_then(|service| service.completed.as_ref());
        completed.is_some_and(|release| application::defined_by(release).contains(name))
    };
    for name in services.iter().filter(was_defined) {
        render::warn(&format!(
            "the current release defines {name} in its {}, but this image does not. It will run the image's own command, \
             without migration, writable or persistent folders. If that is a mistake, COPY the file or pass --manifest",
            manifest::FILE
        ));
    }
    Ok(())
}

/// Fails if `--manifest` or `--platform` was passed. Called for sources that are not local images.
pub(super) fn refuse_image_flags(source: &Source, args: &Push) -> Result<(), Failure> {
    let flag = args
        .manifest
        .as_ref()
        .map(|_| "--manifest")
        .or(args.platform.as_ref().map(|_| "--platform"));
    let Some(flag) = flag else { return Ok(()) };
    let text = format!("push {source}: {flag} is for a container image on this machine");
    Err(Failure::usage(text, "omit it"))
}

fn read_manifest(path: &Path) -> Result<Vec<u8>, Failure> {
    let read = |file| ports::text::read_bytes(file, manifest::MAX_BYTES);
    fs::File::open(path).and_then(read).map_err(|error| {
        let next = "name a deployinator.toml; `deployinator init` writes one";
        Failure::rejected(format!("push: read --manifest {}: {error}", path.display()), next)
    })
}
