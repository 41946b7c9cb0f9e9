//! `pause`: pauses the active rollout.

use api::{
    Operation,
    v1::{PartState, PauseRequest, ServiceStatus},
};
use model::{RolloutId, ServiceName};

use super::{
    Context, operator,
    shared::{
        application::for_each,
        gates::rest_of_push,
        host_counts::{hosts_in_state, total_hosts},
    },
};
use crate::{
    args::RolloutControl,
    failure::Failure,
    render::{Done, host_phase},
};

pub(super) async fn run(context: &mut Context, args: RolloutControl) -> Result<u8, Failure> {
    let services = context.select(&args.service_arg, |service| service.active.is_some()).await?;
    for_each(&services, async |service| pause(context, service, &services, &args).await).await
}

async fn pause(
    context: &mut Context,
    service: ServiceName,
    chosen: &[ServiceName],
    args: &RolloutControl,
) -> Result<u8, Failure> {
    let by = Some(operator(args.by.clone()).into());
    let pause = Operation::Pause(PauseRequest { service: service.to_string(), by });
    let revision = context.client.operate(pause).await?;
    let status = context.try_status(&service).await;
    let active = status.as_ref().and_then(|status| status.active.as_ref());
    let text = match active {
        Some(active) => {
            format!("paused {} of {service} while {}", RolloutId(active.id), active.state())
        }
        None => format!("paused the rollout of {service}"),
    };
    let mut done = Done::for_service("pause", service.clone(), revision).line(text);
    done.rollout = active.map(|active| RolloutId(active.id));
    for line in status.iter().flat_map(describe_effect) {
        done = done.line(line);
    }
    let continues = |other: &ServiceStatus| {
        other
            .active
            .as_ref()
            .zip(active)
            .is_some_and(|(theirs, own)| theirs.id == own.id && theirs.paused.is_none())
    };
    for other in rest_of_push(context, active, chosen, continues).await {
        done = done.line(format!(
            "{other} is part of this push; to pause it too: `deployinator pause --service {other}`"
        ));
    }
    let mut next = format!("to continue: `deployinator resume --service {service}`");
    if !active.is_some_and(api::v1::Rollout::is_rollback) {
        next += &format!("; or to roll back: `deployinator abort --service {service}`");
    }
    context.printer.done(&done.next(next));
    Ok(0)
}

/// Describes the effect of the pause on the hosts.
fn describe_effect(status: &ServiceStatus) -> Vec<String> {
    let mut lines =
        vec!["its deadlines are suspended, and no other host starts updating".to_owned()];
    let changing: Vec<String> = status
        .hosts
        .iter()
        .filter_map(|host| {
            Some(format!("{} ({})", host.host, host_phase(host.change.as_ref()?.phase)))
        })
        .collect();
    if !changing.is_empty() {
        lines.push(format!(
            "these hosts finish or roll back their current change: {}",
            changing.join(", ")
        ));
    }
    if let Some(active) = &status.active {
        let changed = hosts_in_state(active, PartState::Changed);
        if changed > 0 {
            lines.push(format!(
                "{changed} of {} hosts stay on the new release",
                total_hosts(active)
            ));
        }
    }
    lines
}
