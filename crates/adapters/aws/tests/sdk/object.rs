//! Channels and archives in S3.

use fakeaws::{Fault, FaultKind};
use ports::{
    Channel as _, FaultKind as Kind,
    channel::{Content, LIMIT_BYTES, Poll},
    fault::Chain,
    origin::{Body as _, Head, OpenArchive, Resume},
};

use crate::fixture::{REGION, TestAccount};

#[tokio::test]
async fn poll_uses_etag_after_first_read() {
    let account = TestAccount::new().await;
    let object = account.session().object(&"s3://releases/web/stable".parse().unwrap()).unwrap();
    let fault = object.poll(None).await.unwrap_err();
    assert!(Chain(&fault).to_string().contains("there is no such bucket"), "{}", Chain(&fault));
    account.control.put_object("releases", "another", Vec::new()).await.unwrap();
    assert_eq!(object.poll(None).await.unwrap(), Poll::NotFound);
    let tag = account.control.put_object("releases", "web/stable", b"/a".to_vec()).await.unwrap();
    let content = Content { bytes: b"/a".to_vec(), tag: Some(tag.clone()) };
    assert_eq!(object.poll(None).await.unwrap(), Poll::Content(content));
    assert_eq!(object.poll(Some(&tag)).await.unwrap(), Poll::NotModified);
    assert_eq!(account.calls("s3:GetObject").await, 4);
}

#[tokio::test]
async fn errors_have_expected_kind_and_message() {
    let account = TestAccount::new().await;
    let object = account.session().object(&"s3://releases/web".parse().unwrap()).unwrap();
    account.control.put_object("releases", "web", b"/a".to_vec()).await.unwrap();
    for (fault, kind, message) in [
        (FaultKind::Denied, Kind::Permanent, "this host's role may not s3:GetObject: allow it"),
        (FaultKind::Denied, Kind::Permanent, "or there is no such object"),
        (FaultKind::Expired, Kind::Transient, "the credentials have expired"),
        (FaultKind::Html, Kind::Transient, "not an AWS response"),
        (FaultKind::CutAnswer, Kind::Transient, "read s3://releases/web: "),
    ] {
        account.control.add_fault(&Fault::new("s3:GetObject", fault).calls(1)).await.unwrap();
        let fault = object.poll(None).await.unwrap_err();
        assert_eq!(fault.kind, kind, "{}", Chain(&fault));
        assert!(Chain(&fault).to_string().contains(message), "{}", Chain(&fault));
    }
    assert!(matches!(object.poll(None).await.unwrap(), Poll::Content(_)));
}

#[tokio::test]
async fn oversized_object_is_truncated() {
    let account = TestAccount::new().await;
    account.control.put_object("releases", "web", vec![b'a'; LIMIT_BYTES * 3]).await.unwrap();
    let object = account.session().object(&"s3://releases/web".parse().unwrap()).unwrap();
    let Poll::Content(content) = object.poll(None).await.unwrap() else {
        panic!("expected content")
    };
    assert_eq!(content.bytes.len(), LIMIT_BYTES + 1);
}

#[tokio::test]
async fn only_s3_addresses_are_accepted() {
    let account = TestAccount::new().await;
    let address = format!("s3://releases/web?region={REGION}");
    assert!(account.session().object(&address.parse().unwrap()).is_some());
    for other in ["file:/web", "https://127.0.0.1/web"] {
        assert!(account.session().object(&other.parse().unwrap()).is_none(), "{other}");
    }
}

#[tokio::test]
async fn download_resumes_and_detects_replacement() {
    let account = TestAccount::new().await;
    let object = account.session().object(&"s3://releases/web.tar.zst".parse().unwrap()).unwrap();
    let fault = object.open(None).await.unwrap_err();
    assert_eq!(fault.kind, Kind::Permanent, "{}", Chain(&fault));
    let long = vec![b'a'; LIMIT_BYTES * 3];
    let tag = account.control.put_object("releases", "web.tar.zst", long.clone()).await.unwrap();
    let OpenArchive { head, mut body } = object.open(None).await.unwrap();
    assert_eq!(
        head,
        Head { from: 0, length: Some(long.len() as u64), tag: Some(tag.clone()), encoding: None }
    );
    let mut read = Vec::new();
    while let Some(bytes) = body.next().await.unwrap() {
        read.extend(bytes);
    }
    assert_eq!(read.len(), long.len());
    let resume = Resume { from: 5, tag: Some(tag) };
    let Head { from, length, .. } = object.open(Some(&resume)).await.unwrap().head;
    assert_eq!((from, length), (5, Some(long.len() as u64)), "only the rest is sent");
    account.control.put_object("releases", "web.tar.zst", b"other".to_vec()).await.unwrap();
    let fault = object.open(Some(&resume)).await.unwrap_err();
    assert!(Chain(&fault).to_string().contains("it was replaced"), "{}", Chain(&fault));
    account.control.remove_object("releases", "web.tar.zst").await.unwrap();
    let fault = object.open(None).await.unwrap_err();
    assert!(
        Chain(&fault)
            .to_string()
            .ends_with("there is no such object: upload it, or correct the address")
    );
    assert_eq!(fault.kind, Kind::Permanent);
}
