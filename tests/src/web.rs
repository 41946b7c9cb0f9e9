//! A web server that serves one body and counts requests.

use std::{
    collections::hash_map::DefaultHasher,
    hash::{Hash, Hasher},
    sync::{Arc, Mutex, PoisonError},
};

use anyhow::{Context, Result};
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader},
    net::TcpListener,
};

use tokio_rustls::TlsAcceptor;

use crate::Certificate;
use crate::poll_until;

/// A web server that serves one body. It stops with the test's runtime.
#[derive(Clone)]
pub struct WebServer {
    scheme: &'static str,
    authority: String,
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    body: Option<String>,
    fails: bool,
    requests: usize,
    not_modified_count: usize,
    acceptor: Option<TlsAcceptor>,
}

impl WebServer {
    /// Starts on a free loopback port. Responds with 404 until a body is set.
    pub async fn start() -> Result<Self> {
        let (web, listener) = Self::listen("http").await?;
        let server = web.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let server = server.clone();
                tokio::spawn(async move { server.respond(stream).await });
            }
        });
        Ok(web)
    }

    /// Like [`Self::start`], over TLS with this certificate.
    pub async fn start_tls(certificate: &Certificate) -> Result<Self> {
        let (web, listener) = Self::listen("https").await?;
        web.set_certificate(certificate);
        let server = web.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let server = server.clone();
                let acceptor = server.with(|inner| inner.acceptor.clone());
                tokio::spawn(
                    async move { server.respond(acceptor?.accept(stream).await.ok()?).await },
                );
            }
        });
        Ok(web)
    }

    async fn listen(scheme: &'static str) -> Result<(Self, TcpListener)> {
        let listener = TcpListener::bind("127.0.0.1:0").await.context("listen on loopback")?;
        let authority = listener.local_addr()?.to_string();
        Ok((Self { scheme, authority, inner: Arc::default() }, listener))
    }

    /// The URL of the body.
    #[must_use]
    pub fn url(&self) -> String {
        format!("{}://{}/web", self.scheme, self.authority)
    }

    /// Replaces the server's certificate.
    pub fn set_certificate(&self, certificate: &Certificate) {
        self.with(|inner| inner.acceptor = Some(certificate.acceptor()));
    }

    /// Sets the response body.
    pub fn set_body(&self, text: &str) {
        self.with(|inner| inner.body = Some(text.to_owned()));
    }

    /// Turns 503 responses on or off.
    pub fn set_failing(&self, fails: bool) {
        self.with(|inner| inner.fails = fails);
    }

    /// The number of 304 responses sent.
    #[must_use]
    pub fn not_modified_count(&self) -> usize {
        self.with(|inner| inner.not_modified_count)
    }

    /// Waits for `times` more requests.
    pub async fn wait_for_requests(&self, times: usize) -> Result<()> {
        let target = self.with(|inner| inner.requests) + times;
        let enough = async || self.with(|inner| inner.requests >= target).then_some(());
        poll_until(&format!("{times} more requests arrive"), enough).await
    }

    fn with<T>(&self, action: impl FnOnce(&mut Inner) -> T) -> T {
        action(&mut self.inner.lock().unwrap_or_else(PoisonError::into_inner))
    }

    async fn respond(&self, stream: impl AsyncRead + AsyncWrite + Unpin) -> Option<()> {
        let mut stream = BufReader::new(stream);
        let mut cached_tag = None;
        loop {
            let mut line = String::new();
            stream.read_line(&mut line).await.ok()?;
            match line.trim_end().to_ascii_lowercase().strip_prefix("if-none-match: ") {
                Some(tag) => cached_tag = Some(tag.to_owned()),
                None if line.trim_end().is_empty() => break,
                None => (),
            }
        }
        let response = self.with(|inner| {
            inner.requests += 1;
            if inner.fails {
                return "HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n".to_owned();
            }
            let Some(body) = &inner.body else {
                return "HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n".to_owned();
            };
            let mut hasher = DefaultHasher::new();
            body.hash(&mut hasher);
            let tag = format!("\"{:x}\"", hasher.finish());
            if cached_tag.as_ref() == Some(&tag) {
                inner.not_modified_count += 1;
                return format!("HTTP/1.1 304 Not Modified\r\netag: {tag}\r\n\r\n");
            }
            format!(
                "HTTP/1.1 200 OK\r\netag: {tag}\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            )
        });
        stream.get_mut().write_all(response.as_bytes()).await.ok()?;
        stream.get_mut().shutdown().await.ok()
    }
}
