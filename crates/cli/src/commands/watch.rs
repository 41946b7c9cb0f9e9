//! `watch`: follows a rollout, and exits with its exit code.

use api::Exit;
use model::{RolloutId, ServiceName};

use super::{
    Context,
    shared::{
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
    let Watch { of, service, release, until, timeout, witness } = args;
    let (rollout, service) = parse_targets(of, service)?;
    if rollout.is_some() && release.is_some() {
        let text = "watch: --release cannot be combined with a rollout";
        return Err(Failure::new(Exit::Usage, text, Some("omit one of them")));
    }
    let service = context.service(service).await?;
    if witness {
        witness::check(context, &service, witness).await?;
    }
    let if_down = if release.is_some() { IfDown::Fail } else { IfDown::Warn };
    let release = release.map(resolve_if_path);
    let options = FollowOptions {
        service,
        rollout,
        release,
        after: None,
        until,
        witness,
        outlives_reader: false,
        has_ended: false,
        if_down,
    };
    follow(context, options, timeout).await
}

/// Extracts the rollout and the service from the arguments. Fails if either is given twice.
fn parse_targets(
    of: Vec<WatchTarget>,
    mut service: Option<ServiceName>,
) -> Result<(Option<RolloutId>, Option<ServiceName>), Failure> {
    let mut rollout = None;
    for word in of {
        let twice = match word {
            WatchTarget::Rollout(named) => rollout.replace(named).is_some(),
            WatchTarget::Service(named) => service.replace(named).is_some(),
        };
        if twice {
            let next = "follow one rollout: `deployinator watch r12 --service SERVICE`; or the latest: \
                 `deployinator watch SERVICE`";
            return Err(Failure::new(
                Exit::Usage,
                "watch: name at most one rollout and one service",
                Some(next),
            ));
        }
    }
    Ok((rollout, service))
}
