//! Requests an OIDC token from within a GitHub Actions job.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::{
    error::Error,
    fetch::{Failure, Url},
    json::Object,
};

pub(crate) const URL_VARIABLE: &str = "ACTIONS_ID_TOKEN_REQUEST_URL";
pub(crate) const TOKEN_VARIABLE: &str = "ACTIONS_ID_TOKEN_REQUEST_TOKEN";

/// Delays between attempts, long enough to outlast GitHub's brief outages.
const RETRY_DELAYS: [Duration; 5] = [seconds(1), seconds(2), seconds(4), seconds(8), seconds(8)];
/// Timeout for one attempt. GitHub sometimes takes more than 10 s to respond.
const TIMEOUT: Duration = seconds(20);

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Requests a token for `audience` on behalf of the current GitHub Actions job.
///
/// Retries temporary failures, and calls `on_retry` with the cause and the pause before each retry.
/// It gives up with [`Error::GithubUnavailable`] after 23 s at the earliest, and 143 s at the
/// latest.
pub async fn github_token(
    audience: &str,
    on_retry: impl Fn(&str, Duration),
) -> Result<String, Error> {
    let variable = |name| {
        std::env::var(name).ok().filter(|value| !value.is_empty()).ok_or(Error::Environment(name))
    };
    let url = variable(URL_VARIABLE)?;
    let bearer = variable(TOKEN_VARIABLE)?;
    let separator = if url.contains('?') { '&' } else { '?' };
    let url = Url::parse(&format!("{url}{separator}audience={}", escape(audience)))
        .map_err(Error::Github)?;
    let mut pauses = RETRY_DELAYS.into_iter();
    let body = loop {
        let cause = match timeout(TIMEOUT, url.get(Some(&bearer))).await {
            Ok(Ok(body)) => break body,
            Ok(Err(failure)) if is_temporary(&failure) => failure.to_string(),
            Ok(Err(failure)) => return Err(Error::Github(failure.to_string())),
            Err(_) => format!("no answer within {} s", TIMEOUT.as_secs()),
        };
        let Some(pause) = pauses.next() else {
            return Err(Error::GithubUnavailable { attempts: RETRY_DELAYS.len() + 1, cause });
        };
        on_retry(&cause, pause);
        sleep(pause).await;
    };
    let token = Object::parse(&body).and_then(|body| body.text("value").map(str::to_owned));
    token.ok_or_else(|| Error::Github("the response contains no token".to_owned()))
}

fn is_temporary(failure: &Failure) -> bool {
    match failure {
        // GitHub sometimes answers 403 at the start of a job.
        Failure::Status(status) => matches!(status.as_u16(), 403 | 408 | 429 | 500..),
        Failure::Request(error) => !matches!(
            error,
            httpclient::Error::Invalid(_)
                | httpclient::Error::NoRoots
                | httpclient::Error::TooLarge(_)
        ),
    }
}

fn escape(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    text.bytes()
        .map(
            |byte| {
                if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") }
            },
        )
        .collect()
}
