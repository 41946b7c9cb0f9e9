//! How a job of GitHub Actions gets its token.

use crate::{
    error::Error,
    fetch::{self, Url},
    json::Object,
};

pub(crate) const URL_VARIABLE: &str = "ACTIONS_ID_TOKEN_REQUEST_URL";
pub(crate) const TOKEN_VARIABLE: &str = "ACTIONS_ID_TOKEN_REQUEST_TOKEN";

/// A new token for `audience`, for the job of GitHub Actions that this process runs in. Takes 5 s at most.
pub async fn github_token(audience: &str) -> Result<String, Error> {
    let variable =
        |name| std::env::var(name).ok().filter(|value| !value.is_empty()).ok_or(Error::Environment(name));
    let (url, bearer) = (variable(URL_VARIABLE)?, variable(TOKEN_VARIABLE)?);
    let separator = if url.contains('?') { '&' } else { '?' };
    let url = Url::parse(&format!("{url}{separator}audience={}", escape(audience))).map_err(Error::Github)?;
    let answer = fetch::in_time(url.get(Some(&bearer))).await.map_err(Error::Github)?;
    let token = Object::parse(&answer).and_then(|answer| answer.text("value").map(str::to_owned));
    token.ok_or_else(|| Error::Github("the response contains no token".to_owned()))
}

fn escape(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    text.bytes()
        .map(|byte| if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") })
        .collect()
}
