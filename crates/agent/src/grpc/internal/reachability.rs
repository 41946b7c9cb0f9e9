//! The `Reachability` gRPC service.

use std::net::SocketAddr;

use api::v1::{
    CallBackRequest, CallBackResponse, KnockRequest, KnockResponse,
    reachability_server::Reachability,
};
use model::HostId;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use crate::{
    cluster::link::Link, grpc::auth::principal::Principal, membership::handle::AgentHandle,
    system::witness,
};

/// Limits the number of `ssh` processes that other hosts' requests can start.
const MAX_CONCURRENT_CHECKS: usize = 16;

pub(crate) struct ReachabilityService {
    handle: AgentHandle,
    permits: Semaphore,
}

impl ReachabilityService {
    pub(crate) fn new(handle: AgentHandle) -> Self {
        Self { handle, permits: Semaphore::new(MAX_CONCURRENT_CHECKS) }
    }
}

/// Whether `address` belongs to another host of the fleet. An agent without a replica knows only
/// the Raft members, which is enough, because only members ask such an agent for a check.
fn is_known(link: &Link, host: &HostId, address: SocketAddr) -> bool {
    let is_enrolled = link
        .node()
        .state()
        .borrow()
        .present()
        .any(|(name, it)| name == host && it.address == address);
    address != link.own_address() && (is_enrolled || link.peers().members().contains(&address))
}

impl Reachability for ReachabilityService {
    async fn call_back(
        &self,
        request: Request<CallBackRequest>,
    ) -> Result<Response<CallBackResponse>, Status> {
        Principal::of(&request).check_is_host(&request.get_ref().host)?;
        let request = request.into_inner();
        let membership = self
            .handle
            .get()
            .ok_or_else(|| Status::unavailable("this agent is not in a cluster yet"))?;
        if membership.link.cluster().as_str() != request.cluster {
            return Err(membership.refuse_other_cluster(&request.cluster));
        }
        let caller = request.host.parse().ok().zip(request.address.parse().ok());
        let (host, address) = caller
            .filter(|(host, address)| is_known(&membership.link, host, *address))
            .ok_or_else(|| {
                Status::permission_denied("the caller is not enrolled at that address")
            })?;
        let _permit = self.permits.acquire().await;
        Ok(Response::new(
            match witness::check_reachable(self.handle.context(), &host, address, &request).await {
                Ok(host_keys) => CallBackResponse { failure: None, host_keys },
                Err(why) => CallBackResponse { failure: Some(why), host_keys: Vec::new() },
            },
        ))
    }

    /// Receives a witness's test call. Succeeds if its nonce belongs to a check that this agent has
    /// requested.
    async fn knock(
        &self,
        request: Request<KnockRequest>,
    ) -> Result<Response<KnockResponse>, Status> {
        if self.handle.context().witnesses.for_agents.is_open(&request.get_ref().nonce) {
            return Ok(Response::new(KnockResponse {}));
        }
        Err(Status::failed_precondition("the agent there has not asked for this check"))
    }
}
