//! Warns of a push that can lose data or take a site down, and asks before it begins.

use std::path::Path;

use api::v1::{PushRequest, ServiceStatus};
use model::ServiceName;
use provision::join;

use crate::{
    commands::{
        Context,
        shared::{application, confirm, scratch},
        unless_refused,
    },
    failure::Failure,
    render,
};

/// Asks if the release leaves data behind, or uses it from two processes or hosts. Returns
/// the warnings that were shown. In a script, the push itself reports them.
pub(super) async fn confirm_data(
    context: &Context,
    current: &[ServiceStatus],
    push: &PushRequest,
    source: &Path,
) -> Result<Vec<String>, Failure> {
    if !confirm::must_confirm() {
        return Ok(Vec::new());
    }
    // Only a folder shows its manifest without the fleet's help.
    let may_spread = current.iter().any(|it| it.hosts.len() > 1 && !it.is_system())
        && (!source.is_dir() || has_undeclared_data(source));
    let has_data = sets_key(current, "persistent");
    if !may_spread && !has_data && !sets_key(current, "writable") {
        return Ok(Vec::new());
    }

    // The push reports a refusal with better advice, but existing data must not go unchecked.
    let preview = context.client.preview_push(push.clone()).await;
    let preview = if has_data { preview? } else { unless_refused(preview)? };
    let warnings = preview.data_warnings;
    warn_and_ask(&warnings).await?;
    Ok(warnings)
}

fn has_undeclared_data(folder: &Path) -> bool {
    let definition = application::definition_in(folder).ok().flatten().unwrap_or_default();
    definition.services.iter().any(|it| it.undeclared_data().is_some())
}

/// Whether a release in use sets this key of the manifest.
fn sets_key(services: &[ServiceStatus], key: &str) -> bool {
    let releases = services.iter().flat_map(|service| {
        service
            .hosts
            .iter()
            .flat_map(|host| &host.current)
            .chain(&service.completed)
            .chain(service.active.iter().flat_map(|it| &it.target))
    });
    let defined = releases.flat_map(|release| &release.definition).flat_map(|it| &it.services);
    defined.flat_map(|service| &service.settings).any(|setting| setting.key == key)
}

/// Asks before a host's first `bin/apply`, which has no predecessor to undo it.
pub(super) async fn confirm_first_system(
    context: &Context,
    service: &ServiceName,
) -> Result<(), Failure> {
    if !service.is_system() {
        return Ok(());
    }
    let status = unless_refused(context.client.status(Some(service)).await)?;
    let hosts = status.system.iter().flat_map(|it| &it.hosts).filter(|host| {
        host.is_included()
            && host.current.is_none()
            && host.system.as_ref().is_some_and(|it| it.kind == "script")
    });

    let hosts = join(hosts.map(|it| &it.host));
    if hosts.is_empty() {
        return Ok(());
    }
    warn_and_ask(&[format!("no previous bin/apply on {hosts}: a failure there is not undone")])
        .await
}

pub(super) async fn warn_and_ask(warnings: &[String]) -> Result<(), Failure> {
    warnings.iter().for_each(|warning| render::warn(warning));
    if warnings.is_empty() || !confirm::must_confirm() {
        return Ok(());
    }
    // Prompt on another thread, so that Ctrl-C at the prompt still removes the scratch files.
    scratch::blocking(|| confirm::prompt("push")).await
}
