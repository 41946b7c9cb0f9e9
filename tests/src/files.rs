//! A file server that supports range requests and can truncate responses. It also stands in for a
//! bucket.

use std::{
    collections::{BTreeMap, hash_map::DefaultHasher},
    fs,
    hash::{Hash, Hasher},
    net::SocketAddr,
    path::Path,
    sync::{Arc, Mutex, PoisonError},
};

use anyhow::{Context, Result};
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader},
    net::TcpListener,
};

use crate::Certificate;

/// A web server with files. It ends with the test's runtime.
#[derive(Clone)]
pub struct FileServer {
    scheme: &'static str,
    address: SocketAddr,
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    files: BTreeMap<String, Vec<u8>>,
    truncations_left: usize,
    range_responses: usize,
    request_count: usize,
    token: Option<String>,
}

impl FileServer {
    /// Starts an empty server on a free loopback port.
    pub async fn start() -> Result<Self> {
        Self::start_at(SocketAddr::from(([127, 0, 0, 1], 0))).await
    }

    /// Starts an empty server at `address`.
    pub async fn start_at(address: SocketAddr) -> Result<Self> {
        let (files, listener) = Self::listen("http", address).await?;
        let server = files.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let server = server.clone();
                tokio::spawn(async move { server.respond(stream).await });
            }
        });
        Ok(files)
    }

    /// Like [`Self::start`], over TLS with this certificate.
    pub async fn start_tls(certificate: &Certificate) -> Result<Self> {
        let (files, listener) =
            Self::listen("https", SocketAddr::from(([127, 0, 0, 1], 0))).await?;
        let server = files.clone();
        let acceptor = certificate.acceptor();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let server = server.clone();
                let acceptor = acceptor.clone();
                tokio::spawn(
                    async move { server.respond(acceptor.accept(stream).await.ok()?).await },
                );
            }
        });
        Ok(files)
    }

    async fn listen(scheme: &'static str, address: SocketAddr) -> Result<(Self, TcpListener)> {
        let listener = TcpListener::bind(address).await.context("bind the web server")?;
        let address = listener.local_addr()?;
        Ok((Self { scheme, address, inner: Arc::default() }, listener))
    }

    /// The base URL.
    #[must_use]
    pub fn url(&self) -> String {
        format!("{}://{}", self.scheme, self.address)
    }

    /// Serves a file under its own name. Returns its URL.
    pub fn put(&self, file: &Path) -> Result<String> {
        let name =
            file.file_name().and_then(|name| name.to_str()).context("missing name of a file")?;
        let content = fs::read(file).with_context(|| format!("read {}", file.display()))?;
        self.with(|inner| inner.files.insert(format!("/releases/{name}"), content));
        Ok(format!("{}/releases/{name}", self.url()))
    }

    /// Cuts the next `times` responses off halfway.
    pub fn truncate_responses(&self, times: usize) {
        self.with(|inner| inner.truncations_left = times);
    }

    /// The number of partial responses sent.
    #[must_use]
    pub fn range_responses(&self) -> usize {
        self.with(|inner| inner.range_responses)
    }

    /// The number of requests received.
    #[must_use]
    pub fn request_count(&self) -> usize {
        self.with(|inner| inner.request_count)
    }

    /// Requires this token, in the header `private-token` or the parameter `private_token`.
    pub fn require_token(&self, token: &str) {
        self.with(|inner| inner.token = Some(token.to_owned()));
    }

    fn with<T>(&self, action: impl FnOnce(&mut Inner) -> T) -> T {
        action(&mut self.inner.lock().unwrap_or_else(PoisonError::into_inner))
    }

    async fn respond(&self, stream: impl AsyncRead + AsyncWrite + Unpin) -> Option<()> {
        let mut stream = BufReader::new(stream);
        let mut lines = Vec::new();
        loop {
            let mut line = String::new();
            stream.read_line(&mut line).await.ok()?;
            match line.trim_end() {
                "" => break,
                line => lines.push(line.to_owned()),
            }
        }
        let target = lines.first()?.split(' ').nth(1)?;
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let header = |name: &str| {
            lines.iter().find_map(|line| {
                let (key, value) = line.split_once(": ")?;
                key.eq_ignore_ascii_case(name).then(|| value.to_owned())
            })
        };
        let condition = header("if-range").or_else(|| header("if-match"));
        let (head, body) = self.with(|inner| {
            inner.request_count += 1;
            let token = header("private-token")
                .or_else(|| query.strip_prefix("private_token=").map(str::to_owned));
            if inner.token.is_some() && token != inner.token {
                return (
                    "HTTP/1.1 401 Unauthorized\r\ncontent-length: 0\r\n\r\n".to_owned(),
                    Vec::new(),
                );
            }
            let Some(file) = inner.files.get(path) else {
                return (
                    "HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n".to_owned(),
                    Vec::new(),
                );
            };
            let mut hasher = DefaultHasher::new();
            file.hash(&mut hasher);
            let tag = format!("\"{:x}\"", hasher.finish());
            let offset = header("range")
                .and_then(|range| range.strip_prefix("bytes=")?.strip_suffix('-')?.parse().ok());
            let from = offset.filter(|from| {
                *from < file.len() && condition.as_ref().is_none_or(|expected| *expected == tag)
            });
            let mut rest = file[from.unwrap_or_default()..].to_vec();
            let status = match from {
                Some(from) => {
                    inner.range_responses += 1;
                    format!(
                        "206 Partial Content\r\ncontent-range: bytes {from}-{}/{}",
                        file.len() - 1,
                        file.len()
                    )
                }
                None => "200 OK".to_owned(),
            };
            let head = format!(
                "HTTP/1.1 {status}\r\netag: {tag}\r\ncontent-length: {}\r\n\r\n",
                rest.len()
            );
            if inner.truncations_left > 0 {
                inner.truncations_left -= 1;
                rest.truncate(rest.len() / 2);
            }
            (head, rest)
        });
        stream.get_mut().write_all(head.as_bytes()).await.ok()?;
        stream.get_mut().write_all(&body).await.ok()?;
        stream.get_mut().shutdown().await.ok()
    }
}
