//! `watch`: follows a rollout, and exits with its exit code.

use std::collections::BTreeSet;

use model::{RolloutId, ServiceName};

use super::{
    Context,
    shared::{
        application::for_each,
        follow::{FollowOptions, IfDown, follow},
        source::resolve_if_path,
        witness,
    },
};
use crate::{
    args::{Watch, WatchTarget},
    failure::Failure,
};

pub(super) async fn run(context: &mut Context, args: Watch) -> Result<u8, Failure> {
    let Watch { of: targets, service, release, until, timeout, witness } = args;
    let is_argument = service.is_none();
    let (rollout, service) = parse_targets(targets, service)?;
    if rollout.is_some() && release.is_some() {
        let text = "watch: --release cannot be combined with a rollout";
        return Err(Failure::usage(text, "omit one of them"));
    }
    let mut named = Vec::from_iter(service);
    if is_argument {
        named = context.expand(&named, |it| !it.hosts.is_empty()).await;
    }
    let mut services = context.services(named).await?;
    if services.len() > 1 && release.is_none() {
        services = one_for_each_rollout(context, &services, rollout).await?;
    }
    // Someone who names a rollout wants to see its steps.
    if rollout.is_none() && release.is_none() {
        context.printer.omit_routine_events(&services);
    }
    // The status has no commits of the releases that an earlier rollout has moved between.
    if rollout.is_some()
        && !context.json
        && let Ok(history) = context.client.without_retries().history(&services[0], 0).await
    {
        context.printer.names.add_rollouts(history.rollouts.iter());
    }
    if witness {
        witness::check(context, &services[0], witness).await?;
    }
    let if_down = if release.is_some() { IfDown::Fail } else { IfDown::Warn };
    let release = release.map(resolve_if_path);
    for_each(&services, async |service| {
        if services.len() > 1 {
            context.printer.progress(&format!("watching {service}"));
        }
        let options = FollowOptions {
            service,
            rollout,
            release: release.clone(),
            after: None,
            until,
            witness,
            outlives_reader: false,
            has_ended: false,
            if_down,
        };
        follow(context, options, timeout).await
    })
    .await
}

/// Chooses one service per rollout to watch: the `named` rollout, or else each service's latest.
/// One watch covers all services of a joint push.
async fn one_for_each_rollout(
    context: &Context,
    services: &[ServiceName],
    named: Option<RolloutId>,
) -> Result<Vec<ServiceName>, Failure> {
    let mut rollouts = BTreeSet::new();
    let mut chosen = Vec::new();
    for service in services {
        let history = context.client.history(service, 0).await?;
        let found =
            history.rollouts.iter().find(|rollout| named.is_none_or(|named| rollout.id == named.0));
        if found.is_some_and(|rollout| rollouts.insert(rollout.watched_id())) {
            chosen.push(service.clone());
        }
    }
    Ok(if chosen.is_empty() { services[..1].to_vec() } else { chosen })
}

/// Extracts the rollout and the service from the arguments. Fails if either is given twice.
fn parse_targets(
    targets: Vec<WatchTarget>,
    mut service: Option<ServiceName>,
) -> Result<(Option<RolloutId>, Option<ServiceName>), Failure> {
    let mut rollout = None;
    for target in targets {
        let twice = match target {
            WatchTarget::Rollout(named) => rollout.replace(named).is_some(),
            WatchTarget::Service(named) => service.replace(named).is_some(),
        };
        if twice {
            let next = "follow one rollout: `deployinator watch r12 --service SERVICE`; or the latest: \
                 `deployinator watch SERVICE`";
            return Err(Failure::usage("watch: name at most one rollout and one service", next));
        }
    }
    Ok((rollout, service))
}
