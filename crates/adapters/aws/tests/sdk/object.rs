//! Channels and archives in S3.

use fakeaws::{Fault, FaultKind};
use ports::{
    Channel as _, FaultKind as Kind,
    channel::{Content, LIMIT_BYTES, Poll},
    fault::Chain,
    origin::{Body as _, Head, Opened, Resume},
};

use crate::stage::{REGION, TestAccount};

#[tokio::test]
async fn an_object_is_read_once_and_then_asked_for_by_its_tag() {
    let stage = TestAccount::new().await;
    let object = stage.session().object(&"s3://releases/web/stable".parse().unwrap()).unwrap();
    let fault = object.poll(None).await.unwrap_err();
    assert!(Chain(&fault).to_string().contains("there is no such bucket"), "{}", Chain(&fault));
    stage.control.put_object("releases", "another", Vec::new()).await.unwrap();
    assert_eq!(object.poll(None).await.unwrap(), Poll::NotFound);
    let tag = stage.control.put_object("releases", "web/stable", b"/a".to_vec()).await.unwrap();
    let said = Content { bytes: b"/a".to_vec(), tag: Some(tag.clone()) };
    assert_eq!(object.poll(None).await.unwrap(), Poll::Content(said));
    assert_eq!(object.poll(Some(&tag)).await.unwrap(), Poll::NotModified);
    assert_eq!(stage.calls("s3:GetObject").await, 4);
}

#[tokio::test]
async fn what_goes_wrong_is_told_and_classified() {
    let stage = TestAccount::new().await;
    let object = stage.session().object(&"s3://releases/web".parse().unwrap()).unwrap();
    stage.control.put_object("releases", "web", b"/a".to_vec()).await.unwrap();
    for (fault, kind, words) in [
        (FaultKind::Denied, Kind::Permanent, "this host's role may not s3:GetObject: allow it"),
        (FaultKind::Denied, Kind::Permanent, "or there is no such object"),
        (FaultKind::Expired, Kind::Transient, "the credentials have expired"),
        (FaultKind::Html, Kind::Transient, "not an AWS response"),
        (FaultKind::CutAnswer, Kind::Transient, "read s3://releases/web: "),
    ] {
        stage.control.add_fault(&Fault::of("s3:GetObject", fault).calls(1)).await.unwrap();
        let fault = object.poll(None).await.unwrap_err();
        assert_eq!(fault.kind, kind, "{}", Chain(&fault));
        assert!(Chain(&fault).to_string().contains(words), "{}", Chain(&fault));
    }
    assert!(matches!(object.poll(None).await.unwrap(), Poll::Content(_)));
}

#[tokio::test]
async fn what_is_long_is_cut() {
    let stage = TestAccount::new().await;
    stage.control.put_object("releases", "web", vec![b'a'; LIMIT_BYTES * 3]).await.unwrap();
    let object = stage.session().object(&"s3://releases/web".parse().unwrap()).unwrap();
    let Poll::Content(said) = object.poll(None).await.unwrap() else { panic!("it says nothing") };
    assert_eq!(said.bytes.len(), LIMIT_BYTES + 1);
}

#[tokio::test]
async fn a_bucket_of_another_region_is_asked_there() {
    let stage = TestAccount::new().await;
    let address = format!("s3://releases/web?region={REGION}");
    assert!(stage.session().object(&address.parse().unwrap()).is_some());
    for other in ["file:/web", "https://127.0.0.1/web"] {
        assert!(stage.session().object(&other.parse().unwrap()).is_none(), "{other}");
    }
}

#[tokio::test]
async fn an_archive_is_read_to_its_end_and_one_that_was_replaced_is_known() {
    let stage = TestAccount::new().await;
    let object = stage.session().object(&"s3://releases/web.tar.zst".parse().unwrap()).unwrap();
    let fault = object.open(None).await.unwrap_err();
    assert_eq!(fault.kind, Kind::Permanent, "{}", Chain(&fault));
    let long = vec![b'a'; LIMIT_BYTES * 3];
    let tag = stage.control.put_object("releases", "web.tar.zst", long.clone()).await.unwrap();
    let Opened { head, mut body } = object.open(None).await.unwrap();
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
    stage.control.put_object("releases", "web.tar.zst", b"other".to_vec()).await.unwrap();
    let fault = object.open(Some(&resume)).await.unwrap_err();
    assert!(Chain(&fault).to_string().contains("it was replaced"), "{}", Chain(&fault));
    stage.control.remove_object("releases", "web.tar.zst").await.unwrap();
    let fault = object.open(None).await.unwrap_err();
    assert!(
        Chain(&fault).to_string().ends_with("there is no such object: upload it, or correct the address")
    );
    assert_eq!(fault.kind, Kind::Permanent);
}
