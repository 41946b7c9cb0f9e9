//! Checks a local release for mistakes, before anything is sent.

use std::{path::Path, sync::Arc};

use api::{Client, Exit};
use model::ServiceName;

use crate::{
    args::Push,
    commands::shared::{
        confirm,
        folder::{Folder, IGNORE_FILE},
        scratch::blocking,
        source::{Source, SourceKind},
    },
    failure::Failure,
    render,
};

/// Checks the source. Returns it as a [`Folder`] if it is a directory outside the Nix store.
pub(super) async fn before_upload(
    client: &Client,
    source: &Source,
    args: &Push,
) -> Result<Option<Arc<Folder>>, Failure> {
    let root = source.path().to_owned();
    if source.kind != SourceKind::Directory {
        if !args.exclude.is_empty() {
            let text = format!("push {source}: --exclude is for a directory");
            return Err(Failure::usage(text, "leave the files out when you build the release"));
        }
        if source.kind == SourceKind::StorePath
            && !args.services.names().iter().any(ServiceName::is_system)
        {
            let cluster = cluster_name(client, &root).await;
            let mistakes = manifest::likely_mistakes(&root, root.parent(), cluster.as_deref());
            mistakes.iter().for_each(|mistake| render::warn(mistake));
        }
        return Ok(None);
    }

    // The hosts may be able to read a directory that this user cannot.
    if args.exclude.is_empty() && root.read_dir().is_err() {
        return Ok(None);
    }
    let patterns = args.exclude.clone();
    let folder = Arc::new(blocking(move || Folder::open(&root, &patterns)).await?);
    if args.no_upload && folder.has_rules() {
        let text = format!(
            "push {source}: {IGNORE_FILE} leaves files out, but with --no-upload hosts copy them all"
        );
        let next = "omit --no-upload, or push a directory that has only the release's files";
        return Err(Failure::rejected(text, next));
    }

    // With --no-upload the hosts use their own copy, which may be another build.
    if !args.no_upload {
        folder.check_commands(&format!("push {source}"))?;
    }
    review(client, folder.clone(), args).await?;
    Ok(Some(folder))
}

/// Replaces the advice of a refused push, if the source is a project that is meant to be pushed as
/// an image.
pub(super) fn advise_image(source: &str, failure: Failure) -> Failure {
    if failure.exit != Exit::Rejected || !is_only_a_dockerfile(Path::new(source)) {
        return failure;
    }
    let next = format!(
        "it has a Dockerfile, so push its image: `docker build --platform linux/amd64 -t app {source} && deployinator push docker-daemon:app`; for Arm hosts, use linux/arm64"
    );
    Failure { next: Some(next), ..failure }
}

fn is_only_a_dockerfile(root: &Path) -> bool {
    let has = |name: &str| root.join(name).exists();
    let manifest = manifest::read(root, None).unwrap_or_default();
    let application = manifest.application().ok().flatten();
    let has_commands =
        application.is_some_and(|it| it.services.iter().all(|service| service.command.is_some()));
    (has("Dockerfile") || has("Containerfile"))
        && !has("bin/serve")
        && !has("bin/apply")
        && !has_commands
}

/// Prints the warnings, and asks before credentials are sent. A dry run sends them too.
pub(super) async fn review(
    client: &Client,
    folder: Arc<Folder>,
    args: &Push,
) -> Result<(), Failure> {
    let cluster = cluster_name(client, folder.root()).await;
    let must_confirm = confirm::must_confirm() && !args.no_upload;
    blocking(move || {
        folder.warnings(cluster.as_deref()).iter().for_each(|warning| render::warn(warning));
        if must_confirm && folder.credentials().next().is_some() {
            confirm::prompt("send files that may contain credentials")?;
        }
        Ok(())
    })
    .await
}

/// Fetches the cluster's name, but only if the release has a manifest, because only the manifest
/// checks need it.
async fn cluster_name(client: &Client, root: &Path) -> Option<String> {
    if !root.join(manifest::FILE).exists() {
        return None;
    }
    Some(client.status(None).await.ok()?.cluster)
}
