//! A channel on a web server.

use std::{error::Error, time::Duration};

use httpclient::{Client, Limits, Request, Url};
use model::output::redact;
use ports::{
    Channel, Fault, FaultKind,
    channel::{Content, Headers, HttpUrl, LIMIT_BYTES, Poll},
};

use crate::redirects::{Redirects, is_plaintext};

/// Timeout for reading a channel's whole content, which is a pointer to a release. A serverless
/// function or a proxy may need many seconds for a cold start.
pub const POINTER_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for connecting to download an archive.
const HTTP_TIMEOUT: Duration = Duration::from_secs(5);
/// Like `HTTP_TIMEOUT`, with extra time for the TLS handshake.
const HTTPS_TIMEOUT: Duration = Duration::from_secs(6);
const MAX_REDIRECTS: u8 = 5;

/// A channel or an archive at an `http://` or `https://` address. Each request starts at that
/// address, because the target of a redirect may expire.
#[derive(Debug, Clone)]
pub struct Http {
    pub(crate) client: Client,
    pub(crate) connect_timeout: Duration,
    url: String,
    headers: Headers,
}

impl Http {
    /// Creates a client for an `http://` address.
    #[must_use]
    pub fn plain(address: &HttpUrl) -> Self {
        Self::new("http", address, HTTP_TIMEOUT)
    }

    /// Creates a client for an `https://` address.
    #[must_use]
    pub fn tls(address: &HttpUrl) -> Self {
        Self::new("https", address, HTTPS_TIMEOUT)
    }

    fn new(scheme: &str, HttpUrl { authority, path }: &HttpUrl, connect_timeout: Duration) -> Self {
        let url = format!("{scheme}://{authority}{path}");
        let client = Client::new().follow_redirects(MAX_REDIRECTS);
        Self { client, connect_timeout, url, headers: Headers::default() }
            .with_redirects(Redirects::default())
    }

    /// Sends these headers with each request.
    #[must_use]
    pub fn with_headers(self, headers: Headers) -> Self {
        Self { headers, ..self }
    }

    /// Restricts redirects. An address that is itself plaintext may always redirect to plaintext.
    #[must_use]
    pub fn with_redirects(self, mut redirects: Redirects) -> Self {
        redirects.allows_plaintext |= Url::parse(&self.url).is_ok_and(|url| is_plaintext(&url));
        Self { client: self.client.redirect_policy(redirects), ..self }
    }

    pub(crate) fn request(&self) -> Request {
        // Without this header, a server may use any content encoding.
        Request::get(&self.url)
            .header("accept-encoding", "identity")
            .headers(self.headers.0.iter().map(|(name, value)| (&**name, &**value)))
    }

    /// Describes the attempted operation, for error messages.
    pub(crate) fn attempted(&self) -> String {
        format!("read {}", redact(&self.url))
    }

    pub(crate) fn fault(
        &self,
        kind: FaultKind,
        cause: impl Into<Box<dyn Error + Send + Sync>>,
    ) -> Fault {
        Fault::new(kind, self.attempted(), cause)
    }

    pub(crate) fn request_fault(&self, error: httpclient::Error) -> Fault {
        match error {
            httpclient::Error::Invalid(_)
            | httpclient::Error::Redirect(_)
            | httpclient::Error::RedirectPolicy { .. } => self.fault(FaultKind::Permanent, error),
            _ => self.fault(FaultKind::Transient, error),
        }
    }
}

#[ports::async_trait]
impl Channel for Http {
    async fn poll(&self, known_tag: Option<&str>) -> Result<Poll, Fault> {
        let request = self.request().headers(known_tag.map(|tag| ("if-none-match", tag)));
        let limits = Limits { total: Some(POINTER_TIMEOUT), ..Limits::default() };
        let mut response =
            self.client.send(request, limits).await.map_err(|error| self.request_fault(error))?;
        let status = response.status().as_u16();
        let kind = match status {
            200 => {
                let bytes = response
                    .prefix(LIMIT_BYTES + 1)
                    .await
                    .map_err(|error| self.request_fault(error))?;
                return Ok(Poll::Content(Content {
                    bytes,
                    tag: response.header("etag").map(str::to_owned),
                }));
            }
            304 => return Ok(Poll::NotModified),
            404 | 410 => return Ok(Poll::NotFound),
            429 => FaultKind::Throttled,
            300..500 => FaultKind::Permanent,
            _ => FaultKind::Transient,
        };
        Err(self.fault(kind, format!("it answered {status}")))
    }
}

