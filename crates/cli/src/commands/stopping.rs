//! `pause`, `resume` and `abort`: what stops a rollout, and what lets it go on.

use api::{
    Operation,
    v1::{AbortRequest, PartState, PauseRequest, ResumeRequest, Rollout, RolloutWord, ServiceStatus},
};
use model::RolloutId;

use super::{Context, follow::watching, operator, system::witness};
use crate::{
    args::{Abort, Of},
    failure::Failure,
    render::{Done, host_phase, short},
};

pub(super) async fn pause(context: &mut Context, args: Of) -> Result<u8, Failure> {
    let service = context.service(args.which.name()).await?;
    let by = Some(operator(args.by).into());
    let pause = Operation::Pause(PauseRequest { service: service.to_string(), by });
    let revision = context.client.operate(pause).await?;
    let now = context.look(&service).await;
    let active = now.as_ref().and_then(|now| now.active.as_ref());
    let text = match active {
        Some(active) => format!("paused {} of {service} while {}", RolloutId(active.id), active.state()),
        None => format!("paused the rollout of {service}"),
    };
    let mut done = Done::of("pause", service.clone(), revision).says(text);
    done.rollout = active.map(|active| RolloutId(active.id));
    for line in now.iter().flat_map(stays) {
        done = done.says(line);
    }
    let next = format!(
        "to continue: `deployinator resume --service {service}`; or to roll back: \
         `deployinator abort --service {service}`"
    );
    context.printer.done(&done.next(next));
    Ok(0)
}

/// Describes the effect of the pause on the hosts.
fn stays(now: &ServiceStatus) -> Vec<String> {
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
        let changed = count(active, PartState::Changed);
        if 0 < changed {
            lines.push(format!("{changed} of {} hosts stay on the new release", all(active)));
        }
    }
    lines
}

fn count(rollout: &Rollout, state: PartState) -> usize {
    rollout.parts.iter().filter(|part| part.state() == state).count()
}

fn all(rollout: &Rollout) -> usize {
    rollout.parts.len() - count(rollout, PartState::Dropped)
}

pub(super) async fn resume(context: &mut Context, args: Of) -> Result<u8, Failure> {
    let service = context.service(args.which.name()).await?;
    let by = Some(operator(args.by).into());
    let resume = Operation::Resume(ResumeRequest { service: service.to_string(), by });
    let revision = context.client.operate(resume).await?;
    witness::remind(context, &service).await;
    let now = context.look(&service).await;
    let active = now.as_ref().and_then(|now| now.active.as_ref());
    let (text, rollout) = match active {
        Some(active) => {
            let rollout = RolloutId(active.id);
            (format!("resumed {rollout} of {service}: it is {}", active.state()), Some(rollout))
        }
        None => (format!("resumed the rollout of {service}"), None),
    };
    let next = format!("follow it: `{}`", watching(&service, rollout));
    context.printer.done(&Done { rollout, ..Done::of("resume", service, revision).says(text).next(next) });
    Ok(0)
}

pub(super) async fn abort(context: &mut Context, args: Abort) -> Result<u8, Failure> {
    let Abort { of: Of { which, by }, leave } = args;
    let service = context.service(which.name()).await?;
    let seen = context.client.status(Some(&service)).await.ok();
    // With two concurrent aborts, the second must not abort the rollback that the first started.
    let basis = seen.as_ref().and_then(|seen| super::basis(seen, &service));
    let before = seen.and_then(|seen| super::only(seen, &service)?.active);
    let by = Some(operator(by).into());
    let abort = Operation::Abort(AbortRequest { service: service.to_string(), by, leave, basis });
    let revision = context.client.operate(abort).await?;
    let now = context.look(&service).await;
    let given_up = before.as_ref().map(|before| RolloutId(before.id));
    let named = given_up.map_or_else(|| "the rollout".to_owned(), |rollout| rollout.to_string());
    let back = now.as_ref().and_then(|now| now.active.as_ref()).filter(|active| active.is_rollback());
    let mut done = Done::of("abort", service.clone(), revision);
    done.rollout = given_up;
    done.rollback = back.map(|back| RolloutId(back.id));
    let (text, next) = if let Some(back) = back {
        witness::remind(context, &service).await;
        let none = if service.is_system() { "the original system" } else { "no release" };
        let to = back.target.as_ref().map_or_else(|| none.to_owned(), |to| short(&to.id));
        let left = all(back) - count(back, PartState::Changed);
        let hosts = if left == 1 { "1 host".to_owned() } else { format!("{left} hosts") };
        (
            format!("aborted {named} of {service}: {} rolls {hosts} back to {to}", RolloutId(back.id)),
            format!(
                "follow it (exit code 1 if the rollback succeeds, 2 if it fails): `{}`",
                watching(&service, given_up)
            ),
        )
    } else if now.as_ref().is_some_and(|now| now.mixed) {
        (
            format!("aborted {named} of {service} without a rollback: hosts run different releases"),
            "push the release that all hosts should run".to_owned(),
        )
    } else {
        (
            untouched(&named, &service, before.as_ref()),
            format!("review it: `deployinator history --service {service}`"),
        )
    };
    done = done.says(text);
    if let Some(before) = before.filter(|before| !before.joint.is_empty()) {
        done = done.says(format!("this applies to all services of the push: {}", before.joint.join(", ")));
    }
    context.printer.done(&done.next(next));
    Ok(0)
}

fn untouched(named: &str, service: &model::ServiceName, before: Option<&Rollout>) -> String {
    match before.map(Rollout::phase_word) {
        Some(RolloutWord::Queued | RolloutWord::Staging | RolloutWord::Migrating) => {
            format!("aborted {named} of {service}; no host was changed")
        }
        _ => format!("aborted {named} of {service}"),
    }
}
