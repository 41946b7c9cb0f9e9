//! `hosts exclude` and `hosts remove`: a host counts no more, or is no more, on somebody's word.

use api::{Operation, v1::RemoveHostRequest};
use model::HostId;

use super::{each, list, services, services_and_system};
use crate::{
    args::{HostWord, Remove},
    commands::{Context, confirm::Override},
    failure::Failure,
    render::Done,
};

pub(super) async fn exclude(context: &mut Context, args: HostWord) -> Result<u8, Failure> {
    let HostWord { host, service, word } = args;
    let (services, now) = services_and_system(context, &host, service).await?;
    Override {
        what: format!("exclude {host} from {}", list(&services)),
        now,
        assumes: format!("the service can do without {host}"),
        risk: format!(
            "rollouts skip {host}, and it does not count as unavailable, so more hosts than \
             max_unavailable allows may be out of service at once"
        ),
    }
    .confirm(word.yes)?;
    let revision = each(context, &services, &word.operator(), &host, Operation::ExcludeHost).await?;
    let text = format!("{host} is excluded from {}: rollouts skip it", list(&services));
    let next = format!("to undo this: `deployinator hosts include {host}`");
    let done = Done::of_all("hosts exclude", services, revision).says(text).next(next);
    context.printer.done(&Done { host: Some(host), ..done });
    Ok(0)
}

pub(super) async fn remove(context: &mut Context, args: Remove) -> Result<u8, Failure> {
    let Remove { host, word } = args;
    let mut now = match services(context, &host, None).await {
        Ok((_, now)) => now,
        // A host without a service can be removed as well.
        Err(_) => Vec::new(),
    };
    if is_heard_of(context, &host).await {
        now.push(format!(
            "{host} is reachable: its agent is running, and will rejoin as a new host unless you stop it"
        ));
    }
    Override {
        what: format!("remove {host} from the fleet"),
        now,
        assumes: format!("{host} is permanently gone"),
        risk: format!(
            "its locks are released. If {host} is still running, it keeps serving, more hosts than \
             max_unavailable allows may be out of service at once, and a migration may run twice"
        ),
    }
    .confirm(word.yes)?;
    let removed = RemoveHostRequest { host: host.to_string(), by: Some(word.operator().into()) };
    let revision = context.client.operate(Operation::RemoveHost(removed)).await?;
    let text = format!("{host} is removed: its locks are released, and rollouts continue without it");
    let next = format!(
        "stop its agent if it is still running; a new machine can reuse the name {host} with an empty \
         state directory"
    );
    let done = Done::of_all("hosts remove", Vec::new(), revision).says(text).next(next);
    context.printer.done(&Done { host: Some(host), ..done });
    Ok(0)
}

/// Whether its agent is known to be there.
async fn is_heard_of(context: &Context, host: &HostId) -> bool {
    let Ok(cluster) = context.client.cluster().await else { return false };
    let host = host.as_str();
    let is_there = cluster.hosts.iter().any(|there| there.host == host && there.quiet_ms.is_some());
    is_there && !cluster.stale && cluster.silent.iter().all(|silent| silent != host)
}
