//! Redirects.

use super::support::{Fixture, LIMITS, fetch, get, ok, redirect};
use crate::{Error, Method, RedirectPolicy, Request, Url};

#[tokio::test]
async fn redirects_are_not_followed_by_default() {
    let fixture = Fixture::new();
    let server = fixture.serve(None, &[redirect(302, "/b"), ok("")]).await;
    let response =
        fixture.client().send(Request::get(&server.url("http://files.test", "/a")), LIMITS).await;
    assert_eq!((response.unwrap().status().as_u16(), server.requests().len()), (302, 1));
}

#[tokio::test]
async fn redirects_are_followed_up_to_the_limit() {
    let fixture = Fixture::new();
    for (max, expected) in
        [(2, Ok("end".to_owned())), (1, Err(Error::Redirect("there are too many redirects")))]
    {
        let server =
            fixture.serve(None, &[redirect(301, "/b"), redirect(308, "c"), ok("end")]).await;
        let client = fixture.client().follow_redirects(max);
        assert_eq!(get(&client, &server.url("http://files.test", "/a")).await, expected);
        assert_eq!(server.requests().len(), usize::from(max) + 1);
    }
}

#[tokio::test]
async fn redirect_allows_https_upgrade_but_not_downgrade() {
    let fixture = Fixture::new();
    let last = fixture.serve(None, &[ok("")]).await;
    let secure =
        fixture.serve(fixture.tls(), &[redirect(302, &last.url("http://files.test", "/"))]).await;
    let first = fixture.serve(None, &[redirect(302, &secure.url("https://files.test", "/"))]).await;
    let result =
        get(&fixture.client().follow_redirects(5), &first.url("http://files.test", "/")).await;
    assert_eq!(result, Err(Error::Redirect("it leads from https to http")));
    assert_eq!((secure.requests().len(), last.requests().len()), (1, 0));
}

#[tokio::test]
async fn cross_origin_redirect_drops_headers() {
    let fixture = Fixture::new();
    let other = fixture.serve(None, &[redirect(302, "/d"), ok("end")]).await;
    let elsewhere = other.url("http://files.test", "/c");
    let first = fixture.serve(None, &[redirect(302, "/b"), redirect(302, &elsewhere)]).await;
    let request = Request::get(&first.url("http://files.test", "/a?token=SECRET"))
        .headers([("authorization", "SECRET"), ("x-custom", "SECRET")]);
    assert_eq!(fetch(&fixture.client().follow_redirects(3), request).await.unwrap(), "end");
    assert_eq!(first.requests()[1].matches("SECRET").count(), 2);
    assert!(!other.requests().concat().contains("SECRET"), "{:?}", other.requests());
}

#[tokio::test]
async fn redirect_keeps_range_and_drops_if_none_match() {
    let fixture = Fixture::new();
    let other = fixture.serve(None, &[ok("")]).await;
    let first = fixture
        .serve(None, &[redirect(302, "/b"), redirect(302, &other.url("http://other.test", "/"))])
        .await;
    let request = Request::get(&first.url("http://files.test", "/a")).headers([
        ("range", "bytes=2-"),
        ("accept-encoding", "identity"),
        ("if-none-match", "1"),
    ]);
    fetch(&fixture.client().follow_redirects(2), request).await.unwrap();
    for sent in [&first.requests()[1], &other.requests()[0]] {
        assert!(
            sent.contains("range: bytes=2-\r\n") && sent.contains("accept-encoding: identity\r\n"),
            "{sent}"
        );
        assert!(!sent.contains("if-none-match"), "{sent}");
    }
}

#[tokio::test]
async fn policy_can_strip_headers_or_refuse_before_lookup() {
    #[derive(Debug)]
    struct Policy;
    impl RedirectPolicy for Policy {
        fn check(&self, target: &Url) -> Result<(), String> {
            if target.host() == "other.test" { Err("no".into()) } else { Ok(()) }
        }
        fn keeps_headers(&self, target: &Url) -> bool {
            target.target() == "/in"
        }
    }
    let fixture = Fixture::new();
    let targets = ["/in", "/out", "/in", "http://other.test/?SECRET"];
    let server = fixture.serve(None, &targets.map(|target| redirect(302, target))).await;
    let request = Request::get(&server.url("http://127.0.0.1", "/")).header("x-token", "SECRET");
    let error = fetch(&fixture.client().follow_redirects(5).redirect_policy(Policy), request)
        .await
        .unwrap_err();
    assert_eq!(error.to_string(), "redirect to http://other.test refused: no");
    let has_token: Vec<_> = server.requests().iter().map(|sent| sent.contains("SECRET")).collect();
    assert_eq!(has_token, [true, true, false, false]);
    assert!(fixture.network.lookups.lock().unwrap().is_empty());
}

#[tokio::test]
async fn body_is_sent_again_only_to_the_same_origin() {
    let fixture = Fixture::new();
    let client = fixture.client().follow_redirects(1);
    for (method, status, next) in [
        (Method::POST, 302, "GET"),
        (Method::PUT, 302, "PUT"),
        (Method::PUT, 303, "GET"),
        (Method::POST, 307, "POST"),
    ] {
        let server = fixture.serve(None, &[redirect(status, "/b"), ok("")]).await;
        let request = Request::new(method, &server.url("http://files.test", "/a"));
        fetch(&client, request.header("content-type", "SECRET").body("SECRET")).await.unwrap();
        let sent = &server.requests()[1];
        assert!(sent.starts_with(&format!("{next} /b ")), "{sent}");
        assert_eq!(sent.matches("SECRET").count(), if next == "GET" { 0 } else { 2 }, "{sent}");
    }
    let other = fixture.serve(None, &[ok("")]).await;
    let server = fixture.serve(None, &[redirect(307, &other.url("http://other.test", "/"))]).await;
    let request = Request::new(Method::POST, &server.url("http://files.test", "/")).body("SECRET");
    assert!(matches!(fetch(&client, request).await, Err(Error::Redirect(_))));
    assert!(other.requests().is_empty());
}

#[tokio::test]
async fn link_local_redirect_is_refused_before_connecting() {
    let fixture = Fixture::new();
    let server = fixture.serve(None, &[redirect(302, "http://metadata.test/")]).await;
    let result =
        get(&fixture.client().follow_redirects(1), &server.url("http://127.0.0.1", "/")).await;
    assert_eq!(result, Err(Error::Redirect("it leads to a link-local address")));
    assert!(fixture.network.blocked.lock().unwrap().is_empty());
}

#[tokio::test]
async fn redirect_host_is_resolved_only_once() {
    let fixture = Fixture::new();
    let other = fixture.serve(None, &[ok("")]).await;
    let server = fixture.serve(None, &[redirect(302, &other.url("http://other.test", "/"))]).await;
    get(&fixture.client().follow_redirects(1), &server.url("http://127.0.0.1", "/")).await.unwrap();
    assert_eq!(*fixture.network.lookups.lock().unwrap(), ["other.test"]);
}
