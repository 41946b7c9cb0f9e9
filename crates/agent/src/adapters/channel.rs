//! The adapter for the address of a release channel.

use ports::{
    Channel, Fault,
    channel::{Address, Poll},
};

use super::{AdapterError, Adapters, web};
use crate::configuration::Configuration;

impl Adapters {
    /// The channel at `address`, which another host may have declared.
    pub(crate) async fn channel(
        &self,
        address: &Address,
        configuration: &Configuration,
    ) -> Result<Box<dyn Channel>, AdapterError> {
        let web_channel = |http| {
            Box::new(WebChannel {
                address: address.clone(),
                http,
                configuration: configuration.clone(),
            })
        };
        match address {
            Address::File(path) => Ok(Box::new(channel::File::new(path))),
            Address::Http(web) => Ok(web_channel(channel::Http::plain(web))),
            Address::Https(web) => Ok(web_channel(channel::Http::tls(web))),
            Address::S3 { .. } => self.aws_for_buckets(config::S3_KEY).await?.channel(address),
        }
    }
}

/// A channel on a web server. Its headers are read for each request, so that a token can be
/// rotated.
struct WebChannel {
    address: Address,
    http: channel::Http,
    configuration: Configuration,
}

#[ports::async_trait]
impl Channel for WebChannel {
    async fn poll(&self, known_tag: Option<&str>) -> Result<Poll, Fault> {
        let settings = self.configuration.settings();
        web::configure(self.http.clone(), &self.address.to_string(), &settings, Vec::new())?
            .poll(known_tag)
            .await
    }
}
