//! Reads a channel or a release archive from S3.
//!
//! Only `GetObject` is needed, so this avoids `aws-sdk-s3`. Its checksum support changes the
//! features of shared crates, which would force another slow, memory-hungry build of `aws-sdk-ec2`.

mod archive;

use std::sync::Arc;

use aws_config::SdkConfig;
use aws_smithy_runtime_api::client::orchestrator::HttpRequest;
use httpclient::{Client, Response};
use ports::{
    Channel, Fault,
    channel::{Address, Content, LIMIT_BYTES, Poll},
};

use super::{
    Api, root_cause,
    signed::{CredentialCache, Service, call, endpoint_override, read, sign_request},
};
use crate::{
    error::CallError,
    object::{self, EndpointVariant, Location},
    permissions::Action,
};

/// An object in S3. Clones share the HTTP client and the credentials.
#[derive(Debug, Clone)]
pub struct Object {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    address: String,
    url: String,
    region: String,
    credential_cache: CredentialCache,
    client: Client,
    api: Arc<Api>,
}

impl Object {
    /// `None` if the address is not in S3, or if its region is unknown.
    pub(super) fn new(config: &SdkConfig, api: Arc<Api>, address: &Address) -> Option<Self> {
        let Address::S3 { bucket, key, region } = address else { return None };
        let region = region.clone().or_else(|| Some(config.region()?.to_string()))?;
        let location = Location { bucket: bucket.clone(), key: key.clone() };
        let variant = EndpointVariant {
            dual_stack: config.use_dual_stack().unwrap_or_default(),
            fips: config.use_fips().unwrap_or_default(),
        };
        let url = location.url(&region, variant, endpoint_override(config, Service::S3).as_deref());
        let credential_cache = CredentialCache::new(config.credentials_provider());
        let inner = Inner {
            address: address.to_string(),
            url,
            region,
            credential_cache,
            client: Client::new(),
            api,
        };
        Some(Self { inner: Arc::new(inner) })
    }

    /// Sends a signed GET with these headers.
    async fn get(&self, headers: Vec<(&'static str, String)>) -> Result<Response, CallError> {
        let Inner { url, region, credential_cache, client, .. } = &*self.inner;
        let credentials = credential_cache.credentials().await?;
        let transport_error = |message| CallError::Transport { message };
        let mut request = HttpRequest::get(url)
            .map_err(|error| transport_error(root_cause(&error).to_string()))?;
        for (name, value) in headers {
            request
                .headers_mut()
                .try_insert(name, value)
                .map_err(|error| transport_error(root_cause(&error).to_string()))?;
        }
        sign_request(&mut request, Service::S3, credentials, region).map_err(transport_error)?;
        call(client, request).await
    }

    /// Reads an error response, including the bucket's region if present. Rejected credentials are
    /// reloaded on the next call.
    async fn read_error(
        &self,
        mut response: Response,
    ) -> Result<(CallError, Option<String>), CallError> {
        let bytes = read(&mut response, LIMIT_BYTES).await?;
        let error = CallError::read(response.status().as_u16(), &String::from_utf8_lossy(&bytes));
        self.inner.credential_cache.invalidate_if_rejected(&self.inner.api, &error);
        Ok((error, response.header("x-amz-bucket-region").map(str::to_owned)))
    }

    /// Describes the attempted operation, for error messages.
    fn attempted(&self) -> String {
        format!("read {}", self.inner.address)
    }
}

#[ports::async_trait]
impl Channel for Object {
    async fn poll(&self, known_tag: Option<&str>) -> Result<Poll, Fault> {
        let headers = Vec::from_iter(known_tag.map(|tag| ("if-none-match", tag.to_owned())));
        let call = async {
            let mut response = self.get(headers).await?;
            match response.status().as_u16() {
                304 => Ok(Ok(Poll::NotModified)),
                200 => {
                    let bytes = read(&mut response, LIMIT_BYTES).await?;
                    Ok(Ok(Poll::Content(Content {
                        bytes,
                        tag: response.header("etag").map(str::to_owned),
                    })))
                }
                _ => match self.read_error(response).await? {
                    (error, _) if object::is_not_found(&error) => Ok(Ok(Poll::NotFound)),
                    refusal => Ok(Err(refusal)),
                },
            }
        };
        match self.inner.api.rate_limited(Action::GetObject, call).await {
            Ok(Ok(poll)) => Ok(poll),
            Ok(Err((error, region))) => Err(Fault::new(
                error.kind(),
                self.attempted(),
                object::message(&error, region.as_deref()),
            )),
            Err(error) => Err(error.into_fault(Action::GetObject, self.attempted())),
        }
    }
}
