//! S3.

use fakeaws::{Fault, FaultKind};

use crate::fixture::{Fixture, request};

#[tokio::test]
async fn conditional_get_detects_changes_by_etag() {
    let fixture = Fixture::new().await;
    let url = fixture.server.api_url();
    let get = async |path: &str, headers: &[(&str, &str)]| {
        request(&url, "GET", path, headers, String::new()).await.unwrap()
    };
    assert_eq!(get("/channel/web", &[]).await.error(), (404, "NoSuchBucket"));
    let first = fixture
        .control
        .put_object("channel", "prod/web", b"/nix/store/one".to_vec())
        .await
        .unwrap();
    assert_eq!(get("/channel/other", &[]).await.error(), (404, "NoSuchKey"));
    let raw = get("/channel/prod%2Fweb?x-id=GetObject", &[]).await;
    assert_eq!(
        (raw.status, raw.body.as_str(), raw.headers["etag"].to_str().unwrap()),
        (200, "/nix/store/one", first.as_str())
    );
    assert_eq!(get("/channel/prod/web", &[("if-none-match", &first)]).await.status, 304);
    let second = fixture
        .control
        .put_object("channel", "prod/web", b"/nix/store/two".to_vec())
        .await
        .unwrap();
    assert_ne!(first, second);
    assert_eq!(get("/channel/prod/web", &[("if-none-match", &first)]).await.body, "/nix/store/two");
    let head = request(&url, "HEAD", "/channel/prod/web", &[], String::new()).await.unwrap();
    assert_eq!((head.status, head.headers["etag"].to_str().unwrap()), (200, second.as_str()));
    fixture
        .control
        .add_fault(&Fault::new("s3:GetObject", FaultKind::Denied).calls(1))
        .await
        .unwrap();
    assert_eq!(get("/channel/prod/web", &[]).await.error(), (403, "AccessDenied"));
    fixture.control.remove_object("channel", "prod/web").await.unwrap();
    assert_eq!(get("/channel/prod/web", &[]).await.error(), (404, "NoSuchKey"));
}

#[tokio::test]
async fn range_request_requires_a_matching_etag() {
    let fixture = Fixture::new().await;
    let url = fixture.server.api_url();
    let tag = fixture.control.put_object("releases", "web", b"0123456789".to_vec()).await.unwrap();
    let get = async |range: &str, tag: &str| {
        let headers = [("range", range), ("if-match", tag)];
        request(&url, "GET", "/releases/web", &headers, String::new()).await.unwrap()
    };
    let rest = get("bytes=4-", &tag).await;
    assert_eq!((rest.status, rest.body.as_str()), (206, "456789"));
    assert_eq!(rest.headers["content-range"], "bytes 4-9/10");
    assert_eq!(rest.headers["etag"], tag.as_str());
    assert_eq!(get("bytes=10-", &tag).await.error(), (416, "InvalidRange"));
    assert_eq!(get("bytes=4-", "\"other\"").await.error(), (412, "PreconditionFailed"));
    assert_eq!(get("bytes=0-1,4-6", &tag).await.body, "0123456789", "multiple ranges are ignored");
}

#[tokio::test]
async fn put_object_requires_an_existing_bucket() {
    let fixture = Fixture::new().await;
    let url = fixture.server.api_url();
    let put = async || {
        request(&url, "PUT", "/channel/prod%2Fweb", &[], "/nix/store/one".to_owned()).await.unwrap()
    };
    assert_eq!(put().await.error(), (404, "NoSuchBucket"));
    fixture.control.put_object("channel", "another", Vec::new()).await.unwrap();
    let tag = put().await.headers["etag"].clone();
    let read = request(&url, "GET", "/channel/prod/web", &[], String::new()).await.unwrap();
    assert_eq!((read.body.as_str(), &read.headers["etag"]), ("/nix/store/one", &tag));
}

#[tokio::test]
async fn chunked_upload_is_rejected_and_not_stored() {
    let fixture = Fixture::new().await;
    let url = fixture.server.api_url();
    fixture.control.put_object("channel", "another", Vec::new()).await.unwrap();
    for header in [
        ("content-encoding", "aws-chunked"),
        ("content-encoding", "gzip, aws-chunked"),
        ("x-amz-content-sha256", "STREAMING-UNSIGNED-PAYLOAD-TRAILER"),
    ] {
        let body = "e\r\n/nix/store/one\r\n0\r\n\r\n".to_owned();
        let put = request(&url, "PUT", "/channel/web", &[header], body).await.unwrap();
        assert_eq!(put.error(), (501, "NotImplemented"), "{header:?}");
    }
    let read = request(&url, "GET", "/channel/web", &[], String::new()).await.unwrap();
    assert_eq!(read.error(), (404, "NoSuchKey"));
    let gzip = [("content-encoding", "gzip")];
    assert_eq!(
        request(&url, "PUT", "/channel/web", &gzip, "one".to_owned()).await.unwrap().status,
        200
    );
}
