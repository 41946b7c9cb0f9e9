//! `pause`: pauses the active rollout.

use api::{
    Operation,
    v1::{PartState, PauseRequest, ServiceStatus},
};
use model::RolloutId;

use super::{
    Context, operator,
    shared::host_counts::{hosts_in_state, total_hosts},
};
use crate::{
    args::RolloutControl,
    failure::Failure,
    render::{Done, host_phase},
};

pub(super) async fn run(context: &mut Context, args: RolloutControl) -> Result<u8, Failure> {
    let service = context.service(args.service_arg.name()).await?;
    let by = Some(operator(args.by).into());
    let pause = Operation::Pause(PauseRequest { service: service.to_string(), by });
    let revision = context.client.operate(pause).await?;
    let now = context.try_status(&service).await;
    let active = now.as_ref().and_then(|now| now.active.as_ref());
    let text = match active {
        Some(active) => format!("paused {} of {service} while {}", RolloutId(active.id), active.state()),
        None => format!("paused the rollout of {service}"),
    };
    let mut done = Done::of("pause", service.clone(), revision).line(text);
    done.rollout = active.map(|active| RolloutId(active.id));
    for line in now.iter().flat_map(describe_effect) {
        done = done.line(line);
    }
    let mut next = format!("to continue: `deployinator resume --service {service}`");
    if !active.is_some_and(api::v1::Rollout::goes_back) {
        next += &format!("; or to roll back: `deployinator abort --service {service}`");
    }
    context.printer.done(&done.next(next));
    Ok(0)
}

/// Describes the effect of the pause on the hosts.
fn describe_effect(now: &ServiceStatus) -> Vec<String> {
    let mut lines = vec!["its deadlines are suspended, and no other host starts updating".to_owned()];
    let changing: Vec<String> = now
        .hosts
        .iter()
        .filter_map(|host| Some(format!("{} ({})", host.host, host_phase(host.change.as_ref()?.phase))))
        .collect();
    if !changing.is_empty() {
        lines.push(format!("these hosts finish or roll back their current change: {}", changing.join(", ")));
    }
    if let Some(active) = &now.active {
        let changed = hosts_in_state(active, PartState::Changed);
        if 0 < changed {
            lines.push(format!("{changed} of {} hosts stay on the new release", total_hosts(active)));
        }
    }
    lines
}
