//! After new secrets, says how to deploy a release that may have failed for lack of them.

use api::v1::{MigrationWord, Release, RolloutKind, ServiceStatus};
use model::{ReleaseId, ServiceName};

use crate::{commands::Context, failure::Failure};

/// The secrets are stored by now, so a failed query only costs the advice.
pub(super) async fn advise(context: &mut Context, services: &[ServiceName]) {
    if let Ok(Some(text)) = advice(context, services).await {
        context.printer.notice(&text);
    }
}

async fn advice(context: &Context, services: &[ServiceName]) -> Result<Option<String>, Failure> {
    let all = context.client.status(None).await?.services;
    let failures = services.iter().filter_map(|service| {
        let status = all.iter().find(|status| status.service == service.as_str())?;
        Some((last_failed_push(status)?, service))
    });
    // An earlier push may have failed in another service.
    let Some((failed, service)) = failures.max_by_key(|(rollout, _)| *rollout) else {
        return Ok(None);
    };
    let history = context.client.history(service, 0).await?.rollouts;
    let push = history.into_iter().find(|rollout| rollout.id == failed).unwrap_or_default();
    let Some(release) = &push.target else { return Ok(None) };
    // An operator's quarantine has another cause, and may name the rollback that came with it.
    let has_failed = !push.failures.is_empty() || failed_migration(&all, release).is_some();
    if push.kind() != RolloutKind::Push || !has_failed {
        return Ok(None);
    }

    let pushed = if push.joint.is_empty() { vec![push.service] } else { push.joint };
    Ok(Some(format!(
        "r{failed} has failed, and its release {} is quarantined. If it only lacked secrets, \
         deploy it now: {}",
        api::format::short(&release.id),
        commands(&all, release, &pushed).join(", then ")
    )))
}

/// The rollout that has quarantined its release, unless a later push has completed or is open.
fn last_failed_push(status: &ServiceStatus) -> Option<u64> {
    let failed = status.quarantine.iter().filter_map(|entry| entry.rollout).max()?;
    let mut open = status.active.iter().chain(&status.next);
    let is_replaced = status.last_good_push > failed
        || open.any(|rollout| rollout.id > failed && rollout.kind() == RolloutKind::Push);
    (!is_replaced).then_some(failed)
}

/// The service in which the release's migration has failed.
fn failed_migration<'a>(all: &'a [ServiceStatus], release: &Release) -> Option<&'a ServiceStatus> {
    all.iter().find(|status| {
        let migrations =
            status.migrations.iter().filter(|migration| migration.release == release.id);
        let mut states = migrations.filter_map(|migration| migration.state.as_ref());
        states.any(|state| state.word() == MigrationWord::Failed)
    })
}

fn commands(all: &[ServiceStatus], release: &Release, pushed: &[String]) -> Vec<String> {
    let id = &release.id;
    if let Some(status) = failed_migration(all, release) {
        let service = &status.service;
        return vec![format!(
            "`deployinator migration retry {id} --service {service} --reason secrets --wait`"
        )];
    }

    let mut commands = Vec::new();
    for status in all.iter().filter(|status| pushed.contains(&status.service)) {
        if status.quarantine.iter().any(|entry| entry.release == *id) {
            let service = &status.service;
            commands.push(format!(
                "`deployinator quarantine lift {id} --service {service} --reason secrets`"
            ));
        }
    }
    commands.push(push_command(release, pushed));
    commands
}

/// The fleet does not know from which folder or image an upload came.
fn push_command(release: &Release, services: &[String]) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "/-_.+".contains(letter);
    if release.source.starts_with('/') && release.source.chars().all(is_plain) {
        let services = services.join(" --service ");
        return format!("`deployinator push {} --service {services} --wait`", release.source);
    }
    let is_image = release.id.parse::<ReleaseId>().is_ok_and(|id| id.is_image());
    if is_image || ReleaseId::from_upload_source(&release.source).is_none() {
        return "repeat its push".to_owned();
    }
    "repeat its push, such as `deployinator push . --wait`".to_owned()
}
