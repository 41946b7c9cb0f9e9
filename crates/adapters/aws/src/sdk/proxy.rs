//! The HTTP client of the SDK. It uses the environment's proxy, except for the metadata service and
//! other local addresses.
//!
//! The SDK's default client also proxies local addresses, which would let the proxy read or replace
//! the role's credentials.

use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use aws_smithy_http_client::{
    Connector,
    proxy::ProxyConfig,
    tls::{Provider, rustls_provider::CryptoMode},
};
use aws_smithy_runtime_api::client::{
    http::{
        HttpClient, HttpConnector, HttpConnectorFuture, HttpConnectorSettings, SharedHttpConnector,
    },
    orchestrator::HttpRequest,
    runtime_components::RuntimeComponents,
};
use httpclient::Url;

/// Headers that identify a request to the metadata service, even if its endpoint is overridden.
const METADATA_HEADERS: [&str; 2] =
    ["x-aws-ec2-metadata-token", "x-aws-ec2-metadata-token-ttl-seconds"];

/// The connect and read timeouts.
type Timeouts = (Option<Duration>, Option<Duration>);

/// Caches connectors, because the SDK requests one for every call and each has its own connection
/// pool.
#[derive(Debug, Default)]
pub(super) struct SdkClient(Mutex<HashMap<Timeouts, SharedHttpConnector>>);

impl HttpClient for SdkClient {
    fn http_connector(
        &self,
        settings: &HttpConnectorSettings,
        components: &RuntimeComponents,
    ) -> SharedHttpConnector {
        let connector = |proxy| {
            let mut builder =
                Connector::builder().connector_settings(settings.clone()).proxy_config(proxy);
            builder.set_sleep_impl(components.sleep_impl());
            builder.tls_provider(Provider::Rustls(CryptoMode::AwsLc)).build()
        };
        let router = || {
            let direct = connector(ProxyConfig::disabled());
            let proxied = connector(ProxyConfig::from_env());
            SharedHttpConnector::new(Router { direct, proxied })
        };
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        cache
            .entry((settings.connect_timeout(), settings.read_timeout()))
            .or_insert_with(router)
            .clone()
    }
}

#[derive(Debug)]
struct Router {
    direct: Connector,
    proxied: Connector,
}

impl HttpConnector for Router {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        if is_local(&request) { self.direct.call(request) } else { self.proxied.call(request) }
    }
}

/// Whether the request must bypass the proxy. Container credential endpoints do, because they are
/// link-local.
fn is_local(request: &HttpRequest) -> bool {
    let is_metadata = METADATA_HEADERS.iter().any(|name| request.headers().contains_key(name));
    is_metadata
        || match Url::parse(request.uri()).ok().and_then(|url| url.ip()) {
            Some(IpAddr::V4(ip)) => ip.is_loopback() || ip.is_link_local(),
            Some(IpAddr::V6(ip)) => ip.is_loopback() || ip.segments().starts_with(&[0xfd00, 0xec2]),
            None => false,
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// This test sends no requests.
    #[test]
    fn only_metadata_and_local_addresses_bypass_the_proxy() {
        for (url, header, expected) in [
            ("http://metadata.example/latest/api/token", METADATA_HEADERS[1], true),
            ("http://metadata.example/latest/meta-data/mac", METADATA_HEADERS[0], true),
            ("http://169.254.0.7/credentials", "accept", true),
            ("http://[fd00:ec2::7]/credentials", "accept", true),
            ("http://127.0.0.1:8080/", "accept", true),
            ("https://192.0.2.1/", "accept", false),
            ("https://ec2.example/", "accept", false),
        ] {
            let mut request = HttpRequest::get(url).expect("URL should parse");
            request.headers_mut().insert(header, "1");
            assert_eq!(is_local(&request), expected, "{url}");
        }
    }
}
