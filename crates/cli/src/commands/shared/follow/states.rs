//! Looks up what happened to each service of a joint push.

use std::{collections::BTreeMap, time::Duration};

use api::application::Push;

use crate::commands::Context;

/// The states only improve the wording, so they must not hold up a result.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The state of each service, such as "not changed, because web failed". Empty for JSON output, or
/// if a history is unavailable.
pub(crate) async fn service_states(
    context: &Context,
    service: &str,
    id: u64,
) -> BTreeMap<String, String> {
    if context.json {
        return BTreeMap::new();
    }

    let find = async |service: &str| {
        let history = context.client.history(&service.parse().ok()?, 0).await.ok()?;
        history.rollouts.into_iter().find(|it| it.id == id)
    };
    let states = async {
        let own = find(service).await?;
        let mut partners = Vec::new();
        for name in own.joint.iter().filter(|name| *name != service) {
            partners.push(find(name).await?);
        }
        let push = Push::of(&own, &partners);
        Some(push.rollouts().iter().map(|it| (it.service.clone(), push.state_of(it))).collect())
    };
    tokio::time::timeout(TIMEOUT, states).await.ok().flatten().unwrap_or_default()
}
