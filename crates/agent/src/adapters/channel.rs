//! The adapter for the address of a release channel.

use ports::{
    Channel, Fault,
    channel::{Address, Poll, Web},
};

use super::{AdapterError, Adapters, headers_for};
use crate::configuration::Configuration;

pub(super) const S3_KEY: &str = "channel.url = \"s3://…\"";

impl Adapters {
    /// The channel at `address`, which another host may have declared.
    pub(crate) async fn channel(
        &self,
        address: &Address,
        configuration: &Configuration,
    ) -> Result<Box<dyn Channel>, AdapterError> {
        match address {
            Address::File(path) => Ok(Box::new(channel::File::new(path))),
            Address::Http(web) | Address::Https(web) => Ok(Box::new(WebChannel {
                address: address.clone(),
                web: web.clone(),
                configuration: configuration.clone(),
            })),
            Address::S3 { .. } => self.aws_for_buckets(S3_KEY).await?.channel(address),
        }
    }
}

/// A channel on a web server. Its headers are read for each request, so that a token can be rotated.
struct WebChannel {
    address: Address,
    web: Web,
    configuration: Configuration,
}

#[ports::async_trait]
impl Channel for WebChannel {
    async fn look(&self, known: Option<&str>) -> Result<Poll, Fault> {
        let headers = headers_for(&self.configuration.settings().headers, &self.address.to_string())?;
        channel::Http::new(&self.web).with_headers(headers).look(known).await
    }
}
