//! Handles other agents' requests for releases and secrets.

use std::sync::Arc;

use api::v1::{self, transfer_server::Transfer};
use tonic::{Request, Response, Status};

use super::leader_queries::malformed;
use crate::{
    distribution::{Distribution, serve::Chunks, uploads::parse_key},
    grpc::auth::principal::{Principal, require_private},
    membership::handle::{AgentHandle, Membership},
    secrets::transfer,
};

type RpcResult<T> = Result<Response<T>, Status>;

/// The `Transfer` gRPC service.
pub(crate) struct TransferService(pub(crate) AgentHandle);

impl TransferService {
    fn membership(&self) -> Result<Arc<Membership>, Status> {
        self.0.get().ok_or_else(|| Status::unavailable("this agent is not in a cluster yet"))
    }

    fn distribution(&self) -> Result<Arc<Distribution>, Status> {
        Ok(self.membership()?.distribution.clone())
    }
}

impl Transfer for TransferService {
    async fn plan_upload(
        &self,
        request: Request<v1::PlanUploadRequest>,
    ) -> RpcResult<v1::PlanUploadResponse> {
        self.distribution()?.plan_upload(request.into_inner()).await.map(Response::new)
    }

    async fn upload(&self, request: Request<v1::UploadRequest>) -> RpcResult<v1::UploadResponse> {
        self.distribution()?.upload(request.into_inner()).await.map(Response::new)
    }

    async fn check(&self, request: Request<v1::CheckRequest>) -> RpcResult<v1::HostCopy> {
        self.distribution()?.check(request.get_ref()).await.map(Response::new)
    }

    async fn manifest(&self, request: Request<v1::PiecesRequest>) -> RpcResult<v1::Chunk> {
        self.distribution()?.parcels.manifest(&request.get_ref().parcel).await.map(Response::new)
    }

    async fn secrets(&self, request: Request<v1::SecretValues>) -> RpcResult<v1::SecretValues> {
        require_private(&request)?;
        let caller =
            if let Principal::Host(host) = Principal::of(&request) { Some(host) } else { None };
        let link = &self.membership()?.link;
        transfer::answer(self.0.context(), link, caller.as_ref(), request.into_inner())
            .await
            .map(Response::new)
    }

    type PiecesStream = Chunks;

    async fn pieces(&self, request: Request<v1::PiecesRequest>) -> RpcResult<Chunks> {
        self.distribution()?.parcels.pieces(request.into_inner()).await.map(Response::new)
    }

    type ExportStream = Chunks;

    async fn export(&self, request: Request<v1::ExportRequest>) -> RpcResult<Chunks> {
        let v1::ExportRequest { service, release, host } = request.get_ref();
        Principal::of(&request).check_is_host(host)?;
        let (service, release) = parse_key(service, release)?;
        self.distribution()?
            .export(&service, release, &host.parse().map_err(malformed)?)
            .await
            .map(Response::new)
    }
}
