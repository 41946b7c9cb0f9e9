//! Decides whether a request is sent directly, proxied or rejected. Opens no connections.

use std::{
    env,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use http::HeaderValue;
use hyper_util::client::proxy::matcher::Matcher;
use tokio::time::timeout;

use crate::{
    Error, Url,
    network::{Network, resolve},
};

/// Timeout for the name lookup of a proxied request. Hosts behind a proxy often cannot resolve
/// external names.
const PROXY_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) enum Route {
    /// The connection uses exactly the addresses that were checked: a second lookup could return
    /// others.
    Direct(Vec<SocketAddr>),
    Proxy {
        url: Url,
        credentials: Option<HeaderValue>,
    },
}

pub(crate) fn proxies_from_env() -> Option<Matcher> {
    let exempt = env::var("NO_PROXY").or_else(|_| env::var("no_proxy")).unwrap_or_default();
    // Handle `NO_PROXY=*` here, because hyper applies it only to names, not to IP addresses.
    (!exempt.split(',').any(|entry| entry.trim() == "*")).then(Matcher::from_env)
}

pub(crate) async fn choose(
    network: &dyn Network,
    proxies: Option<&Matcher>,
    url: &Url,
    is_redirect: bool,
) -> Result<Route, Error> {
    let proxy = proxies
        .filter(|_| !is_localhost(url.host()))
        .and_then(|it| it.intercept(&url.origin_uri()));
    // SOCKS is not supported. Releases before 0.3.0 ignored it too.
    let proxy =
        proxy.filter(|it| !it.uri().scheme_str().is_some_and(|scheme| scheme.starts_with("socks")));
    let addresses = if proxy.is_some() {
        let found = timeout(PROXY_LOOKUP_TIMEOUT, resolve(network, url)).await;
        found.ok().and_then(Result::ok).unwrap_or_default()
    } else {
        resolve(network, url).await?
    };
    let any = |test: fn(IpAddr) -> bool| addresses.iter().any(|address| test(address.ip()));
    if is_redirect && any(is_link_local) {
        return Err(Error::Redirect("it leads to a link-local address"));
    }
    let Some(proxy) = proxy.filter(|_| !any(is_loopback) && !any(is_link_local)) else {
        return Ok(Route::Direct(addresses));
    };
    // The proxy might resolve the name to a metadata service. With https, the certificate check
    // rules that out.
    if is_redirect && addresses.is_empty() && !url.is_https() {
        return Err(Error::Redirect(
            "it leads to an http server whose name this host cannot resolve",
        ));
    }
    let url = Url::parse(&proxy.uri().to_string());
    let url = url.map_err(|_| {
        Error::Proxy("its URL must be http[s]://[USER:PASSWORD@]HOST[:PORT]".to_owned())
    })?;
    Ok(Route::Proxy { url, credentials: proxy.basic_auth().cloned() })
}

fn is_localhost(host: &str) -> bool {
    host.trim_end_matches('.').rsplit('.').next() == Some("localhost")
}

/// Also true for the unspecified address, because connecting to it reaches this host.
fn is_loopback(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    ip.is_loopback() || ip.is_unspecified()
}

/// Also true for cloud metadata addresses outside the link-local ranges.
fn is_link_local(ip: IpAddr) -> bool {
    let ip = match ip {
        IpAddr::V4(ip) => return ip.is_link_local(),
        IpAddr::V6(ip) => ip,
    };
    match ip.segments() {
        // AWS's instance services. Metadata is at fd00:ec2::254.
        [0xfd00, 0xec2, 0, 0, ..] => true,
        // An IPv4 address in the last 32 bits: compatible, mapped, or behind NAT64.
        [0, 0, 0, 0, 0, 0 | 0xffff, ..] | [0x64, 0xff9b, 0, 0, 0, 0, ..] => {
            let [.., a, b, c, d] = ip.octets();
            Ipv4Addr::new(a, b, c, d).is_link_local()
        }
        _ => ip.is_unicast_link_local(),
    }
}
