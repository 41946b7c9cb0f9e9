//! A web server with files, which hands out the rest of one, and breaks off in the middle when it is told to. A bucket is the same.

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
pub struct Files {
    scheme: &'static str,
    address: SocketAddr,
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    files: BTreeMap<String, Vec<u8>>,
    breaks_off: usize,
    rests: usize,
    answered: usize,
    token: Option<String>,
}

impl Files {
    /// On a free port of loopback; it has none yet.
    pub async fn start() -> Result<Self> {
        Self::start_at(SocketAddr::from(([127, 0, 0, 1], 0))).await
    }

    /// The same at this address.
    pub async fn start_at(address: SocketAddr) -> Result<Self> {
        let (files, listener) = Self::listen("http", address).await?;
        let serving = files.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let serving = serving.clone();
                tokio::spawn(async move { serving.answer(stream).await });
            }
        });
        Ok(files)
    }

    /// On a free port of loopback, over TLS with this certificate.
    pub async fn start_tls(certificate: &Certificate) -> Result<Self> {
        let (files, listener) = Self::listen("https", SocketAddr::from(([127, 0, 0, 1], 0))).await?;
        let serving = files.clone();
        let acceptor = certificate.acceptor();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let serving = serving.clone();
                let acceptor = acceptor.clone();
                tokio::spawn(async move { serving.answer(acceptor.accept(stream).await.ok()?).await });
            }
        });
        Ok(files)
    }

    async fn listen(scheme: &'static str, address: SocketAddr) -> Result<(Self, TcpListener)> {
        let listener = TcpListener::bind(address).await.context("listen as a web server")?;
        let address = listener.local_addr()?;
        Ok((Self { scheme, address, inner: Arc::default() }, listener))
    }

    /// Where it is.
    #[must_use]
    pub fn url(&self) -> String {
        format!("{}://{}", self.scheme, self.address)
    }

    /// Has a file from now on, under its own name. Returns its address.
    pub fn put(&self, file: &Path) -> Result<String> {
        let name = file.file_name().and_then(|name| name.to_str()).context("the name of a file")?;
        let content = fs::read(file).with_context(|| format!("read {}", file.display()))?;
        self.with(|inner| inner.files.insert(format!("/releases/{name}"), content));
        Ok(format!("{}/releases/{name}", self.url()))
    }

    /// The next answers, so many, end in the middle.
    pub fn break_off(&self, times: usize) {
        self.with(|inner| inner.breaks_off = times);
    }

    /// How often somebody was sent the rest of a file.
    #[must_use]
    pub fn rests(&self) -> usize {
        self.with(|inner| inner.rests)
    }

    /// How often somebody asked for a file.
    #[must_use]
    pub fn answered(&self) -> usize {
        self.with(|inner| inner.answered)
    }

    /// From now on it wants this token, in the header `private-token` or the parameter `private_token`.
    pub fn require(&self, token: &str) {
        self.with(|inner| inner.token = Some(token.to_owned()));
    }

    fn with<T>(&self, then: impl FnOnce(&mut Inner) -> T) -> T {
        then(&mut self.inner.lock().unwrap_or_else(PoisonError::into_inner))
    }

    async fn answer(&self, stream: impl AsyncRead + AsyncWrite + Unpin) -> Option<()> {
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
                let (found, value) = line.split_once(": ")?;
                found.eq_ignore_ascii_case(name).then(|| value.to_owned())
            })
        };
        let condition = header("if-range").or_else(|| header("if-match"));
        let (head, body) = self.with(|inner| {
            inner.answered += 1;
            let shown =
                header("private-token").or_else(|| query.strip_prefix("private_token=").map(str::to_owned));
            if inner.token.is_some() && shown != inner.token {
                return ("HTTP/1.1 401 Unauthorized\r\ncontent-length: 0\r\n\r\n".to_owned(), Vec::new());
            }
            let Some(file) = inner.files.get(path) else {
                return ("HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n".to_owned(), Vec::new());
            };
            let mut hasher = DefaultHasher::new();
            file.hash(&mut hasher);
            let tag = format!("\"{:x}\"", hasher.finish());
            let asked = header("range")
                .and_then(|range| range.strip_prefix("bytes=")?.strip_suffix('-')?.parse().ok());
            let from = asked
                .filter(|from| *from < file.len() && condition.as_ref().is_none_or(|wanted| *wanted == tag));
            let mut rest = file[from.unwrap_or_default()..].to_vec();
            let status = match from {
                Some(from) => {
                    inner.rests += 1;
                    format!(
                        "206 Partial Content\r\ncontent-range: bytes {from}-{}/{}",
                        file.len() - 1,
                        file.len()
                    )
                }
                None => "200 OK".to_owned(),
            };
            let head = format!("HTTP/1.1 {status}\r\netag: {tag}\r\ncontent-length: {}\r\n\r\n", rest.len());
            if inner.breaks_off > 0 {
                inner.breaks_off -= 1;
                rest.truncate(rest.len() / 2);
            }
            (head, rest)
        });
        stream.get_mut().write_all(head.as_bytes()).await.ok()?;
        stream.get_mut().write_all(&body).await.ok()?;
        stream.get_mut().shutdown().await.ok()
    }
}
