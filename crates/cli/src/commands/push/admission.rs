//! Checks that the fleet can read a release's `deployinator.toml`, and that the target services do
//! not belong to another application.
//!
//! The fleet enforces both. Checking here saves the upload, and covers agents that are too old to
//! explain a refusal.

use std::path::Path;

use api::{Client, Exit, v1::PushRequest};
use model::{
    ApplicationName, Release, ServiceName,
    definition::{NEW_KEYS, NewKey},
    fleet::{Rejection, Warning, since},
};

use crate::{
    args::Push,
    commands::{
        check_quorum,
        shared::{application, confirm, scratch},
    },
    failure::Failure,
    render,
};

/// Checks the release in `root`. An invalid manifest is reported elsewhere.
pub(super) async fn check_local(
    client: &Client,
    services: &[ServiceName],
    root: &Path,
    args: &Push,
) -> Result<(), Failure> {
    let definition = application::definition_in(root).ok().flatten().unwrap_or_default();
    if definition.name.is_none() {
        // An image may lack its project's `deployinator.toml`, so use the project in the current
        // directory.
        application::check_named(client, services).await?;
    }
    let Some(key) = definition.newest_key() else { return Ok(()) };
    let status = client.status(None).await?;
    if status.fleet_level < key.level {
        check_quorum(&status, "read the fleet level")?;
        return Err(too_new(key));
    }
    let Some(name) = definition.name.as_ref().filter(|_| !status.stale) else { return Ok(()) };
    for service in services {
        let owner: Option<ApplicationName> =
            application::owners(&status, service).last().and_then(|owner| owner.parse().ok());
        if let Some(owner) =
            owner.filter(|owner| owner != name && Some(owner) != args.rename_from.as_ref())
        {
            let next =
                api::refusal::second_application_hint(service, owner.as_str(), name.as_str());
            let refusal = Rejection::OtherApplication {
                service: service.clone(),
                owner,
                application: name.clone(),
            };
            return Err(Failure::rejected(format!("push: {refusal}"), &next));
        }
    }
    Ok(())
}

fn too_new(key: NewKey) -> Failure {
    let next = "list the agents' levels: `deployinator hosts list`";
    Failure::rejected(key.refusal("upgrade all agents"), next)
}

/// Rewrites an older agent's "unknown key" error as advice to upgrade, for releases that the CLI
/// could not check locally.
pub(super) fn explain_unknown_key(failure: Failure) -> Failure {
    let unknown = NEW_KEYS.iter().find(|key| api::sentences::refuses_key(&failure.text, **key));
    unknown.map_or(failure, |key| too_new(*key))
}

/// On a terminal, asks for confirmation before a release with an application name replaces a
/// release without one. Returns the warnings that were shown.
pub(super) async fn confirm_naming(
    client: &Client,
    services: &[ServiceName],
    push: &PushRequest,
) -> Result<Vec<String>, Failure> {
    if !confirm::must_confirm() || services[0].is_system() {
        return Ok(Vec::new());
    }
    let status = client.status(None).await?;
    let is_unnamed = |name: &&ServiceName| {
        status
            .service(name.as_str())
            .is_some_and(|it| it.completed.is_some() || it.active.is_some())
            && application::owners(&status, name).is_empty()
    };
    let unnamed: Vec<&ServiceName> = services.iter().filter(is_unnamed).collect();
    if status.fleet_level < since::APPLICATIONS || unnamed.is_empty() {
        return Ok(Vec::new());
    }
    let release = match client.preview_push(push.clone()).await {
        // The push itself reports this, with better advice.
        Err(error) if error.exit() == Exit::Rejected => None,
        preview => preview?.release.and_then(|release| Release::try_from(release).ok()),
    };
    let Some(name) = release.as_ref().and_then(Release::application) else { return Ok(Vec::new()) };
    let mut warnings = Vec::new();
    for service in unnamed {
        let warning =
            Warning::FirstName { service: service.clone(), application: name.clone() }.to_string();
        render::warn(&warning);
        warnings.push(warning);
    }
    // Prompt on another thread, so that Ctrl-C at the prompt still removes the scratch files.
    scratch::blocking(|| confirm::prompt("push")).await?;
    Ok(warnings)
}