#[cfg(test)]
mod tests {
    use ports::fault::Chain;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    /// Serves the responses in order. The task returns the requests that it received.
    async fn serve(responses: Vec<String>) -> (Http, tokio::task::JoinHandle<Vec<String>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let authority = listener.local_addr().unwrap().to_string();
        let server = tokio::spawn(async move {
            let mut requests = Vec::new();
            for response in responses {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n") {
                    request.push(stream.read_u8().await.unwrap());
                }
                requests.push(String::from_utf8(request).unwrap());
                stream.write_all(response.as_bytes()).await.unwrap();
            }
            requests
        });
        (Http::plain(&HttpUrl { authority, path: "/web?a=b".into() }), server)
    }

    fn response(status: &str, headers: &str, body: &str) -> String {
        format!("HTTP/1.1 {status}\r\n{headers}content-length: {}\r\n\r\n{body}", body.len())
    }

    #[tokio::test]
    async fn poll_waits_for_slow_server() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let channel = Http::plain(&HttpUrl {
            authority: listener.local_addr().unwrap().to_string(),
            path: "/a".into(),
        });
        let slow = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            tokio::time::pause();
            tokio::time::sleep(Duration::from_secs(15)).await;
            tokio::time::resume();
            stream.write_all(response("200 OK", "", "/a").as_bytes()).await.unwrap();
            stream
        };
        let (polled, _stream) = tokio::join!(channel.poll(None), slow);
        assert_eq!(polled.unwrap(), Poll::Content(Content { bytes: b"/a".to_vec(), tag: None }));
    }

    #[tokio::test]
    async fn poll_sends_etag_in_if_none_match() {
        let (channel, server) = serve(vec![
            response("200 OK", "etag: \"1\"\r\n", "/a\n"),
            "HTTP/1.1 304 Not Modified\r\n\r\n".into(),
            response("404 Not Found", "", "none"),
            response("200 OK", "", ""),
        ])
        .await;
        let content = Content { bytes: b"/a\n".to_vec(), tag: Some("\"1\"".into()) };
        assert_eq!(channel.poll(None).await.unwrap(), Poll::Content(content));
        assert_eq!(channel.poll(Some("\"1\"")).await.unwrap(), Poll::NotModified);
        assert_eq!(channel.poll(None).await.unwrap(), Poll::NotFound);
        assert_eq!(
            channel.poll(None).await.unwrap(),
            Poll::Content(Content { bytes: Vec::new(), tag: None })
        );
        let requests = server.await.unwrap();
        assert!(requests[0].starts_with("GET /web?a=b HTTP/1.1\r\n"), "{}", requests[0]);
        assert!(
            !requests[0].contains("if-none-match")
                && requests[1].contains("if-none-match: \"1\"\r\n")
        );
    }

    #[tokio::test]
    async fn errors_have_expected_kind_and_message() {
        let (channel, _server) = serve(vec![
            response("301 Moved Permanently", "", ""),
            response("403 Forbidden", "", "no"),
            response("429 Too Many Requests", "", ""),
            response("503 Unavailable", "", ""),
            "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n/a".into(),
        ])
        .await;
        for (kind, expected) in [
            (FaultKind::Permanent, "redirect refused: its location"),
            (FaultKind::Permanent, "it answered 403"),
            (FaultKind::Throttled, "it answered 429"),
            (FaultKind::Transient, "it answered 503"),
            (FaultKind::Transient, "request to 127.0.0.1"),
        ] {
            let fault = channel.poll(None).await.unwrap_err();
            assert_eq!(fault.kind, kind, "{}", Chain(&fault));
            assert!(Chain(&fault).to_string().contains(expected), "{}", Chain(&fault));
        }
    }

    #[tokio::test]
    async fn each_poll_follows_up_to_five_redirects() {
        let moved = response("302 Found", "location: /next\r\n", "");
        let responses =
            [vec![moved.clone(); 5], vec![response("200 OK", "", "/a")], vec![moved; 6]];
        let (channel, server) = serve(responses.concat()).await;
        let content = Content { bytes: b"/a".to_vec(), tag: None };
        assert_eq!(channel.poll(None).await.unwrap(), Poll::Content(content));
        let fault = channel.poll(None).await.unwrap_err();
        assert_eq!(fault.kind, FaultKind::Permanent);
        assert!(Chain(&fault).to_string().contains("too many redirects"), "{}", Chain(&fault));
        assert!(server.await.unwrap()[6].starts_with("GET /web?a=b "));
    }

    #[tokio::test]
    async fn oversized_response_is_truncated() {
        let long = "a".repeat(LIMIT_BYTES * 3);
        let (channel, _server) = serve(vec![response("200 OK", "", &long)]).await;
        let Poll::Content(content) = channel.poll(None).await.unwrap() else {
            panic!("expected content")
        };
        assert_eq!(content.bytes.len(), LIMIT_BYTES + 1);
    }

    #[tokio::test]
    async fn connection_error_is_transient_and_redacts_token() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let authority = listener.local_addr().unwrap().to_string();
        drop(listener);
        let fault = Http::plain(&HttpUrl { authority, path: "/?token=secret".into() })
            .poll(None)
            .await
            .unwrap_err();
        assert_eq!(fault.kind, FaultKind::Transient);
        let text = Chain(&fault).to_string();
        assert!(text.contains("/?redacted: connect to ") && !text.contains("secret"), "{text}");
    }
}
