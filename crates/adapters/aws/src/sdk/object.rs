//! Reads a channel or a release archive from S3.
//!
//! Only `GetObject` is needed, so this avoids `aws-sdk-s3`. Its checksum support changes the features of shared crates,
//! which would force another slow, memory-hungry build of `aws-sdk-ec2`.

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
    Api, root,
    signed::{Purse, Service, call, own_endpoint, read, signed},
};
use crate::{
    object::{self, Place, Variant},
    permissions::Action,
    trouble::Trouble,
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
    purse: Purse,
    client: Client,
    api: Arc<Api>,
}

impl Object {
    /// `None` if the address is not in S3, or if its region is unknown.
    pub(super) fn new(config: &SdkConfig, api: Arc<Api>, address: &Address) -> Option<Self> {
        let Address::S3 { bucket, key, region } = address else { return None };
        let region = region.clone().or_else(|| Some(config.region()?.to_string()))?;
        let place = Place { bucket: bucket.clone(), key: key.clone() };
        let variant = Variant {
            dual_stack: config.use_dual_stack().unwrap_or_default(),
            fips: config.use_fips().unwrap_or_default(),
        };
        let url = place.url(&region, variant, own_endpoint(config, Service::S3).as_deref());
        let purse = Purse::new(config.credentials_provider());
        let inner = Inner { address: address.to_string(), url, region, purse, client: Client::new(), api };
        Some(Self { inner: Arc::new(inner) })
    }

    /// Sends a signed GET with these headers.
    async fn get(&self, headers: Vec<(&'static str, String)>) -> Result<Response, Trouble> {
        let Inner { url, region, purse, client, .. } = &*self.inner;
        let credentials = purse.credentials().await?;
        let cut = |words| Trouble::Cut { words };
        let mut request = HttpRequest::get(url).map_err(|error| cut(root(&error).to_string()))?;
        for (name, value) in headers {
            request.headers_mut().try_insert(name, value).map_err(|error| cut(root(&error).to_string()))?;
        }
        signed(&mut request, Service::S3, credentials, region).map_err(cut)?;
        call(client, request).await
    }

    /// Reads an error response, and the bucket's region if it names one. Refused credentials are renewed at the next call.
    async fn refusal(&self, mut response: Response) -> Result<(Trouble, Option<String>), Trouble> {
        let bytes = read(&mut response, LIMIT_BYTES).await?;
        let trouble = Trouble::read(response.status().as_u16(), &String::from_utf8_lossy(&bytes));
        self.inner.purse.refused(&self.inner.api, &trouble);
        Ok((trouble, response.header("x-amz-bucket-region").map(str::to_owned)))
    }

    fn attempted(&self) -> String {
        format!("read {}", self.inner.address)
    }
}

#[ports::async_trait]
impl Channel for Object {
    async fn poll(&self, known: Option<&str>) -> Result<Poll, Fault> {
        let headers = Vec::from_iter(known.map(|tag| ("if-none-match", tag.to_owned())));
        let call = async {
            let mut response = self.get(headers).await?;
            match response.status().as_u16() {
                304 => Ok(Ok(Poll::NotModified)),
                200 => {
                    let bytes = read(&mut response, LIMIT_BYTES).await?;
                    Ok(Ok(Poll::Content(Content { bytes, tag: response.header("etag").map(str::to_owned) })))
                }
                _ => match self.refusal(response).await? {
                    (trouble, _) if object::is_nothing(&trouble) => Ok(Ok(Poll::NotFound)),
                    refusal => Ok(Err(refusal)),
                },
            }
        };
        match self.inner.api.within(Action::GetObject, call).await {
            Ok(Ok(poll)) => Ok(poll),
            Ok(Err((trouble, region))) => {
                Err(Fault::new(trouble.kind(), self.attempted(), object::words(&trouble, region.as_deref())))
            }
            Err(trouble) => Err(trouble.into_fault(Action::GetObject, self.attempted())),
        }
    }
}
