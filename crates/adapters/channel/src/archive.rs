//! Downloads an archive from a web server. The digest is known in advance, so tampering is detected
//! even without TLS.

use std::time::Duration;

use httpclient::{Limits, Response};
use ports::{
    Fault, FaultKind,
    origin::{Body, Bytes, Head, OpenArchive, Resume},
};

use crate::http::Http;

/// Generous, because a mirror may fetch or scan the whole file before it responds.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(60);

/// The streaming body of an archive download.
#[derive(Debug)]
pub struct ArchiveBody {
    response: Box<Response>,
    attempted: String,
}

impl Http {
    /// Starts or resumes the archive's download. The caller must limit the body's size and the
    /// download time.
    ///
    /// # Errors
    /// The server does not answer in time, or does not return the archive.
    pub async fn open(&self, resume: Option<&Resume>) -> Result<OpenArchive<ArchiveBody>, Fault> {
        let mut request = self.request();
        if let Some(resume) = resume {
            // No `If-Range`: a mirror with a different ETag would restart the download. The length
            // and digest checks detect a replaced archive.
            request = request.header("range", &resume.range());
        }
        let limits = Limits {
            connect: Some(self.connect_timeout),
            first_byte: Some(FIRST_BYTE_TIMEOUT),
            ..Limits::default()
        };
        let response =
            self.client.send(request, limits).await.map_err(|error| self.request_fault(error))?;
        let head = Head::read(response.status().as_u16(), |name| response.header(name));
        let head = head.map_err(|(kind, cause)| self.fault(kind, cause))?;
        Ok(OpenArchive {
            head,
            body: ArchiveBody { response: Box::new(response), attempted: self.attempted() },
        })
    }
}

#[ports::async_trait]
impl Body for ArchiveBody {
    async fn next(&mut self) -> Result<Option<Bytes>, Fault> {
        let chunk = self.response.chunk().await;
        chunk.map_err(|error| Fault::new(FaultKind::Transient, self.attempted.clone(), error))
    }
}

#[cfg(test)]
mod tests {
    use ports::{channel::HttpUrl, fault::Chain};
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    /// Serves one response. The task returns the request that it received.
    async fn serve(response: &str) -> (Http, tokio::task::JoinHandle<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let authority = listener.local_addr().unwrap().to_string();
        let response = response.to_owned();
        let server = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(stream.read_u8().await.unwrap());
            }
            stream.write_all(response.as_bytes()).await.unwrap();
            String::from_utf8(request).unwrap()
        });
        (Http::plain(&HttpUrl { authority, path: "/a.tar.zst".into() }), server)
    }

    async fn read(mut body: ArchiveBody) -> Result<Vec<u8>, Fault> {
        let mut all = Vec::new();
        while let Some(bytes) = body.next().await? {
            all.extend(bytes);
        }
        Ok(all)
    }

    #[tokio::test]
    async fn resume_sends_range_without_if_range() {
        let (http, server) =
            serve("HTTP/1.1 200 OK\r\netag: \"1\"\r\ncontent-length: 4\r\n\r\nab").await;
        let opened = http.open(None).await.unwrap();
        assert_eq!(
            opened.head,
            Head { from: 0, length: Some(4), tag: Some("\"1\"".into()), encoding: None }
        );
        assert_eq!(
            read(opened.body).await.unwrap_err().kind,
            FaultKind::Transient,
            "truncated body"
        );
        let request = server.await.unwrap();
        assert!(
            !request.contains("range") && request.contains("accept-encoding: identity\r\n"),
            "{request}"
        );
        let rest =
            "HTTP/1.1 206 Partial\r\ncontent-range: bytes 2-3/4\r\ncontent-length: 2\r\n\r\ncd";
        let (http, server) = serve(rest).await;
        let opened = http.open(Some(&Resume { from: 2, tag: Some("\"1\"".into()) })).await.unwrap();
        assert_eq!((opened.head.from, opened.head.length), (2, Some(4)));
        assert_eq!(read(opened.body).await.unwrap(), b"cd");
        let request = server.await.unwrap();
        assert!(
            request.contains("range: bytes=2-\r\n") && !request.contains("if-range"),
            "{request}"
        );
    }

    #[tokio::test]
    async fn first_byte_may_exceed_connect_timeout() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut http = Http::plain(&HttpUrl {
            authority: listener.local_addr().unwrap().to_string(),
            path: "/a".into(),
        });
        http.connect_timeout = Duration::from_secs(1);
        let slow = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            tokio::time::sleep(http.connect_timeout * 3 / 2).await;
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nab").await.unwrap();
            stream
        };
        let (opened, _stream) = tokio::join!(http.open(None), slow);
        assert_eq!(read(opened.unwrap().body).await.unwrap(), b"ab");
    }

    #[tokio::test]
    async fn not_found_error_suggests_a_fix() {
        let (http, _server) = serve("HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n").await;
        let fault = http.open(None).await.unwrap_err();
        assert_eq!(fault.kind, FaultKind::Permanent);
        let message = Chain(&fault).to_string();
        assert!(
            message.ends_with(
                "/a.tar.zst: it answered 404: upload the archive, or correct the address"
            ),
            "{message}"
        );
    }
}
