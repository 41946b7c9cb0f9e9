//! One attempt to send a message. Only this file sees a target's URL and secrets.
//!
//! No error contains any part of them. That includes the host name, which is the whole credential
//! of some services, and the response body, which may repeat the URL.

use std::{
    fs,
    path::Path,
    time::{Duration, SystemTime},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use config::{Notify, NotifyFormat, Settings};
use host::clock;
use httpclient::{Client, Limits, Method, Request, Url};
use tracing::{instrument::WithSubscriber as _, subscriber::NoSubscriber};

use super::formats::{self, Envelope};

const TIMEOUT: Duration = Duration::from_secs(15);
const MAX_FILE_BYTES: u64 = 8192;
/// The minimum secret length in the Standard Webhooks specification.
const MIN_SECRET_BYTES: usize = 24;

#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// The target's `url_file` or `secret_file` is invalid, or the receiver did not answer.
    #[error("{0}")]
    NoAnswer(String),
    #[error("the receiver answered {status}{}", hint(*status))]
    Status { status: u16, retry_after: Option<Duration> },
}

fn hint(status: u16) -> &'static str {
    match status {
        300..400 => "; redirects are not followed, so write the final URL to url_file",
        400..=405 | 410 => "; check the URL, the format and the secret",
        _ => "",
    }
}

/// The URL and signing secrets from a target's files. It has no `Debug`, so that it cannot be
/// logged.
pub(super) struct Endpoint {
    url: String,
    secrets: Vec<Vec<u8>>,
}

impl Endpoint {
    pub(super) fn read(target: &Notify, allows_plaintext: bool) -> Result<Self, String> {
        let url = read("url_file", &target.url_file, |text| parse_url(text, allows_plaintext));
        let secrets = match &target.format {
            NotifyFormat::Slack => Ok(Vec::new()),
            NotifyFormat::Webhook { secret_file } => {
                read("secret_file", secret_file, parse_secrets)
            }
        };
        match (url, secrets) {
            (Ok(url), Ok(secrets)) => Ok(Self { url, secrets }),
            (Err(first), Err(second)) => Err(format!("{first}; {second}")),
            (Err(error), _) | (_, Err(error)) => Err(error),
        }
    }
}

