//! `abort`: aborts the active rollout, and by default rolls it back.

use std::collections::BTreeSet;

use api::{
    Operation,
    v1::{AbortRequest, PartState, Rollout, RolloutWord, ServiceStatus},
};
use model::{RolloutId, ServiceName};

use super::{
    Context, operator,
    shared::{
        application::for_each,
        follow::watch_command,
        host_counts::{hosts_in_state, total_hosts},
        witness,
    },
    unless_refused,
};
use crate::{
    args::Abort,
    failure::Failure,
    render::{Done, short},
};

pub(super) async fn run(context: &mut Context, args: Abort) -> Result<u8, Failure> {
    // Select one service per push: one request aborts all of its services, and a second would abort
    // their rollback.
    let mut pushes = BTreeSet::new();
    let is_active = |service: &ServiceStatus| {
        service.active.as_ref().is_some_and(|active| pushes.insert(active.id))
    };
    let services = context.select(&args.of.service_arg, is_active).await?;
    for_each(&services, async |service| abort(context, service, &args).await).await
}

async fn abort(context: &mut Context, service: ServiceName, args: &Abort) -> Result<u8, Failure> {
    let status = unless_refused(context.client.status(Some(&service)).await)?;
    // With two concurrent aborts, the second must not abort the rollback that the first started.
    let basis = super::precondition(&status, &service);
    let before = super::into_service(status, &service).and_then(|status| status.active);
    let by = Some(operator(args.of.by.clone()).into());
    let abort = Operation::Abort(AbortRequest {
        service: service.to_string(),
        by,
        leave: args.leave,
        basis,
    });
    let revision = context.client.operate(abort).await?;
    let after = context.try_status(&service).await;
    let aborted = before.as_ref().map(|before| RolloutId(before.id));
    let rollout_name =
        aborted.map_or_else(|| "the rollout".to_owned(), |rollout| rollout.to_string());
    let rollback =
        after.as_ref().and_then(|after| after.active.as_ref()).filter(|active| active.is_undo());
    let mut done = Done::for_service("abort", service.clone(), revision);
    done.rollout = aborted;
    done.rollback = rollback.map(|rollback| RolloutId(rollback.id));
    let (text, next) = if let Some(rollback) = rollback {
        witness::remind(context, &service).await;
        let no_target = if service.is_system() { "the original system" } else { "no release" };
        let to = rollback.target.as_ref().map_or_else(|| no_target.to_owned(), |to| short(&to.id));
        let left = total_hosts(rollback) - hosts_in_state(rollback, PartState::Changed);
        let hosts = if left == 1 { "1 host".to_owned() } else { format!("{left} hosts") };
        (
            format!(
                "aborted {rollout_name} of {service}: {} rolls {hosts} back to {to}",
                RolloutId(rollback.id)
            ),
            format!(
                "follow it (exit code 1 if the rollback succeeds, 2 if it fails): `{}`",
                watch_command(&service, aborted)
            ),
        )
    } else if after.as_ref().is_some_and(|after| after.mixed) {
        (
            format!(
                "aborted {rollout_name} of {service} without a rollback: hosts run different releases"
            ),
            "push the release that all hosts should run".to_owned(),
        )
    } else {
        (
            summary_without_rollback(&rollout_name, &service, before.as_ref()),
            format!("review it: `deployinator history --service {service}`"),
        )
    };
    done = done.line(text);
    if let Some(before) = before.filter(|before| !before.joint.is_empty()) {
        done = done
            .line(format!("this applies to all services of the push: {}", before.joint.join(", ")));
    }
    context.printer.done(&done.next(next));
    Ok(0)
}

fn summary_without_rollback(
    rollout_name: &str,
    service: &ServiceName,
    before: Option<&Rollout>,
) -> String {
    match before.map(Rollout::phase_kind) {
        Some(RolloutWord::Queued | RolloutWord::Staging | RolloutWord::Migrating) => {
            format!("aborted {rollout_name} of {service}; no host was changed")
        }
        _ => format!("aborted {rollout_name} of {service}"),
    }
}
