//! Starts or resumes the download of an S3 archive.

use ports::{
    Fault,
    origin::{Head, OpenArchive, Resume},
};

use super::Object;
use crate::{
    object::{self, ArchiveBody},
    permissions::Action,
};

impl Object {
    /// Opens the archive, from its start or from where a download was interrupted.
    ///
    /// # Errors
    /// S3 times out, denies access, or does not return the archive.
    pub async fn open(&self, resume: Option<&Resume>) -> Result<OpenArchive<ArchiveBody>, Fault> {
        let mut headers = Vec::new();
        if let Some(resume) = resume {
            headers.push(("range", resume.range()));
            headers.extend(resume.tag.clone().map(|tag| ("if-match", tag)));
        }
        let call = async {
            let response = self.get(headers).await?;
            match response.status().as_u16() {
                // `Head::read` handles these standard HTTP statuses.
                200 | 206 | 412 | 416 => Ok(Ok(response)),
                _ => self.read_error(response).await.map(Err),
            }
        };
        let response = match self.inner.api.rate_limited(Action::GetObject, call).await {
            Ok(Ok(response)) => response,
            Ok(Err((error, region))) => {
                let message = object::message(&error, region.as_deref());
                return Err(Fault::new(object::kind(&error), self.attempted(), message));
            }
            Err(error) => return Err(error.into_fault(Action::GetObject, self.attempted())),
        };
        let head = Head::read(response.status().as_u16(), |name| response.header(name));
        let head = head.map_err(|(kind, message)| Fault::new(kind, self.attempted(), message))?;
        Ok(OpenArchive { head, body: ArchiveBody::new(response, &self.inner.address) })
    }
}
