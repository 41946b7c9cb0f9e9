//! A binary cache over HTTP, for hosts and builders. It can stop responding, even in the middle of
//! a response.

use std::{
    convert::Infallible,
    net::SocketAddr,
    path::{Component, Path, PathBuf},
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
    task::{Context as TaskContext, Poll},
};

use anyhow::{Context, Result};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::{
    Method, Request, Response, StatusCode,
    body::{Body, Frame, Incoming, SizeHint},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use tokio::{net::TcpListener, task::AbortHandle};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Normal,
    /// Serves this many archives, stalls halfway through the next, and then hangs.
    HangAfter(u32),
    /// Never responds.
    Hanging,
}

/// The cache server. It stops on drop.
#[derive(Debug)]
pub(crate) struct Cache {
    pub(crate) url: String,
    pub(crate) folder: PathBuf,
    mode: Arc<Mutex<Mode>>,
    server_task: AbortHandle,
}

impl Cache {
    /// Serves `folder`.
    pub(crate) async fn start(folder: &Path, address: SocketAddr) -> Result<Self> {
        std::fs::create_dir_all(folder).context("create the cache's folder")?;
        let listener = TcpListener::bind(address).await.context("listen as a binary cache")?;
        let url = format!("http://{}", listener.local_addr().context("read the local address")?);
        let mode = Arc::new(Mutex::new(Mode::Normal));
        let folder = folder.to_owned();
        let shared = mode.clone();
        let files = folder.clone();
        let server_task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let _ = stream.set_nodelay(true);
                let shared = shared.clone();
                let files = files.clone();
                let respond =
                    service_fn(move |request| respond(shared.clone(), files.clone(), request));
                // Connection errors concern only the client.
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), respond));
            }
        });
        Ok(Self { url, folder, mode, server_task: server_task.abort_handle() })
    }

    /// Stops or resumes responding.
    pub(crate) fn set_hanging(&self, hanging: bool) {
        self.set(if hanging { Mode::Hanging } else { Mode::Normal });
    }

    /// Serves this many more archives, stalls halfway through the next, and then stops responding.
    pub(crate) fn hang_after(&self, archives: u32) {
        self.set(Mode::HangAfter(archives));
    }

    fn set(&self, mode: Mode) {
        *self.mode.lock().unwrap_or_else(PoisonError::into_inner) = mode;
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        self.server_task.abort();
    }
}

/// A response body, which may stall halfway.
struct File {
    bytes: Option<Bytes>,
    withheld_bytes: u64,
}

impl Body for File {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut TaskContext<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match self.bytes.take() {
            Some(bytes) => Poll::Ready(Some(Ok(Frame::data(bytes)))),
            None if self.withheld_bytes == 0 => Poll::Ready(None),
            None => Poll::Pending,
        }
    }

    fn size_hint(&self) -> SizeHint {
        let available = self.bytes.as_ref().map_or(0, Bytes::len) as u64;
        SizeHint::with_exact(available + self.withheld_bytes)
    }
}

async fn respond(
    mode: Arc<Mutex<Mode>>,
    folder: PathBuf,
    request: Request<Incoming>,
) -> Result<Response<File>, Infallible> {
    let path = request.uri().path().trim_start_matches('/');
    let stalls = {
        let mut mode = mode.lock().unwrap_or_else(PoisonError::into_inner);
        let archive = path.starts_with("nar/");
        match *mode {
            Mode::HangAfter(0) if archive => {
                *mode = Mode::Hanging;
                Some(true)
            }
            Mode::HangAfter(archives) if archive => {
                *mode = Mode::HangAfter(archives - 1);
                Some(false)
            }
            Mode::Normal | Mode::HangAfter(_) => Some(false),
            Mode::Hanging => None,
        }
    };
    let Some(stalls) = stalls else { return std::future::pending().await };
    let is_safe_path =
        Path::new(path).components().all(|part| matches!(part, Component::Normal(_)));
    if is_safe_path && request.method() == Method::PUT {
        let file = folder.join(path);
        let status = match write(&file, request.into_body()).await {
            Ok(()) => StatusCode::CREATED,
            Err(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        let mut response = Response::new(File { bytes: None, withheld_bytes: 0 });
        *response.status_mut() = status;
        return Ok(response);
    }
    let contents = if is_safe_path { tokio::fs::read(folder.join(path)).await.ok() } else { None };
    let status = if contents.is_some() { StatusCode::OK } else { StatusCode::NOT_FOUND };
    let mut bytes = Bytes::from(contents.unwrap_or_default());
    let withheld = if stalls { bytes.split_off(bytes.len() / 2) } else { Bytes::new() };
    let mut response =
        Response::new(File { bytes: Some(bytes), withheld_bytes: withheld.len() as u64 });
    *response.status_mut() = status;
    Ok(response)
}

/// Writes a file atomically, because hosts may request it concurrently.
async fn write(file: &Path, body: Incoming) -> Result<()> {
    let bytes = body.collect().await.context("read a file")?.to_bytes();
    let part = file.with_extension("part");
    tokio::fs::create_dir_all(file.parent().context("missing parent directory")?).await?;
    tokio::fs::write(&part, bytes).await?;
    tokio::fs::rename(&part, file).await.context("write a file")
}
