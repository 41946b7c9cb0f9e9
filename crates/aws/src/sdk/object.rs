//! Reads a channel, or an archive of a release, from S3 or from a web server that speaks TLS, with the HTTP client that AWS's own clients
//! bring along.
//!
//! It does not use `aws-sdk-s3`. One call is needed, and that client would bring checksums, which change features of
//! crates that all clients share: `aws-sdk-ec2` would be compiled again, with its minutes and gigabytes.

mod archive;

use std::sync::Arc;

use aws_config::SdkConfig;
use aws_smithy_http_client::Connector;
use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use ports::{
    Channel, Fault, FaultKind,
    channel::{Address, Headers, LIMIT_BYTES, Poll, Said, Web},
};
use tokio::time::timeout;

use super::{
    Api, CALL_LIMIT, root,
    signed::{Purse, Service, call, connector, send, signed},
};
use crate::{
    object::{self, Place, Variant},
    permissions::Action,
    trouble::Trouble,
};

/// What CI leaves in S3, or on a web server. Clones share its connection and its credentials.
#[derive(Debug, Clone)]
pub struct Object {
    inner: Arc<Inner>,
    headers: Headers,
}

#[derive(Debug)]
struct Inner {
    address: String,
    kind: Kind,
    connector: Connector,
    api: Arc<Api>,
}

#[derive(Debug)]
enum Kind {
    /// Every call is signed.
    S3 {
        url: String,
        region: String,
        purse: Purse,
    },
    Web {
        url: String,
    },
}

impl Object {
    /// At this address; none where it is in S3 and nothing says in which region, or where it is neither in S3 nor on a web server.
    pub(super) fn new(config: &SdkConfig, api: Arc<Api>, address: &Address) -> Option<Self> {
        let kind = match address {
            Address::S3 { bucket, key, region } => {
                let region = region.clone().or_else(|| Some(config.region()?.to_string()))?;
                let place = Place { bucket: bucket.clone(), key: key.clone() };
                let own = std::env::var("AWS_ENDPOINT_URL_S3").ok().filter(|url| !url.is_empty());
                let variant = Variant {
                    dual_stack: config.use_dual_stack().unwrap_or_default(),
                    fips: config.use_fips().unwrap_or_default(),
                };
                let url = place.url(&region, variant, own.as_deref().or(config.endpoint_url()));
                Kind::S3 { url, region, purse: Purse::new(config.credentials_provider()) }
            }
            Address::Https(Web { authority, path }) => {
                Kind::Web { url: format!("https://{authority}{path}") }
            }
            Address::Http(Web { authority, path }) => Kind::Web { url: format!("http://{authority}{path}") },
            Address::File(_) => return None,
        };
        let address = address.to_string();
        Some(Self {
            inner: Arc::new(Inner { address, kind, connector: connector(), api }),
            headers: Headers::default(),
        })
    }

    /// The same, with these headers in each request to a web server.
    #[must_use]
    pub fn with_headers(self, headers: Headers) -> Self {
        Self { headers, ..self }
    }

    fn authorized(&self, mut request: HttpRequest) -> Result<HttpRequest, String> {
        for (name, value) in self.headers.0.clone() {
            // The error would quote the value.
            request.headers_mut().try_insert(name, value).map_err(|_| "a header is invalid")?;
        }
        Ok(request)
    }

    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, Trouble> {
        call(&self.inner.connector, request).await
    }

    async fn send(&self, request: HttpRequest) -> Result<(HttpResponse, Vec<u8>), Trouble> {
        send(&self.inner.connector, request, LIMIT_BYTES).await
    }

    /// What S3 says in place of an object. The next call asks for credentials again, if these are to blame.
    fn refused(&self, purse: &Purse, status: u16, bytes: &[u8]) -> Trouble {
        let trouble = Trouble::read(status, &String::from_utf8_lossy(bytes));
        purse.refused(&self.inner.api, &trouble);
        trouble
    }

    async fn read_object(
        &self,
        url: &str,
        region: &str,
        purse: &Purse,
        known: Option<&str>,
    ) -> Result<Poll, Fault> {
        let call = async {
            let credentials = purse.credentials().await?;
            let mut request = request(url, known).map_err(|words| Trouble::Cut { words })?;
            signed(&mut request, Service::S3, credentials, region).map_err(|words| Trouble::Cut { words })?;
            let (response, bytes) = self.send(request).await?;
            let bucket_region = response.headers().get("x-amz-bucket-region").map(str::to_owned);
            match response.status().as_u16() {
                304 => Ok(Ok(Poll::NotModified)),
                200 => Ok(Ok(says(&response, bytes))),
                status => match self.refused(purse, status, &bytes) {
                    trouble if object::is_nothing(&trouble) => Ok(Ok(Poll::NotFound)),
                    trouble => Ok(Err((trouble, bucket_region))),
                },
            }
        };
        let attempted = || format!("read {}", self.inner.address);
        match self.inner.api.within(Action::GetObject, call).await {
            Ok(Ok(look)) => Ok(look),
            Ok(Err((trouble, region))) => {
                Err(Fault::new(trouble.kind(), attempted(), object::words(&trouble, region.as_deref())))
            }
            Err(trouble) => Err(trouble.into_fault(Action::GetObject, attempted())),
        }
    }

    async fn read_page(&self, url: &str, known: Option<&str>) -> Result<Poll, Fault> {
        let fault = |kind, words: String| Fault::new(kind, format!("read {}", self.inner.address), words);
        let request = request(url, known).and_then(|request| self.authorized(request));
        let request = request.map_err(|words| fault(FaultKind::Permanent, words))?;
        let answer = timeout(CALL_LIMIT, self.send(request)).await.unwrap_or(Err(Trouble::Late));
        let (response, bytes) =
            answer.map_err(|trouble| fault(FaultKind::Transient, trouble.words(Action::GetObject)))?;
        match response.status().as_u16() {
            304 => Ok(Poll::NotModified),
            200 => Ok(says(&response, bytes)),
            404 | 410 => Ok(Poll::NotFound),
            status @ 300..400 => {
                let words = format!("it answered {status}: name the address that it sends others to");
                Err(fault(FaultKind::Permanent, words))
            }
            429 => Err(fault(FaultKind::Throttled, "it answered 429".to_owned())),
            status @ 400..500 => Err(fault(FaultKind::Permanent, format!("it answered {status}"))),
            status => Err(fault(FaultKind::Transient, format!("it answered {status}"))),
        }
    }
}

#[ports::async_trait]
impl Channel for Object {
    async fn look(&self, known: Option<&str>) -> Result<Poll, Fault> {
        match &self.inner.kind {
            Kind::S3 { url, region, purse } => self.read_object(url, region, purse, known).await,
            Kind::Web { url } => self.read_page(url, known).await,
        }
    }
}

fn says(response: &HttpResponse, bytes: Vec<u8>) -> Poll {
    Poll::Content(Said { bytes, tag: response.headers().get("etag").map(str::to_owned) })
}

fn request(url: &str, known: Option<&str>) -> Result<HttpRequest, String> {
    let mut request = HttpRequest::get(url).map_err(|error| root(&error).to_string())?;
    let headers = request.headers_mut();
    headers.insert("user-agent", "deployinator");
    if let Some(tag) = known {
        headers.try_insert("if-none-match", tag.to_owned()).map_err(|error| root(&error).to_string())?;
    }
    Ok(request)
}
