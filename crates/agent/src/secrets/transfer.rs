//! Passes secret values directly between hosts that were granted them, and only after both have
//! verified each other.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use api::v1::{self, deployinator_client::DeployinatorClient, transfer_client::TransferClient};
use host::secrets::store::{Store, Values};
use model::{HostId, ServiceName, secrets::BatchId};
use tonic::Status;

use crate::{
    cluster::link::{Link, with_timeout},
    context::Context,
};

const TIMEOUT: Duration = Duration::from_secs(3);
/// The number of hosts to ask in one attempt.
const MAX_SOURCES: usize = 8;

/// The service's hosts and their grants, from this member's replica or from the leader.
pub(crate) async fn hosts(
    link: &Link,
    service: &ServiceName,
) -> Result<Vec<v1::SecretHost>, Status> {
    if link.is_member() {
        let fleet = link.node().state().borrow().clone();
        return Ok(api::service_secrets(&fleet, service).unwrap_or_default().hosts);
    }
    let leader = link.leader().ok_or_else(|| Status::unavailable("no leader is known"))?;
    let mut client = DeployinatorClient::new(link.connections().get(leader));
    let request = v1::ListSecretsRequest { service: Some(service.to_string()) };
    let listed = with_timeout(TIMEOUT, client.list_secrets(request)).await?.into_inner();
    if listed.stale {
        return Err(Status::unavailable(listed.stale_reason));
    }
    Ok(listed.services.into_iter().flat_map(|it| it.hosts).collect())
}

/// Up to `MAX_SOURCES` other granted hosts. Those that are reachable and have all values come
/// first.
pub(super) async fn sources(
    link: &Link,
    service: &ServiceName,
) -> Result<Vec<(HostId, SocketAddr)>, String> {
    let mut hosts = hosts(link, service)
        .await
        .map_err(|status| format!("list the granted hosts: {}", status.message()))?;
    hosts.retain(|it| it.granted && it.host != link.host().as_str());
    hosts.sort_by_cached_key(|it| (it.silent, !it.complete, rand::random::<u32>()));
    Ok(hosts
        .iter()
        .filter_map(|it| it.host.parse().ok().zip(it.address.parse().ok()))
        .take(MAX_SOURCES)
        .collect())
}

/// Asks one host for values, and returns those that it has.
pub(super) async fn request(
    context: &Context,
    (host, address): &(HostId, SocketAddr),
    service: &ServiceName,
    wanted: &BTreeSet<(&BatchId, &String)>,
) -> Result<Values, Status> {
    let channel = context.connections.verified(*address, host.clone());
    let mut client = TransferClient::new(
        channel.ok_or_else(|| Status::failed_precondition("secrets need TLS"))?,
    );
    let values = wanted.iter().map(|(batch, name)| wire(batch, name, String::new())).collect();
    let request = v1::SecretValues { service: service.to_string(), values };
    let mut values =
        from_wire(with_timeout(TIMEOUT, client.secrets(request)).await?.into_inner().values);
    values.retain(|batch, values| {
        values.retain(|name, value| {
            wanted.contains(&(batch, name)) && model::secrets::check_value(name, value).is_ok()
        });
        !values.is_empty()
    });
    Ok(values)
}

/// Answers a request. `caller` is `None` on loopback without TLS, where every caller is an admin.
pub(crate) async fn answer(
    context: &Context,
    link: &Link,
    caller: Option<&HostId>,
    request: v1::SecretValues,
) -> Result<v1::SecretValues, Status> {
    let service: ServiceName =
        request.service.parse().map_err(|_| Status::invalid_argument("invalid service"))?;
    if let Some(caller) = caller
        && !hosts(link, &service).await?.iter().any(|it| it.granted && it.host == caller.as_str())
    {
        return Err(Status::permission_denied(format!(
            "{caller} has no grant for the secrets of {service}"
        )));
    }
    let wanted = from_wire(request.values);
    let wanted =
        wanted.iter().flat_map(|(batch, values)| values.keys().map(move |name| (batch, name)));
    let found = atomicfile::blocking(|| {
        Store::of(&context.settings.agent.state_dir, &service).find(wanted)
    });
    let found = found.map_err(|error| Status::internal(error.to_string()))?;
    let values = found.iter().flat_map(|(batch, values)| {
        values.iter().map(|(name, value)| wire(batch, name, value.clone()))
    });
    Ok(v1::SecretValues { service: request.service, values: values.collect() })
}

fn wire(batch: &BatchId, name: &str, value: String) -> v1::SecretValue {
    v1::SecretValue { batch: batch.clone().into(), name: name.to_owned(), value }
}

pub(crate) fn from_wire(wire: Vec<v1::SecretValue>) -> Values {
    let mut values = Values::new();
    for v1::SecretValue { batch, name, value } in wire {
        if let Ok(batch) = batch.parse() {
            values.entry(batch).or_default().insert(name, value);
        }
    }
    values
}
