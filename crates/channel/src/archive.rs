//! An archive on a web server, in plaintext: its digest is known, so that a network that changes it is noticed.

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::{
    body::Incoming,
    header::{IF_RANGE, RANGE},
};
use ports::{
    Fault, FaultKind,
    origin::{Body, Head, Opened, Resume},
};
use tokio::time::timeout;

use crate::http::{Failed, Http, LIMIT};

/// The bytes of an archive.
#[derive(Debug)]
pub struct Arriving {
    body: Incoming,
    url: String,
}

impl Http {
    /// Opens the archive that is there, from its beginning or where it was cut off.
    ///
    /// # Errors
    /// Nobody answers in time, or the answer is no archive.
    pub async fn open(&self, resume: Option<&Resume>) -> Result<Opened<Arriving>, Fault> {
        let range = resume.map(Resume::range);
        // Of something else the server is to send all, by which it shows.
        let tag = resume.and_then(|resume| resume.tag.as_deref());
        let headers: Vec<_> = range
            .as_deref()
            .map(|range| (RANGE, range))
            .into_iter()
            .chain(tag.map(|tag| (IF_RANGE, tag)))
            .collect();
        let answered = timeout(LIMIT, self.ask(&headers)).await.unwrap_or(Err(Failed::Late));
        let response = answered.map_err(|error| error.into_fault(self))?;
        let header = |name| response.headers().get(name).and_then(|value| value.to_str().ok());
        let head = Head::read(response.status().as_u16(), header);
        let head = head.map_err(|(kind, words)| Fault::new(kind, format!("read {}", self.url()), words))?;
        Ok(Opened { head, body: Arriving { body: response.into_body(), url: self.url() } })
    }
}

#[ports::async_trait]
impl Body for Arriving {
    async fn next(&mut self) -> Result<Option<Bytes>, Fault> {
        while let Some(frame) = self.body.frame().await {
            let frame = frame
                .map_err(|error| Fault::new(FaultKind::Transient, format!("read {}", self.url), error))?;
            if let Ok(bytes) = frame.into_data() {
                return Ok(Some(bytes));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use ports::{channel::Web, fault::Chain};
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    /// Answers one request with this, and says what was asked.
    async fn serve(answer: &str) -> (Http, tokio::task::JoinHandle<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let authority = listener.local_addr().unwrap().to_string();
        let answer = answer.to_owned();
        let served = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(stream.read_u8().await.unwrap());
            }
            stream.write_all(answer.as_bytes()).await.unwrap();
            String::from_utf8(request).unwrap()
        });
        (Http::new(&Web { authority, path: "/a.tar.zst".into() }), served)
    }

    async fn read(mut body: Arriving) -> Result<Vec<u8>, Fault> {
        let mut all = Vec::new();
        while let Some(bytes) = body.next().await? {
            all.extend(bytes);
        }
        Ok(all)
    }

    #[tokio::test]
    async fn the_rest_is_asked_for_as_long_as_it_is_the_same() {
        let (http, served) = serve("HTTP/1.1 200 OK\r\netag: \"1\"\r\ncontent-length: 4\r\n\r\nab").await;
        let opened = http.open(None).await.unwrap();
        assert_eq!(opened.head, Head { from: 0, length: Some(4), tag: Some("\"1\"".into()) });
        assert_eq!(read(opened.body).await.unwrap_err().kind, FaultKind::Transient, "it was cut off");
        assert!(!served.await.unwrap().contains("range"));
        let rest = "HTTP/1.1 206 Partial\r\ncontent-range: bytes 2-3/4\r\ncontent-length: 2\r\n\r\ncd";
        let (http, served) = serve(rest).await;
        let opened = http.open(Some(&Resume { from: 2, tag: Some("\"1\"".into()) })).await.unwrap();
        assert_eq!((opened.head.from, opened.head.length), (2, Some(4)));
        assert_eq!(read(opened.body).await.unwrap(), b"cd");
        let asked = served.await.unwrap();
        assert!(asked.contains("range: bytes=2-\r\n") && asked.contains("if-range: \"1\"\r\n"), "{asked}");
    }

    #[tokio::test]
    async fn a_server_that_says_no_is_told_with_what_to_do() {
        let (http, _served) = serve("HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n").await;
        let fault = http.open(None).await.unwrap_err();
        assert_eq!(fault.kind, FaultKind::Permanent);
        let said = Chain(&fault).to_string();
        assert!(
            said.ends_with("/a.tar.zst: it answered 404: upload the archive, or correct the address"),
            "{said}"
        );
    }
}
