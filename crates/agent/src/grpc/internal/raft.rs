//! The gate in front of Raft: a message may start a node here only if the forming state machine
//! accepts the message's cluster.

use api::v1::{PeerRequest, PeerResponse, peer_server::Peer};
use model::{ClusterId, HostId};
use tokio::sync::oneshot;
use tonic::{Request, Response, Status};

use crate::{
    grpc::{Backend, auth::principal::Principal},
    membership::forming::request::FormingRequest,
};

/// Checks Raft messages before they reach this agent's node.
pub(crate) struct Gate {
    backend: Backend,
}

impl Gate {
    pub(crate) fn new(backend: Backend) -> Self {
        Self { backend }
    }

    async fn notify_forming(&self, request: &PeerRequest) -> Result<(), Status> {
        let malformed =
            |field: &str| Status::invalid_argument(format!("the sender's {field} is malformed"));
        let cluster: ClusterId = request.cluster.parse().map_err(|_| malformed("cluster"))?;
        let host = request.from.rsplit_once('.').map(|(host, _)| host.parse::<HostId>());
        let host = host.and_then(Result::ok).ok_or_else(|| malformed("node"))?;
        let (done, answered) = oneshot::channel();
        let closed = || Status::unavailable("this agent is stopping");
        self.backend
            .requests
            .send(FormingRequest::RaftContact(cluster, host, done))
            .await
            .map_err(|_| closed())?;
        answered.await.map_err(|_| closed())
    }
}

impl Peer for Gate {
    async fn exchange(
        &self,
        request: Request<PeerRequest>,
    ) -> Result<Response<PeerResponse>, Status> {
        let from =
            request.get_ref().from.rsplit_once('.').map_or("an unknown host", |(host, _)| host);
        let principal = Principal::of(&request);
        principal.check_is_host(from)?;
        // Raft would accept any sender with a higher term as the leader.
        if let (Principal::Host(host), Some(membership)) = (&principal, self.backend.handle.get())
            && membership.link.cluster().as_str() == request.get_ref().cluster
            && membership
                .link
                .confirmed_members()
                .is_some_and(|members| !members.contains(&host.to_string()))
        {
            return Err(Status::unavailable(format!("{host} is not a member of the cluster")));
        }
        if self.backend.handle.get().is_none() {
            self.notify_forming(request.get_ref()).await?;
        }
        match self.backend.handle.get() {
            Some(membership) => membership.peer.exchange(request).await,
            None => Err(Status::unavailable("this agent is not in a cluster yet")),
        }
    }
}
