//! Size-limited GET requests, without redirects. Errors never quote a header or a body.

use std::time::Duration;

use httpclient::{Client, Limits, Request, StatusCode};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const TIMEOUT_MESSAGE: &str = "no answer within 5 s";
const MAX_BYTES: u64 = 256 * 1024;

/// Applies a single timeout to all requests in `work`.
pub(crate) async fn with_timeout<T>(
    work: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    tokio::time::timeout(TIMEOUT, work).await.map_err(|_| TIMEOUT_MESSAGE)?
}

/// An https URL, or an http URL on loopback.
pub(crate) struct Url {
    text: String,
    parsed: httpclient::Url,
}

impl Url {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let parsed = httpclient::Url::parse(text).map_err(|error| error.to_string())?;
        // Plain http requires an IP address, because even `localhost` could resolve to another
        // host.
        if !parsed.is_https() && !parsed.ip().is_some_and(|ip| ip.is_loopback()) {
            return Err("the URL must be https, or http with a loopback address".to_owned());
        }
        Ok(Self { text: text.to_owned(), parsed })
    }

    pub(crate) fn is_same_origin(&self, other: &Self) -> bool {
        self.parsed.is_same_origin(&other.parsed)
    }

    pub(crate) async fn get(&self, bearer: Option<&str>) -> Result<Vec<u8>, Failure> {
        let mut request = Request::get(&self.text).header("accept", "application/json");
        if let Some(bearer) = bearer {
            request = request.header("authorization", &format!("Bearer {bearer}"));
        }
        let limits = Limits { body_bytes: Some(MAX_BYTES), ..Limits::default() };
        // Create a client per fetch: fetches are rare, and an idle agent should not keep root
        // certificates in memory.
        let mut response = Client::new().send(request, limits).await?;
        if response.status() != StatusCode::OK {
            return Err(Failure::Status(response.status()));
        }
        Ok(response.bytes().await?)
    }
}

/// Why a GET failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("the server answered {0}")]
    Status(StatusCode),
    #[error(transparent)]
    Request(#[from] httpclient::Error),
}

impl From<Failure> for String {
    fn from(failure: Failure) -> Self {
        failure.to_string()
    }
}
