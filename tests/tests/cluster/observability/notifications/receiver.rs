//! An HTTP server that records notifications, and the configuration that points to it.

use std::{
    fs,
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use anyhow::{Context, Result};
use aws_lc_rs::hmac;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use http_body_util::BodyExt as _;
use hyper::{
    HeaderMap, Request, Response, body::Incoming, server::conn::http1, service::service_fn,
};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tests::poll_until;
use tokio::{net::TcpSocket, time::Instant};

/// Appears in both the URL and the secret, so that one search detects a leak of either.
const MARKER: &str = "hush";

#[derive(Debug, Clone)]
pub(crate) struct ReceivedRequest {
    pub(crate) at: Instant,
    pub(crate) text: String,
    pub(crate) json: Value,
    headers: HeaderMap,
}

pub(crate) struct Receiver {
    /// Bound but not listening, so that it refuses connections and keeps its port.
    socket: Option<TcpSocket>,
    address: SocketAddr,
    pub(crate) files: tempfile::TempDir,
    received: Arc<Mutex<Vec<ReceivedRequest>>>,
}

impl ReceivedRequest {
    pub(crate) fn assert_signed(&self) {
        let [id, time, signature] = ["id", "timestamp", "signature"]
            .map(|it| self.headers[format!("webhook-{it}")].to_str().unwrap());
        let key = hmac::Key::new(hmac::HMAC_SHA256, &STANDARD.decode(MARKER.repeat(8)).unwrap());
        let tag = hmac::sign(&key, format!("{id}.{time}.{}", self.text).as_bytes());
        assert_eq!(signature, format!("v1,{}", STANDARD.encode(tag)));
        assert_eq!(self.json["id"], id);
    }
}

impl Receiver {
    pub(crate) fn unstarted() -> Result<Self> {
        let socket = TcpSocket::new_v4()?;
        let files = tempfile::tempdir()?;
        socket.bind("127.0.0.1:0".parse()?)?;
        let address = socket.local_addr()?;
        fs::write(files.path().join("url"), format!("http://{address}/{MARKER}\n"))?;
        fs::write(files.path().join("secret"), format!("whsec_{}\n", MARKER.repeat(8)))?;
        Ok(Self { socket: Some(socket), address, files, received: Arc::default() })
    }

    pub(crate) fn spawn(respond: fn(usize, &str) -> Option<u16>) -> Result<Self> {
        let mut receiver = Self::unstarted()?;
        receiver.start(respond)?;
        Ok(receiver)
    }

    /// `respond` maps a request's number, from 1, and its body to an HTTP status. `None` leaves it
    /// unanswered.
    pub(crate) fn start(&mut self, respond: fn(usize, &str) -> Option<u16>) -> Result<()> {
        let listener = self.socket.take().context("the receiver is already running")?.listen(16)?;
        let received = self.received.clone();
        let service = service_fn(move |request| handle(request, received.clone(), respond));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(
                    http1::Builder::new().serve_connection(TokioIo::new(stream), service.clone()),
                );
            }
        });
        Ok(())
    }

    pub(crate) fn slack_config(&self, name: &str) -> String {
        format!(
            "[notify.{name}]\nformat = 'slack'\nafter = '1s'\nurl_file = {:?}\n",
            self.files.path().join("url")
        )
    }

    pub(crate) fn webhook_config(&self, name: &str) -> String {
        format!(
            "{}secret_file = {:?}\n",
            self.slack_config(name).replace("'slack'", "'webhook'"),
            self.files.path().join("secret")
        )
    }

    pub(crate) fn requests(&self) -> Vec<ReceivedRequest> {
        self.received.lock().unwrap().clone()
    }

    /// The bodies without repeated deliveries.
    pub(crate) fn distinct_bodies(&self) -> Vec<Value> {
        let mut bodies: Vec<_> = self.requests().into_iter().map(|it| it.json).collect();
        bodies.dedup();
        bodies
    }

    pub(crate) async fn wait_for_message(&self, expected: &str) -> Result<ReceivedRequest> {
        let found = async || self.requests().into_iter().find(|it| it.text.contains(expected));
        poll_until(&format!("a message says {expected:?}"), found)
            .await
            .with_context(|| format!("{:#?}", self.distinct_bodies()))
    }

    pub(crate) fn assert_not_revealed(&self, text: &str) {
        assert!(!text.contains(MARKER) && !text.contains(&self.address.to_string()), "{text}");
    }
}

async fn handle(
    request: Request<Incoming>,
    received: Arc<Mutex<Vec<ReceivedRequest>>>,
    respond: fn(usize, &str) -> Option<u16>,
) -> Result<Response<String>> {
    let (head, body) = request.into_parts();
    let text = String::from_utf8(body.collect().await?.to_bytes().to_vec())?;
    let status = {
        let json = serde_json::from_str(&text)?;
        let mut requests = received.lock().unwrap();
        requests.push(ReceivedRequest {
            at: Instant::now(),
            text: text.clone(),
            json,
            headers: head.headers,
        });
        respond(requests.len(), &text)
    };
    let response = match status {
        None => std::future::pending().await,
        Some(307) => Response::builder().status(307).header("location", format!("/{MARKER}/moved")),
        Some(429) => Response::builder().status(429).header("retry-after", "3"),
        Some(status) => Response::builder().status(status),
    };
    // Error pages often repeat the URL.
    Ok(response.body(head.uri.to_string())?)
}
