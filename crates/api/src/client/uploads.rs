//! Calls for uploading and downloading a release.

use model::{ReleaseId, ServiceName};
use tonic::{Code, Response, Streaming};

use super::{
    Client, ClientError,
    calls::{CallInfo, history_command},
};
use crate::{
    Call, Signing,
    texts::{Edit, Texts},
    v1::{self, deployinator_client::DeployinatorClient as Stub},
};

/// A packed release that is being received.
pub struct Download(Box<Streaming<v1::DownloadResponse>>);

impl Download {
    /// The next bytes, or `None` at the end.
    ///
    /// # Errors
    /// Fails if the transfer is interrupted.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, String> {
        let chunk = self.0.message().await.map_err(|status| status.message().to_owned())?;
        Ok(chunk.map(|chunk| chunk.data))
    }
}

impl Texts for Download {
    fn edit_texts(&mut self, _: &str, _: Edit) {}
}

impl Client {
    /// Asks whether a release must be uploaded, and which parts of it.
    ///
    /// # Errors
    /// Fails if the request is refused, there is no quorum, or no agent is reachable.
    pub async fn plan_upload(
        &self,
        request: &v1::PlanUploadRequest,
    ) -> Result<v1::PlanUploadResponse, ClientError> {
        let call = async |mut stub: Stub<Signing>| match stub.plan_upload(request.clone()).await {
            Err(status) if status.code() == Code::Unimplemented => {
                Ok(Response::new(v1::PlanUploadResponse {
                    in_place: true,
                    unsupported: "the agent is older than 0.3.0".into(),
                    ..Default::default()
                }))
            }
            response => response,
        };
        let action = format!("push {} to {}", request.source, request.service);
        self.call(
            CallInfo::change(Call::PlanUpload, action, history_command(&request.service)),
            call,
        )
        .await
    }

    /// Sends one chunk.
    ///
    /// # Errors
    /// Fails if the request is refused, or the receiving host is unreachable.
    pub async fn upload(
        &self,
        request: &v1::UploadRequest,
    ) -> Result<v1::UploadResponse, ClientError> {
        let call = async |mut stub: Stub<Signing>| stub.upload(request.clone()).await;
        self.call(CallInfo::query(Call::Upload, format!("upload to {}", request.host)), call).await
    }

    /// Starts to download a packed release, from the first agent that has it.
    ///
    /// # Errors
    /// Fails if the request is refused, or no such agent is reachable.
    pub async fn download(
        &self,
        service: &ServiceName,
        release: &ReleaseId,
    ) -> Result<Download, ClientError> {
        let request =
            v1::DownloadRequest { service: service.to_string(), release: release.to_string() };
        let call = async |mut stub: Stub<Signing>| {
            let response = stub.download(request.clone()).await?;
            Ok(response.map(|chunks| Download(Box::new(chunks))))
        };
        self.call(CallInfo::query(Call::Download, format!("download {release}")), call).await
    }

    /// Asks which hosts have a release on disk.
    ///
    /// # Errors
    /// Fails if there is no quorum, or no agent is reachable.
    pub async fn count_copies(
        &self,
        service: &ServiceName,
        release: &ReleaseId,
    ) -> Result<v1::CountCopiesResponse, ClientError> {
        let request =
            v1::CountCopiesRequest { service: service.to_string(), release: release.to_string() };
        let call = async |mut stub: Stub<Signing>| stub.count_copies(request.clone()).await;
        self.call(
            CallInfo::query(Call::CountCopies, format!("count the copies of {release}")),
            call,
        )
        .await
    }
}
