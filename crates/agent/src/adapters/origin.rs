//! The adapter for the address of a release archive.

use std::sync::Arc;

use ports::{
    Fault, FaultKind, Origin,
    channel::{Address, is_below},
    origin::{OpenArchive, Resume},
};

use super::{Adapters, web};
use crate::configuration::Configuration;

impl Adapters {
    /// Downloads archives from any kind of address.
    pub(crate) fn origin(&self, configuration: &Configuration) -> Arc<dyn Origin> {
        Arc::new(Origins { adapters: self.clone(), configuration: configuration.clone() })
    }
}

struct Origins {
    adapters: Adapters,
    configuration: Configuration,
}

impl Origins {
    async fn download(
        &self,
        http: channel::Http,
        address: &Address,
        resume: Option<&Resume>,
    ) -> Result<OpenArchive, Fault> {
        let settings = self.configuration.settings();
        let address = address.to_string();
        // Services share downloads, so a redirect must be allowed by every service whose `sources`
        // allow this address.
        let sources = settings
            .services
            .iter()
            .filter(|(_, service)| service.sources.iter().any(|prefix| is_below(&address, prefix)))
            .map(|(name, service)| (name.clone(), service.sources.clone()));
        web::configure(http, &address, &settings, sources.collect())?
            .open(resume)
            .await
            .map(OpenArchive::boxed)
    }
}

#[ports::async_trait]
impl Origin for Origins {
    async fn open(&self, address: &Address, resume: Option<&Resume>) -> Result<OpenArchive, Fault> {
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
