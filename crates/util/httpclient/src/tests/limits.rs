//! A request fails when it exceeds any of its limits.

use std::{future::pending, time::Duration};

use tokio::{io::AsyncWriteExt as _, time::sleep};

use super::support::{Fixture, LIMITS, Socket, ok};
use crate::{Error, Limits, Request, Response};

const SHORT: Duration = Duration::from_millis(100);
/// Response headers without a length, so the body lasts until the connection closes.
const HEAD: &[u8] = b"HTTP/1.1 200 OK\r\n\r\n";

fn timeout(awaited: &'static str, limit: Duration) -> Error {
    Error::Timeout { awaited, limit }
}

/// A response whose body never ends, and has this pause after each byte.
async fn endless_response(pause: Duration, limits: Limits) -> Result<Response, Error> {
    let fixture = Fixture::new();
    let handle = move |_, mut socket: Socket| async move {
        socket.write_all(HEAD).await?;
        loop {
            socket.write_all(b"a").await?;
            sleep(pause).await;
        }
    };
    let server = fixture.serve_with(None, handle).await;
    fixture.client().send(Request::get(&server.url("http://files.test", "/")), limits).await
}

#[tokio::test]
async fn connect_limit_covers_the_lookup_and_the_handshake() {
    let fixture = Fixture::new();
    let (_silent, port) = fixture.listen().await;
    for url in ["http://slow.test/".to_owned(), format!("https://files.test:{port}/")] {
        let result = fixture
            .client()
            .send(Request::get(&url), Limits { connect: Some(SHORT), ..LIMITS })
            .await;
        assert_eq!(result.unwrap_err(), timeout("connection", SHORT));
    }
}

#[tokio::test]
async fn silent_server_exceeds_the_first_byte_limit_or_the_total() {
    let fixture = Fixture::new();
    let never_respond = |_, socket: Socket| async move {
        let _open = socket;
        pending().await
    };
    let url = fixture.serve_with(None, never_respond).await.url("http://files.test", "/");
    for limits in
        [Limits { first_byte: Some(SHORT), ..LIMITS }, Limits { total: Some(SHORT), ..LIMITS }]
    {
        let error = fixture.client().send(Request::get(&url), limits).await.unwrap_err();
        assert_eq!(error.to_string(), "no answer within 0.1 s");
    }
}

#[tokio::test]
async fn body_is_streamed_until_it_stalls() {
    let limit = Duration::from_secs(1);
    let mut response =
        endless_response(Duration::from_secs(60), Limits { stall: Some(limit), ..LIMITS })
            .await
            .unwrap();
    assert_eq!(response.chunk().await.unwrap().unwrap(), "a");
    assert_eq!(response.chunk().await.unwrap_err(), timeout("data", limit));
}

#[tokio::test]
async fn trickling_body_hits_only_total_timeout() {
    let step_timeout = Some(Duration::from_secs(2));
    let total = Duration::from_secs(3);
    let limits = Limits {
        connect: step_timeout,
        first_byte: step_timeout,
        stall: step_timeout,
        total: Some(total),
        body_bytes: None,
    };
    let mut response = endless_response(Duration::from_millis(10), limits).await.unwrap();
    assert_eq!(response.bytes().await.unwrap_err(), timeout("answer", total));
}

#[tokio::test]
async fn size_limit_is_exact() {
    let fixture = Fixture::new();
    let url = fixture.serve(None, &[ok("12345")]).await.url("http://files.test", "/");
    for (limit, expected) in [(5, Ok(b"12345".to_vec())), (4, Err(Error::TooLarge(4)))] {
        let limits = Limits { body_bytes: Some(limit), ..LIMITS };
        assert_eq!(
            fixture.client().send(Request::get(&url), limits).await.unwrap().bytes().await,
            expected
        );
    }
    let mut response = fixture.client().send(Request::get(&url), LIMITS).await.unwrap();
    assert_eq!(response.prefix(3).await.unwrap(), b"123");
}

#[tokio::test]
async fn endless_body_is_not_read_past_the_size_limit_or_a_prefix() {
    let pause = Duration::from_millis(1);
    let mut response =
        endless_response(pause, Limits { body_bytes: Some(20), ..LIMITS }).await.unwrap();
    assert_eq!(response.bytes().await, Err(Error::TooLarge(20)));
    assert_eq!(endless_response(pause, LIMITS).await.unwrap().prefix(3).await.unwrap(), b"aaa");
}
