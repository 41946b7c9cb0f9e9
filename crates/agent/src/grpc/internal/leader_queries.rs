//! Infrastructure queries that the leader answers, so that hosts do not all repeat the same
//! request.

use std::{net::SocketAddr, time::Duration};

use api::v1::{ListedResponse, StandingRequest, StandingResponse, TrackRequest, TrackResponse};
use model::{HostId, fleet::Fleet};
use ports::{FaultKind, Target, fault::Chain};
use tonic::Status;

use crate::{
    adapters::target_groups_in, cluster::leadership::HostProfile, context::Context,
    membership::handle::Membership,
};

/// The health of the calling host in a target group.
pub(crate) async fn target_health(
    context: &Context,
    membership: &Membership,
    request: &StandingRequest,
) -> Result<StandingResponse, Status> {
    let host: HostId = request.host.parse().map_err(malformed)?;
    let address: SocketAddr = request.address.parse().map_err(malformed)?;
    let group = &request.group;
    // A new leader may not have the host's profile yet. The empty default falls back to the host's
    // declared balancer. Refusing instead would make all hosts query AWS at once.
    let profile = context.leadership.profile(&host).unwrap_or_default();
    if !uses_group(&membership.link.node().state().borrow(), &host, &profile, group) {
        return Err(Status::invalid_argument(format!("{host} declares no service behind {group}")));
    }
    let Some(groups) = context.adapters.balancer_groups() else {
        return Err(Status::unavailable("this agent does not use AWS"));
    };
    let target = Target { host, address };
    let result = groups.health(group, &target, Duration::from_millis(request.age_ms)).await;
    let (health, age) = result.map_err(|fault| match fault.kind {
        FaultKind::Throttled => Status::resource_exhausted(Chain(&fault).to_string()),
        FaultKind::Transient | FaultKind::Permanent | FaultKind::MissingGroup => {
            Status::unavailable(Chain(&fault).to_string())
        }
    })?;
    let health =
        serde_json::to_vec(&health).map_err(|error| Status::internal(error.to_string()))?;
    Ok(StandingResponse {
        standing: health,
        age_ms: u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
    })
}

/// The addresses of the hosts in the inventory.
pub(crate) async fn inventory_addresses(context: &Context) -> Result<ListedResponse, Status> {
    let listed = context.inventory.list().await;
    let listed = listed.map_err(|fault| Status::unavailable(Chain(&fault).to_string()))?;
    let addresses = ports::inventory::present(&listed).map(|address| address.to_string());
    Ok(ListedResponse { addresses: addresses.collect() })
}

/// Answers a query about the locations of releases.
pub(crate) fn track(
    membership: &Membership,
    request: &TrackRequest,
) -> Result<TrackResponse, Status> {
    let query = serde_json::from_slice(&request.query).map_err(malformed)?;
    let answer =
        membership.distribution.answer(&request.host.parse().map_err(malformed)?, &query)?;
    Ok(TrackResponse { answer })
}

pub(super) fn malformed(error: impl std::error::Error) -> Status {
    Status::invalid_argument(error.to_string())
}

/// Whether the host runs a service behind this target group. AWS is never queried for other target
/// groups.
fn uses_group(fleet: &Fleet, host: &HostId, profile: &HostProfile, group: &str) -> bool {
    let services = fleet.hosts.get(host).into_iter().flat_map(|host| &host.services);
    let balancers = services
        .filter_map(|(service, host_service)| profile.applied_balancer(service, host_service));
    balancers.flat_map(target_groups_in).any(|(arn, _)| arn == group)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::cluster::fixtures::fleet_behind;

    #[test]
    fn only_target_groups_that_the_host_uses_are_queried() {
        let fleet = fleet_behind("arn:aws:web at 80, arn:aws:tls at 443");
        for (host, group, declared) in [
            ("h1", "arn:aws:web", true),
            ("h1", "arn:aws:tls", true),
            ("h1", "arn:aws:other", false),
            ("h2", "arn:aws:web", false),
        ] {
            let older_agent = HostProfile::default();
            assert_eq!(
                uses_group(&fleet, &host.parse().unwrap(), &older_agent, group),
                declared,
                "{host} {group}"
            );
        }
        let applied_balancers =
            BTreeMap::from([("web".parse().unwrap(), "arn:aws:old at 80".to_owned())]);
        let h1 = "h1".parse().unwrap();
        let edited = HostProfile { applied_balancers, ..HostProfile::default() };
        assert!(uses_group(&fleet, &h1, &edited, "arn:aws:old"));
        assert!(
            !uses_group(&fleet, &h1, &edited, "arn:aws:web"),
            "a group that is declared but not applied should be rejected"
        );
    }
}
