//! The calls of an upload.

use model::{ReleaseId, ServiceName};
use tonic::{Code, Response};

use super::{
    Client, ClientError,
    calls::{Attempted, history_of},
};
use crate::{
    Call, Signing,
    v1::{self, deployinator_client::DeployinatorClient as Wire},
};

impl Client {
    /// Asks whether a release must be uploaded, and which parts of it.
    ///
    /// # Errors
    /// Refused, no quorum, or no agent answers.
    pub async fn plan_upload(
        &self,
        request: &v1::PlanUploadRequest,
    ) -> Result<v1::PlanUploadResponse, ClientError> {
        let call = async |mut wire: Wire<Signing>| match wire.plan_upload(request.clone()).await {
            Err(status) if status.code() == Code::Unimplemented => {
                Ok(Response::new(v1::PlanUploadResponse {
                    in_place: true,
                    unsupported: "the agent is older than 0.3.0".into(),
                    ..Default::default()
                }))
            }
            answer => answer,
        };
        let what = format!("push {} to {}", request.source, request.service);
        self.call(Attempted::change(Call::PlanUpload, what, history_of(&request.service)), call).await
    }

    /// Sends one chunk.
    ///
    /// # Errors
    /// Refused, or the receiving host cannot be reached.
    pub async fn upload(&self, request: &v1::UploadRequest) -> Result<v1::UploadResponse, ClientError> {
        let call = async |mut wire: Wire<Signing>| wire.upload(request.clone()).await;
        self.call(Attempted::question(Call::Upload, format!("upload to {}", request.host)), call).await
    }

    /// Asks which hosts have a release on disk.
    ///
    /// # Errors
    /// No quorum, or no agent answers.
    pub async fn count_copies(
        &self,
        service: &ServiceName,
        release: &ReleaseId,
    ) -> Result<v1::CountCopiesResponse, ClientError> {
        let request = v1::CountCopiesRequest { service: service.to_string(), release: release.to_string() };
        let call = async |mut wire: Wire<Signing>| wire.count_copies(request.clone()).await;
        self.call(Attempted::question(Call::CountCopies, format!("count the copies of {release}")), call)
            .await
    }
}