fn read<T>(
    key: &str,
    path: &Path,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Result<T, String> {
    let unreadable =
        |error| format!("cannot be read: {error}; make it readable for the agent's user");
    let content = || {
        // Opening a pipe would block the agent.
        let metadata = fs::metadata(path).map_err(unreadable)?;
        if !metadata.is_file() || metadata.len() > MAX_FILE_BYTES {
            return Err(format!("must be a regular file of at most {MAX_FILE_BYTES} bytes"));
        }
        let bytes = fs::read(path).map_err(unreadable)?;
        parse(model::text::decode(&bytes).map_err(|error| error.to_string())?.trim())
    };
    content().map_err(|problem| format!("{key} {} {problem}", path.display()))
}

fn parse_url(text: &str, allows_plaintext: bool) -> Result<String, String> {
    let url = Url::parse(text)
        .map_err(|_| "must contain one https:// URL, without a user or password")?;
    if !(url.is_https() || url.is_loopback() || allows_plaintext) {
        return Err("has an http:// URL; use https://, or set transport.insecure".into());
    }
    Ok(text.to_owned())
}

fn parse_secrets(text: &str) -> Result<Vec<Vec<u8>>, String> {
    let decode = |line: &str| {
        let secret = STANDARD.decode(line.strip_prefix("whsec_")?).ok()?;
        (secret.len() >= MIN_SECRET_BYTES).then_some(secret)
    };
    let secrets: Option<Vec<_>> = text.split_whitespace().map(decode).collect();
    secrets.filter(|secrets| !secrets.is_empty()).ok_or_else(|| {
        format!(
            "must contain whsec_ and at least {MIN_SECRET_BYTES} bytes in base64; \
             create a secret with: echo whsec_$(openssl rand -base64 32)"
        )
    })
}

/// Sends one message. Reads `url_file` and `secret_file` each time, so that they can be replaced
/// without a reload.
pub(super) async fn send(
    settings: &Settings,
    target: &Notify,
    envelope: &Envelope,
) -> Result<(), Failure> {
    let Endpoint { url, secrets } =
        Endpoint::read(target, settings.transport.insecure).map_err(Failure::NoAnswer)?;
    let request = Request::new(Method::POST, &url).header("content-type", "application/json");
    let cluster = settings.cluster.name.as_str();
    let request = match target.format {
        NotifyFormat::Slack => request.body(formats::slack(cluster, envelope).to_string()),
        NotifyFormat::Webhook { .. } => {
            let body = formats::webhook(cluster, envelope).to_string();
            let timestamp = (clock::wall().0 / 1000).to_string();
            request
                .header("webhook-id", &envelope.id)
                .header("webhook-timestamp", &timestamp)
                .header(
                    "webhook-signature",
                    &formats::signature(&secrets, &envelope.id, &timestamp, &body),
                )
                .body(body)
        }
    };
    // Use a new client each time, so that an idle agent keeps no root certificates in memory.
    let client = Client::new();
    let sending = client.send(request, Limits { total: Some(TIMEOUT), ..Limits::default() });
    // The HTTP library would log the receiver's IP address at the debug level.
    let response = sending.with_subscriber(NoSubscriber::new()).await;
    let response = response.map_err(|error| Failure::NoAnswer(without_address(&error)))?;
    if response.status().is_success() {
        return Ok(());
    }
    let retry_after =
        response.header("retry-after").and_then(|value| retry_after(value, SystemTime::now()));
    Err(Failure::Status { status: response.status().as_u16(), retry_after })
}

fn retry_after(value: &str, now: SystemTime) -> Option<Duration> {
    let until_date = || httpdate::parse_http_date(value).ok()?.duration_since(now).ok();
    value.parse().ok().map(Duration::from_secs).or_else(until_date)
}

fn without_address(error: &httpclient::Error) -> String {
    use httpclient::Error as E;
    match error {
        E::Connect { cause, .. } => format!("connect to the receiver: {cause}"),
        E::Http { cause, .. } => format!("request to the receiver: {cause}"),
        // Omit this cause, because it contains the receiver's host name and the names in its
        // certificate.
        E::Tls { cause, .. } if cause.contains("name") => {
            "the receiver's certificate is for another name".into()
        }
        E::Tls { cause, .. } => format!("TLS handshake with the receiver: {cause}"),
        E::Proxy(_) => E::Proxy("no connection to the receiver".into()).to_string(),
        E::Redirect(_) | E::RedirectPolicy { .. } => "redirects are not followed".into(),
        E::Invalid(_) | E::NoRoots | E::Timeout { .. } | E::TooLarge(_) => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_files_are_refused_without_quoting_them() {
        for url in [
            "",
            "hush",
            "http://hush.example/",
            "https://a:hush@example.com/",
            "https://a/hush\nhttps://b/",
        ] {
            assert!(!parse_url(url, false).unwrap_err().contains("hush"), "{url}");
        }
        assert!(parse_url("http://hush.example/", true).is_ok());
        let good = format!("whsec_{}", "hush".repeat(8));
        for secret in ["", "whsec_hush", &good[6..], &format!("{good}\nhush")] {
            assert!(!parse_secrets(secret).unwrap_err().contains("hush"), "{secret}");
        }
        assert_eq!(parse_secrets(&format!("{good}\r\n{good}")).unwrap().len(), 2);
    }

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let seconds = |value| retry_after(value, SystemTime::UNIX_EPOCH).map(|it| it.as_secs());
        assert_eq!(
            ["7", "Thu, 01 Jan 1970 00:01:00 GMT", "-1"].map(seconds),
            [Some(7), Some(60), None]
        );
    }
}
