//! Opens an archive in S3, or on a web server that speaks TLS, from any byte on.

use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use aws_smithy_types::body::SdkBody;
use ports::{
    Fault, FaultKind,
    channel::LIMIT_BYTES,
    origin::{Head, Opened, Resume},
};
use tokio::time::timeout;

use super::{Kind, Object, request};
use crate::{
    object::{self, Arriving},
    permissions::Action,
    sdk::{
        CALL_LIMIT, root,
        signed::{Purse, Service, read, signed},
    },
    trouble::Trouble,
};

impl Object {
    /// Opens the archive that is there, from its beginning or where it was cut off.
    ///
    /// # Errors
    /// Nobody answers in time, this host may not read it, or the answer is no archive.
    pub async fn open(&self, resume: Option<&Resume>) -> Result<Opened<Arriving>, Fault> {
        let address = &self.inner.address;
        let fault = |kind, words: String| Fault::new(kind, format!("read {address}"), words);
        let mut response = match &self.inner.kind {
            Kind::S3 { url, region, purse } => self.open_object(url, region, purse, resume).await?,
            Kind::Web { url } => {
                // Of something else the server is to send all, by which it shows.
                let asked = asking(url, resume, "if-range").and_then(|request| self.authorized(request));
                let asked = asked.map_err(|words| fault(FaultKind::Permanent, words))?;
                let answer = timeout(CALL_LIMIT, self.call(asked)).await.unwrap_or(Err(Trouble::Late));
                answer.map_err(|trouble| fault(trouble.kind(), trouble.words(Action::GetObject)))?
            }
        };
        let head = Head::read(response.status().as_u16(), |name| response.headers().get(name));
        let head = head.map_err(|(kind, words)| fault(kind, words))?;
        let body = std::mem::replace(response.body_mut(), SdkBody::taken());
        Ok(Opened { head, body: Arriving::new(body, address) })
    }

    async fn open_object(
        &self,
        url: &str,
        region: &str,
        purse: &Purse,
        resume: Option<&Resume>,
    ) -> Result<HttpResponse, Fault> {
        let call = async {
            let credentials = purse.credentials().await?;
            let cut = |words| Trouble::Cut { words };
            let mut request = asking(url, resume, "if-match").map_err(cut)?;
            signed(&mut request, Service::S3, credentials, region).map_err(cut)?;
            let mut response = self.call(request).await?;
            // What these mean is said as it is of any web server.
            if matches!(response.status().as_u16(), 200 | 206 | 412 | 416) {
                return Ok(Ok(response));
            }
            let bytes = read(&mut response, LIMIT_BYTES).await?;
            let region = response.headers().get("x-amz-bucket-region").map(str::to_owned);
            Ok(Err((self.refused(purse, response.status().as_u16(), &bytes), region)))
        };
        let attempted = || format!("read {}", self.inner.address);
        match self.inner.api.within(Action::GetObject, call).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err((trouble, region))) => {
                let words = object::words(&trouble, region.as_deref());
                Err(Fault::new(object::kind(&trouble), attempted(), words))
            }
            Err(trouble) => Err(trouble.into_fault(Action::GetObject, attempted())),
        }
    }
}

/// Asks for all of it, or for the rest under this condition.
fn asking(url: &str, resume: Option<&Resume>, condition: &'static str) -> Result<HttpRequest, String> {
    let mut request = request(url, None)?;
    let Some(resume) = resume else { return Ok(request) };
    let headers = request.headers_mut();
    headers.insert("range", resume.range());
    if let Some(tag) = &resume.tag {
        headers.try_insert(condition, tag.clone()).map_err(|error| root(&error).to_string())?;
    }
    Ok(request)
}
