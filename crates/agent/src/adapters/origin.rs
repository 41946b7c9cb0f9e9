//! The adapter for the address of a release archive.

use std::sync::Arc;

use config::{HeaderFile, Settings};
use ports::{
    Fault, FaultKind, Origin,
    channel::Address,
    origin::{Opened, Resume},
};

use super::{Adapters, headers_for};

impl Adapters {
    /// Downloads archives from any kind of address.
    pub(crate) fn origin(&self, settings: &Settings) -> Arc<dyn Origin> {
        Arc::new(Origins { adapters: self.clone(), headers: settings.headers.clone() })
    }
}

struct Origins {
    adapters: Adapters,
    headers: Vec<HeaderFile>,
}

impl Origins {
    async fn download(
        &self,
        http: channel::Http,
        address: &Address,
        resume: Option<&Resume>,
    ) -> Result<Opened, Fault> {
        let headers = headers_for(&self.headers, &address.to_string())?;
        http.with_headers(headers).open(resume).await.map(Opened::boxed)
    }
}

#[ports::async_trait]
impl Origin for Origins {
    async fn open(&self, address: &Address, resume: Option<&Resume>) -> Result<Opened, Fault> {
        let attempted = || format!("read {address}");
        match address {
            Address::Http(web) => self.download(channel::Http::plain(web), address, resume).await,
            Address::Https(web) => self.download(channel::Http::tls(web), address, resume).await,
            Address::S3 { .. } => {
                let aws = self.adapters.aws_for_buckets("a release from s3://").await;
                aws.map_err(|error| Fault::new(FaultKind::Permanent, attempted(), error))?
                    .archive(address, resume)
                    .await
            }
            Address::File(_) => {
                let why = "other hosts cannot read a local file: push its directory, or upload it";
                Err(Fault::new(FaultKind::Permanent, attempted(), why))
            }
        }
    }
}
