//! A web server whose response the test sets.

use std::sync::Arc;

use anyhow::Result;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    sync::Mutex,
};

/// Requests hang until a response is set. The server stops with the test's runtime.
#[derive(Clone, Default)]
pub(super) struct Server {
    pub(super) url: String,
    /// The request line and headers of each request.
    pub(super) requests: Arc<Mutex<Vec<String>>>,
    response: Arc<Mutex<String>>,
}

impl Server {
    pub(super) async fn start() -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let server = Self { url: format!("http://{}", listener.local_addr()?), ..Self::default() };
        let serving = server.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serving.clone().serve(BufReader::new(stream)));
            }
        });
        Ok(server)
    }

    /// Sets the response to all further requests. `status` may include header lines after the
    /// status code.
    pub(super) async fn respond(&self, status: &str, body: &str) {
        *self.response.lock().await =
            format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    }

    /// Withholds the last byte of the current response.
    pub(super) async fn stall(&self) {
        self.response.lock().await.pop();
    }

    async fn serve(self, mut stream: BufReader<TcpStream>) -> Result<()> {
        let mut request = String::new();
        while stream.read_line(&mut request).await? > "\r\n".len() {}
        self.requests.lock().await.push(request);
        let response = self.response.lock().await.clone();
        stream.write_all(response.as_bytes()).await?;
        // The connection stays open until the client closes it.
        stream.fill_buf().await?;
        Ok(())
    }
}
