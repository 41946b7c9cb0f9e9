//! Applies the host's settings to a request for a channel or an archive.

use channel::{Http, Redirects};
use config::Settings;
use model::ServiceName;
use ports::Fault;

use super::headers::{entry_for, headers_for};

/// Adds the headers for `address`, and the rules for its redirects, which must stay within each of
/// the `sources`.
pub(super) fn configure(
    http: Http,
    address: &str,
    settings: &Settings,
    sources: Vec<(ServiceName, Vec<String>)>,
) -> Result<Http, Fault> {
    let headers_url = entry_for(&settings.headers, address).map(|entry| entry.url.clone());
    let redirects =
        Redirects { allows_plaintext: settings.transport.insecure, sources, headers_url };
    Ok(http
        .with_headers(headers_for("store.headers", &settings.headers, address)?)
        .with_redirects(redirects))
}
